"""How long it takes to rebuild a lost replica, against a plain copy of its data, and what clients notice meanwhile.

A follower of a three-node cluster is killed, loses its disk, and is started again. The *rebuild* lasts from then until
its new replica votes and has caught up. The *copy* sends as many bytes as the keys and values have from one file over
a TCP connection to another file, and syncs that. The values are random, so compression helps neither.

Each round rebuilds the replica twice: once in an idle cluster, and once while clients send puts. Every measurement
starts from a *settled* cluster, whose nodes have finished the flushes and compactions that earlier writes caused.
"""

import asyncio
import os
import shutil
import socket
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from itertools import batched, pairwise
from typing import NamedTuple

from tenfold.bench.harness.cluster import FILL_BATCH, KEY_BYTES, BenchCluster, RandomData
from tenfold.bench.harness.faults import injected
from tenfold.bench.harness.load import LoadGenerator, Phase, ProcessUsage, wait_until_idle
from tenfold.bench.harness.peers.servers import HOST
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.studies.replication.cases import BASE_REPLICAS
from tenfold.bench.studies.replication.testbed import SHARD
from tenfold.client.cli.output import note
from tenfold.cluster.limits import KIB, MIB
from tenfold.cluster.local.launcher import poll_until
from tenfold.cluster.local.node_client import NodeClient
from tenfold.proto.gen.node_pb2 import StatusReply

SIZES_MIB = (10, 100)
QUICK_SIZES_MIB = (2, 20)
LIMITS_MIB_PER_S = (None, 16, 4, 1)
"""The bandwidths of the lost replica's links. None is no limit."""
PAIR_BYTES = KIB
CALLERS = 4
PUTS_PER_S = 100
HEALTHY_S = 3.0
"""At this rate, a shorter baseline would have too few puts for a 99th percentile."""
COMPACTION_DELAY_S = 5.0
"""A node starts to compact its state at most this long after the last of many writes (node/storage/compaction.py)."""
REBUILD_TIMEOUT_S = 300.0
POLL_S = 0.05


class Rebuild(NamedTuple):
    """One round. `healthy` has the clients' puts before the loss, and `rebuilding` those during the rebuild."""

    copy_s: float
    healthy: Phase
    rebuilding: Phase
    failures: int
    """All failed puts, including those while the node was down."""
    idle_s: float
    """The time of the rebuild without clients."""


class Recovery(NamedTuple):
    """The rounds of one size of data."""

    data_mib: int
    rounds: Sequence[Rebuild]

    @property
    def rebuild_ms(self) -> Figure:
        return Figure.of([rebuild.rebuilding.seconds * 1000 for rebuild in self.rounds])

    @property
    def idle_rebuild_ms(self) -> Figure:
        return Figure.of([rebuild.idle_s * 1000 for rebuild in self.rounds])

    @property
    def copy_ms(self) -> Figure:
        return Figure.of([rebuild.copy_s * 1000 for rebuild in self.rounds])

    @property
    def healthy(self) -> Phase:
        return Phase.total([rebuild.healthy for rebuild in self.rounds])

    @property
    def rebuilding(self) -> Phase:
        return Phase.total([rebuild.rebuilding for rebuild in self.rounds])

    @property
    def failures(self) -> int:
        return sum(rebuild.failures for rebuild in self.rounds)

    def to_document(self) -> dict[str, object]:
        return {
            "data_mib": self.data_mib,
            "rebuild_ms": round(self.rebuild_ms.median, 3),
            "rounds_rebuild_ms": self.rebuild_ms.to_document(),
            "idle_rebuild_ms": round(self.idle_rebuild_ms.median, 3),
            "copy_ms": round(self.copy_ms.median, 3),
            "rounds_copy_ms": self.copy_ms.to_document(),
            "healthy": _latencies(self.healthy),
            "rebuilding": _latencies(self.rebuilding),
            "failures": self.failures,
        }


class NarrowRebuild(NamedTuple):
    """The rebuilds of an idle cluster's replica at one bandwidth."""

    data_mib: int
    limit_mib_per_s: int | None
    rebuild_ms: Figure

    @property
    def minimum_ms(self) -> float | None:
        """The time in which the link carries the data."""
        return 1000 * self.data_mib / self.limit_mib_per_s if self.limit_mib_per_s else None

    def to_document(self) -> dict[str, object]:
        figures = {"rebuild_ms": round(self.rebuild_ms.median, 3), "rounds_rebuild_ms": self.rebuild_ms.to_document()}
        return self._asdict() | figures | {"minimum_ms": self.minimum_ms}


def _latencies(phase: Phase) -> dict[str, float]:
    quantiles = {"p50_ms": 0.5, "p99_ms": 0.99, "max_ms": 1.0}
    return {name: round(phase.latency_ms(quantile), 3) for name, quantile in quantiles.items()}


async def measure_recovery(sizes_mib: Sequence[int], rounds: int) -> list[Recovery]:
    """Grow one cluster through the ascending sizes, and rebuild a replica `rounds` times at each."""
    results = []
    async with BenchCluster(BASE_REPLICAS, BASE_REPLICAS, shards=1) as cluster:
        for stored_mib, size_mib in pairwise([0, *sizes_mib]):
            note(f"bench: rebuilding a replica of {size_mib} MiB")
            await _fill(cluster, size_mib - stored_mib)
            results.append(Recovery(size_mib, [await _measure_round(cluster, size_mib) for _ in range(rounds)]))
    return results


