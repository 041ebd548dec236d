"""One cluster of the replication benchmark: its data, its requests, and the faults of a setup.

The cluster has one node per replica and a single shard, so "the leader" and "a follower" each name one node. An
extension's service may elect its own leader, which may be another node.

A setup is a cluster's size, with the faults to inject. A case is one load on one setup.
"""

import os
import random
from collections.abc import AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from typing import ClassVar, Protocol, cast

from msgspec.structs import replace

from tenfold.bench.harness.additions import from_extensions
from tenfold.bench.harness.cluster import FILL_BATCH, VALUE_BYTES, BenchCluster, Pair, RandomData
from tenfold.bench.harness.drivers import WrongDataError
from tenfold.bench.harness.drivers.workloads import WORKLOADS, Load, default_load
from tenfold.bench.harness.faults import injected
from tenfold.bench.harness.load import Operation
from tenfold.bench.studies.replication.cases import (
    READS,
    SLOW_FOLLOWER_MS,
    Case,
    Followers,
    Setup,
    Work,
    erasure_code,
)
from tenfold.client.kv import Consistency
from tenfold.cluster.formats.chunks import BLOCK_BYTES

SHARD = 1
"""The cluster's only data shard."""
READ_LEVELS = {work: cast("Consistency", level) for level, work in READS.items()}
BLOB_BYTES = BLOCK_BYTES
"""The smallest object that is erasure-coded."""


class Writer(Protocol):
    """The writes of an extension's service, which replicates by itself."""

    work: ClassVar[Work]

    def __init__(self, cluster: BenchCluster) -> None: ...

    @staticmethod
    def describe_missing() -> str:
        """Return why this host cannot run the service, or "" if it can."""

    async def prepare(self) -> None: ...

    async def write(self, value: bytes) -> None: ...

    async def find_leader(self) -> str | None:
        """Return the node that commits the writes, or None if the service has not been started."""

    async def close(self) -> None: ...


HEALTHY_PUTS = 20
"""More than the commits that a leader remembers."""
WRITERS: dict[str, type[Writer]] = from_extensions("replication", "WRITERS")
"""By their names in `--service`."""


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
        self._stored: list[Pair] = []  # what the reads must return
        self._loads: dict[Work, Load] = {}
        self._writers = {writer.work: writer(cluster) for writer in WRITERS.values()}

    async def prepare(self, works: Collection[Work]) -> None:
        """Create the keys, queue, topic, buckets and table that `works` need."""
        self._loads = {work: load for work, load in _plan_loads(len(self.cluster.local.nodes)).items() if work in works}
        for load in self._loads.values():
            await WORKLOADS[load.service](self._client, load).prepare()
        if READ_LEVELS.keys() & works:
            self._stored = [(self._data.next_key(), os.urandom(VALUE_BYTES)) for _ in range(FILL_BATCH)]
            await self.cluster.put_all(self._stored)
            await self.cluster.wait_until_caught_up()  # Even a stale read must then find every key.
        for work in self._writers.keys() & works:
            await self._writers[work].prepare()

    async def close(self) -> None:
        for writer in self._writers.values():
            await writer.close()

    # -- requests ------------------------------------------------------------------------------------------------------

    def operation(self, case: Case) -> Operation:
        """Return the operation that sends one request of `case`."""
        if case.batch > 1:
            return self._data.batch_operation(self.cluster.put_all, case.batch)
        if case.work is Work.PUT or case.work in self._writers:
            return partial(self._insert, case.work, os.urandom(case.value_bytes))
        if case.work in READ_LEVELS:
            return partial(self._read, READ_LEVELS[case.work])
        load = self._loads[case.work]
        if load.service != "blob":
            load = replace(load, value_bytes=case.value_bytes)
        return WORKLOADS[load.service](self._client, load).operation

    async def _read(self, consistency: Consistency) -> int:
        """Read a random key. Raises WrongDataError unless that returns its value."""
        key, value = random.choice(self._stored)
        entry = await self._client.kv.get(key, consistency=consistency)
        if entry is None or entry.value != value:
            raise WrongDataError(f"a {consistency} read of {key!r} returned {'another value' if entry else 'nothing'}")
        return 1

    async def _insert(self, work: Work, value: bytes) -> int:
        """Write a new key, or a new record of an extension's service."""
        if work is Work.PUT:
            await self._client.kv.put(self._data.next_key(), value)
        else:
            await self._writers[work].write(value)
        return 1

    # -- roles ---------------------------------------------------------------------------------------------------------

    async def find_leader(self, work: Work) -> str:
        """Return the node that commits `work`: the shard's leader, or the one that its service has elected."""
        if work in self._writers and (leader := await self._writers[work].find_leader()):
            return leader
        return (await self.cluster.local.wait_ready())[SHARD]

    async def _find_follower(self) -> str:
        """Return a node that is a follower for every service. A cluster of three nodes always has one."""
        leaders = {await self.find_leader(work) for work in (Work.PUT, *self._writers)}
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
        if setup.far_rtt_ms or setup.followers is Followers.ONE_SLOW:
            await self.forget_slow_commits()
        # All faults are planned first, because they would slow down the requests that look up the followers.
        faults = [fault async for fault in self._plan_delays(setup, leader)]
        async with AsyncExitStack() as stack:
            for fault in faults:
                await stack.enter_async_context(fault)
            yield

    async def forget_slow_commits(self) -> None:
        """Replace the leader's recent commit times, which an earlier setup may have slowed, with healthy ones.

        The leader avoids a follower as soon as a commit is much slower than those (node/replication/commit_timer.py).
        After slow commits that takes about 20 puts instead, which is more than a short round has.
        """
        put = self.operation(Case(Work.PUT))
        for _ in range(HEALTHY_PUTS):
            await put()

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
    async with BenchCluster(setup.replicas, setup.replicas, shards=1) as cluster:
        testbed = Testbed(cluster)
        try:
            await testbed.prepare(works)
            yield testbed
        finally:
            await testbed.close()
