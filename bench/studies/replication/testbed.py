"""One cluster of the replication benchmark: its data, its requests, and the faults of a setup.

The cluster has one node per replica and a single shard, so "the leader" and "a follower" each name one node. Postgres
elects its own primary, which may be another node.

A setup is a cluster's size and transport, with the faults to inject. A case is one load on one setup.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from tenfold.bench.harness.cluster import BenchCluster, RandomData
from tenfold.bench.harness.drivers.distributions import Distribution
from tenfold.bench.harness.drivers.workloads import WORKLOADS, Load, default_load
from tenfold.bench.harness.faults import injected
from tenfold.bench.harness.load import Operation
from tenfold.bench.studies.replication.cases import (
    READ_SHARES,
    READS,
    SLOW_FOLLOWER_MS,
    Case,
    Followers,
    Setup,
    Work,
    erasure_code,
)
from tenfold.bench.studies.replication.checked_keys import CheckedKeys
from tenfold.client.kv import Consistency
from tenfold.client.node_roles import POSTGRES_STATE_KEY
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.chunks import BLOCK_BYTES
from tenfold.cluster.local.launcher import poll_until
from tenfold.extensions.postgres.commands.replication import ElectionState
from tenfold.extensions.postgres.engine import programs

if TYPE_CHECKING:
    from psycopg import AsyncConnection

SHARD = 1
"""The cluster's only data shard."""
READ_LEVELS = {work: cast("Consistency", level) for level, work in READS.items()}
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


def _plan_loads(nodes: int) -> dict[Work, Load]:
    """Return the load of each kind of request that a shared driver sends."""
    blobs = partial(replace, keys=1, read_share=0.0, value_bytes=BLOB_BYTES)
    data, parity = erasure_code(nodes)
    return {
        Work.LOCK: default_load("lock"),
        Work.SEND: replace(default_load("queue"), read_share=0.0),
        Work.PRODUCE: replace(default_load("stream"), keys=1),
        Work.BLOB_COPIES: blobs(default_load("blob")),
        Work.BLOB_CODED: blobs(default_load("blob"), coding=f"{data}+{parity}"),
    }


class Testbed:
    """Builds the requests of cases for a running cluster, and injects the faults of their setups."""

    def __init__(self, cluster: BenchCluster) -> None:
        self.cluster = cluster
        self._client = cluster.client
        self._data = RandomData(seed=1)
        self._keys = CheckedKeys(cluster)
        self._loads: dict[Work, Load] = {}
        self._postgres: AsyncConnection | None = None

    async def prepare(self, works: Collection[Work]) -> None:
        """Create the keys, queue, topic, buckets and table that `works` need."""
        self._loads = {work: load for work, load in _plan_loads(len(self.cluster.local.nodes)).items() if work in works}
        for load in self._loads.values():
            await WORKLOADS[load.service](self._client, load).prepare()
        if any(work in READ_LEVELS or work in READ_SHARES for work in works):
            await self._keys.prepare()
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
        if case.work in (Work.PUT, Work.INSERT):
            return partial(self._insert, case.work, os.urandom(case.value_bytes))
        distribution = Distribution.ZIPF if case.is_zipfian else Distribution.UNIFORM
        if case.work in READ_LEVELS:
            return self._keys.operation(1.0, distribution, READ_LEVELS[case.work])
        if case.work in READ_SHARES:
            return self._keys.operation(READ_SHARES[case.work], distribution)
        load = self._loads[case.work]
        if load.service != "blob":
            load = replace(load, value_bytes=case.value_bytes)
        return WORKLOADS[load.service](self._client, load).operation

    async def _insert(self, work: Work, value: bytes) -> int:
        """Write a new key, or a new row of Postgres."""
        if work is Work.PUT:
            await self._client.kv.put(self._data.next_key(), value)
        else:
            await self._execute_sql("insert into bench values (%s)", value)
        return 1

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