async def measure_narrow_rebuilds(size_mib: int, rounds: int) -> list[NarrowRebuild]:
    """Rebuild a replica at each of `LIMITS_MIB_PER_S`, in turns."""
    note(f"bench: rebuilding a replica of {size_mib} MiB over narrow links")
    times_ms: dict[int | None, list[float]] = {limit: [] for limit in LIMITS_MIB_PER_S}
    async with BenchCluster(BASE_REPLICAS, BASE_REPLICAS, shards=1) as cluster:
        await _fill(cluster, size_mib)
        for limit in LIMITS_MIB_PER_S * rounds:
            await _wait_until_settled(cluster)
            times_ms[limit].append(1000 * await _time_idle_rebuild(cluster, limit))
    return [NarrowRebuild(size_mib, limit, Figure.of(times)) for limit, times in times_ms.items()]


async def _fill(cluster: BenchCluster, size_mib: int) -> None:
    for batch in batched(range(size_mib * MIB // PAIR_BYTES), FILL_BATCH, strict=False):
        await cluster.put_all([(os.urandom(KEY_BYTES), os.urandom(PAIR_BYTES - KEY_BYTES)) for _ in batch])
    await asyncio.sleep(COMPACTION_DELAY_S)  # Until then, the nodes only seem to be settled.


async def _time_idle_rebuild(cluster: BenchCluster, limit_mib_per_s: int | None = None) -> float:
    follower = await _find_follower(cluster)
    faults = cluster.local.faults
    async with faults.bandwidth(follower, limit=limit_mib_per_s * MIB) if limit_mib_per_s else nullcontext():
        await _wipe(cluster, follower)
        started = time.perf_counter()
        await _wait_until_rebuilt(cluster, follower)
        return time.perf_counter() - started


async def _measure_round(cluster: BenchCluster, size_mib: int) -> Rebuild:
    await _wait_until_settled(cluster)
    copy_s = await asyncio.to_thread(time_copy, size_mib)
    idle_s = await _time_idle_rebuild(cluster)

    await _wait_until_settled(cluster)
    put = RandomData(seed=1).put_operation(cluster.client.kv.put)
    await put()  # The first put opens the client's session.
    generator = LoadGenerator(put, CALLERS, ProcessUsage([]), PUTS_PER_S)
    try:
        healthy = await generator.start_phase("healthy", HEALTHY_S)
        await generator.start_phase("down")
        follower = await _find_follower(cluster)
        await _wipe(cluster, follower)
        rebuilding = await generator.start_phase("rebuilding")
        await _wait_until_rebuilt(cluster, follower)
    finally:
        await generator.stop()
    return Rebuild(copy_s, healthy, rebuilding, Phase.total(generator.phases).failures.total(), idle_s)


async def _wait_until_settled(cluster: BenchCluster) -> None:
    """Wait until every replica has caught up, and the nodes use hardly any CPU time."""
    await cluster.wait_until_caught_up()
    await wait_until_idle([status.pid for status in await cluster.local.status() if status.pid is not None])
    await asyncio.to_thread(os.sync)  # Otherwise a put's fsync waits for the files that were just written or deleted.


async def _find_follower(cluster: BenchCluster) -> str:
    """Return a node that leads no shard."""
    leaders = await cluster.local.wait_ready()
    return next(node for node in cluster.local.nodes if node not in leaders.values())


async def _wipe(cluster: BenchCluster, node: str) -> None:
    """Delete a node's disk, and start the node again."""
    async with injected(cluster.local, "wipe", node):
        pass


async def _wait_until_rebuilt(cluster: BenchCluster, node: str) -> None:
    """Poll only the node itself. The status of the whole cluster would take much of the CPU time from the rebuild."""
    client = NodeClient()
    address = cluster.local.launcher.node_addresses([node])[node]

    async def is_rebuilt() -> bool:
        reply = await client.status(address)
        return reply is not None and _votes(reply)

    try:
        await poll_until(is_rebuilt, REBUILD_TIMEOUT_S, f"{node} was not rebuilt", POLL_S)
    finally:
        await client.close()


def _votes(reply: StatusReply) -> bool:
    """Return whether a node's replica has applied a configuration in which it votes, and so all earlier entries."""
    return any(
        replica.replica in replica.voters and replica.configuration_applied and not replica.outgoing
        for replica in reply.replicas
        if replica.shard == SHARD and not replica.quarantine
    )


def time_copy(size_mib: int) -> float:
    """Return the seconds that it takes to copy a file of this size over loopback, and to sync the copy."""
    with (
        tempfile.TemporaryFile() as source,
        tempfile.TemporaryFile() as target,
        socket.create_server((HOST, 0)) as listener,
        ThreadPoolExecutor(1) as pool,
    ):
        for _ in range(size_mib):
            source.write(os.urandom(MIB))
        source.seek(0)
        os.fsync(source.fileno())  # Otherwise the copy's sync may have to write this too.
        sender = socket.create_connection(listener.getsockname())
        receiver, _ = listener.accept()

        def send() -> None:
            with sender:
                sender.sendfile(source)

        started = time.perf_counter()
        sending = pool.submit(send)
        with receiver, receiver.makefile("rb") as incoming:
            shutil.copyfileobj(incoming, target, MIB)
        sending.result()
        target.flush()
        os.fsync(target.fileno())
        assert target.tell() == size_mib * MIB
        return time.perf_counter() - started
