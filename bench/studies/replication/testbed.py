"""One cluster of the replication benchmark: its data, its requests, and the faults of a setup.

The cluster has one node per replica and a single shard, so "the leader" and "a follower" each name one node. Postgres
elects its own primary, which may be another node.

A setup is a cluster's size and transport, with the faults to inject. A case is one load on one setup.
"""

from __future__ import annotations

import json
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, cast

from tenfold.bench.harness.cluster import BenchCluster, Pair, RandomData
from tenfold.bench.harness.faults import injected
from tenfold.bench.harness.load import Operation
from tenfold.bench.internal.lock import acquire_release_operation
from tenfold.bench.studies.replication.cases import (
    READ_SHARES,
    READS,
    SLOW_FOLLOWER_MS,
    ZIPF_EXPONENT,
    Case,
    Followers,
    Setup,
    Work,
    erasure_code,
)
from tenfold.client.cli.commands.sql.replication import ElectionState
from tenfold.client.kv import Consistency
from tenfold.client.node_roles import POSTGRES_STATE_KEY
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.chunks import BLOCK_BYTES
from tenfold.cluster.local.launcher import poll_until
from tenfold.node.engines.postgres import programs

if TYPE_CHECKING:
    from psycopg import AsyncConnection

SHARD = 1
"""The cluster's only data shard."""
READ_KEYS = 1000
BLOB_BYTES = BLOCK_BYTES
"""The smallest object that is erasure-coded."""
POSTGRES_TIMEOUT_S = 120.0
POSTGRES_POLL_S = 0.1


def describe_missing_postgres() -> str:
    """Return why this host cannot run Postgres, or "" if it can."""
    try:
        programs.find(Path(os.devnull))  # No cluster exists yet whose data would need a certain version.
    except LookupError as error:
        return str(error)
    return ""


def _one_way_delay_s(rtt_ms: float) -> float:
    """Return the delay that adds this round trip. A latency fault delays both directions, so each gets half."""
    return rtt_ms / 2 / 1000


class Testbed:
    """Builds the requests of cases for a running cluster, and injects the faults of their setups."""

    def __init__(self, cluster: BenchCluster) -> None:
        self.cluster = cluster
        self._client = cluster.client
        self._data = RandomData(seed=1)
        self._random = random.Random(1)
        self._stored_pairs: list[Pair] = []
        self._postgres: AsyncConnection | None = None

    async def prepare(self, works: Collection[Work]) -> None:
        """Create the keys, buckets and table that `works` need."""
        if not {*READS.values(), *READ_SHARES}.isdisjoint(works):
            self._stored_pairs = self._data.next_pairs(READ_KEYS)
            await self.cluster.put_all(self._stored_pairs)
        if Work.BLOB_COPIES in works:
            await self._client.blob.create("copies")
        if Work.BLOB_CODED in works:
            data, parity = erasure_code(len(self.cluster.local.nodes))
            await self._client.blob.create("coded", coding=f"{data}+{parity}")
        if Work.INSERT in works:
            await self._execute_sql("create table if not exists bench (value bytea)")
            message = "Postgres did not start on every node; run without it, as in --service keys,queues"
            await poll_until(self._is_postgres_on_all_nodes, POSTGRES_TIMEOUT_S, message, POSTGRES_POLL_S)

    async def close(self) -> None:
        if self._postgres is not None:
            await self._postgres.close()

    # -- requests ------------------------------------------------------------------------------------------------------

    def operation(self, case: Case) -> Operation:
        """Return the operation that sends one request of `case`."""
        if case.batch > 1:
            return self._data.batch_operation(self.cluster.put_all, case.batch)
        if case.work in READ_SHARES:
            return self._mix_operation(case)
        client = self._client
        value = os.urandom(case.value_bytes)
        blob = os.urandom(BLOB_BYTES)
        requests: dict[Work, Callable[[], Awaitable[object]]] = {
            Work.PUT: lambda: client.kv.put(self._data.next_key(), value),
            Work.LOCK: acquire_release_operation(client.lock),
            Work.SEND: partial(client.queue.send, "bench", value),
            Work.PRODUCE: partial(client.stream.produce, "bench", value),
            Work.BLOB_COPIES: partial(client.blob.put, "copies", "object", blob),
            Work.BLOB_CODED: partial(client.blob.put, "coded", "object", blob),
            Work.INSERT: partial(self._execute_sql, "insert into bench values (%s)", value),
            **{work: partial(self._get, cast("Consistency", level)) for level, work in READS.items()},
        }
        request = requests[case.work]

        async def operation() -> int:
            await request()
            return 1

        return operation

    def _mix_operation(self, case: Case) -> Operation:
        """Return the operation of a YCSB mix. A put writes the key's value again, so that `_get` can still check it."""
        exponent = ZIPF_EXPONENT if case.is_zipfian else 0
        weights = list(accumulate(1 / rank**exponent for rank in range(1, READ_KEYS + 1)))

        async def operation() -> int:
            ((key, value),) = self._random.choices(self._stored_pairs, cum_weights=weights)
            if self._random.random() < READ_SHARES[case.work]:
                await self._client.kv.get(key)
            else:
                await self._client.kv.put(key, value)
            return 1

        return operation

    async def _get(self, consistency: Consistency) -> None:
        """Read a random stored key, and check its value."""
        key, value = self._random.choice(self._stored_pairs)
        entry = await self._client.kv.get(key, consistency=consistency)
        assert entry is not None and entry.value == value, "a loaded key is missing or has the wrong value"

    async def _execute_sql(self, statement: str, *parameters: bytes) -> None:
        """Run a statement in a transaction of its own, and reconnect if needed. Raises Unavailable."""
        import psycopg  # It is slow to import.

        try:
            if self._postgres is None or self._postgres.closed:
                url = self.cluster.local.env()["DATABASE_URL"]
                self._postgres = await psycopg.AsyncConnection.connect(url, autocommit=True)
            await self._postgres.execute(statement.encode(), parameters)
        except psycopg.OperationalError as error:
            raise TenfoldError(Code.UNAVAILABLE, f"Postgres: {error}") from error

    # -- roles ---------------------------------------------------------------------------------------------------------

    async def _read_postgres_state(self) -> ElectionState | None:
        """Return the stored state of the Postgres election, or None if Postgres has not been started."""
        entry = await self._client.kv.get(POSTGRES_STATE_KEY)
        return None if entry is None else cast("ElectionState", json.loads(entry.value))

    async def _is_postgres_on_all_nodes(self) -> bool:
        """Return whether Postgres has started on every node, which shows in all nodes being voters in its election."""
        state = await self._read_postgres_state()
        return state is not None and len(state["voters"]) == len(self.cluster.local.nodes)

    async def find_leader(self, work: Work) -> str:
        """Return the node that commits `work`: the shard's leader, or the Postgres primary."""
        if work is Work.INSERT and (state := await self._read_postgres_state()) is not None:
            return state["primary"]
        return (await self.cluster.local.wait_ready())[SHARD]

    async def _find_follower(self) -> str:
        """Return a node that is a follower for every service. A cluster of three nodes always has one."""
        leaders = {await self.find_leader(Work.PUT), await self.find_leader(Work.INSERT)}
        return next(node for node in self.cluster.local.nodes if node not in leaders)

    # -- faults --------------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def inject(self, setup: Setup, leader: str) -> AsyncIterator[None]:
        """Apply the faults of `setup` within the block. A follower that is killed stays dead afterwards.

        `leader` is the node that keeps its fast disk if all followers are slow.
        """
        local = self.cluster.local
        are_all_running = len(local.launcher.processes(local.nodes)) == len(local.nodes)
        if setup.followers is Followers.ONE_DEAD and are_all_running:
            await self.cluster.kill(await self._find_follower())
        # All faults are planned first, because they would slow down the requests that look up the followers.
        faults = [fault async for fault in self._plan_delays(setup, leader)]
        async with AsyncExitStack() as stack:
            for fault in faults:
                await stack.enter_async_context(fault)
            yield

    async def _plan_delays(self, setup: Setup, leader: str) -> AsyncIterator[AbstractAsyncContextManager[None]]:
        """Yield the faults that add the round trips and the slow fsyncs of `setup`."""
        local = self.cluster.local
        if setup.rtt_ms:
            for position, node in enumerate(local.nodes[:-1]):
                later_nodes = local.nodes[position + 1 :]  # Each pair of nodes gets exactly one fault.
                yield injected(local, "latency", node, peers=later_nodes, delay_s=_one_way_delay_s(setup.rtt_ms))
        if setup.far_rtt_ms:
            extra_rtt_ms = setup.far_rtt_ms - setup.rtt_ms  # It adds to the delay between all nodes.
            yield injected(local, "latency", await self._find_follower(), delay_s=_one_way_delay_s(extra_rtt_ms))
        if setup.fsync_ms:
            yield injected(local, "slow-disk", *local.nodes, delay_s=setup.fsync_ms / 1000)
        if setup.followers is Followers.ONE_SLOW:
            yield injected(local, "slow-disk", await self._find_follower(), delay_s=SLOW_FOLLOWER_MS / 1000)
        elif setup.followers is Followers.ALL_SLOW:
            followers = [node for node in local.nodes if node != leader]
            yield injected(local, "slow-disk", *followers, delay_s=SLOW_FOLLOWER_MS / 1000)


@asynccontextmanager
async def open_testbed(setup: Setup, works: Collection[Work]) -> AsyncIterator[Testbed]:
    """Start the cluster of `setup` without its faults, and prepare it for `works`."""
    async with BenchCluster(setup.replicas, setup.replicas, shards=1, transport=setup.transport) as cluster:
        testbed = Testbed(cluster)
        try:
            await testbed.prepare(works)
            yield testbed
        finally:
            await testbed.close()
