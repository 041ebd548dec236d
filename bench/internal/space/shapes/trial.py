"""Measures what the operations of one shape, at one size, do to a cluster."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from tenfold.bench.harness.drivers import WrongDataError
from tenfold.bench.harness.load import ProcessUsage
from tenfold.bench.internal.space.datasets import DEADLINE_S
from tenfold.bench.internal.space.shapes.bystander import Bystander
from tenfold.client.client import Client
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.proto.gen.node_pb2 import StatusReply

BLOCK_COUNTER = "loop_block_us_recent"
BLOCK_WINDOW_S = 2.0
"""The counter has a node's longest block of the event loop within this time."""
LIGHT_LOAD_PAUSE_S = 0.005
RESET_PEAK_MEMORY = "5"
"""The command for /proc/PID/clear_refs; see proc(5)."""
START_S = 0.5
"""The time that requests get to reach the node and begin to wait."""


class Shape(NamedTuple):
    """A function that gets a trial and a size, its full size, and the name of one of its results."""

    run: Callable[[Trial, int], Awaitable[None]]
    size: int
    result: str
    needs_warm_up: bool = True
    protocols: tuple[str, ...] = ()
    """The protocols that the cluster must serve beside that of Redis."""


class Measurement(NamedTuple):
    """The CPU time of all nodes for each result, and the worst that happened to any node or to the bystander."""

    cpu_us: float
    peak_memory_mib: float
    longest_block_ms: float
    elections: int
    lost_leases: int


class Trial:
    """One run of a shape. `name` is for its keys, queue or topic. Its longest block counts if it `is_judged`."""

    measurement: Measurement

    def __init__(
        self, cluster: LocalCluster, client: Client, bystander: Bystander, name: str, *, is_judged: bool
    ) -> None:
        self.cluster = cluster
        self.client = client
        self.bystander = bystander
        self.name = name
        self._is_judged = is_judged

    def expect(self, actual: object, expected: object, what: str) -> None:
        """Raise WrongDataError if an operation has not done what the shape is meant to measure."""
        if actual != expected:
            raise WrongDataError(f"{what}: expected {expected}, got {actual}")

    @asynccontextmanager
    async def measuring(self, results: int) -> AsyncIterator[None]:
        """Set `measurement` for the block, whose operations have this many results."""
        if self._is_judged:
            await self._outlast_earlier_blocks()
        await self.bystander.wait_until_holding()
        losses_before = self.bystander.lost_leases
        before = await self._statuses_of_all()
        pids = [status.pid for status in before]
        for pid in pids:
            _reset_peak_memory(pid)
        usage = ProcessUsage(pids)
        has_ended = asyncio.Event()
        polling = asyncio.create_task(self._poll_statuses(has_ended))
        cpu_before_s = usage.cpu_seconds()
        try:
            yield
            cpu_s = usage.cpu_seconds() - cpu_before_s
        finally:
            has_ended.set()
            statuses = await polling
        await self.bystander.wait_until_holding()
        statuses += await self._statuses_of_all()
        self.measurement = Measurement(
            cpu_us=cpu_s / results * 1e6,
            peak_memory_mib=max(map(_peak_memory_mib, pids)),
            longest_block_ms=max(dict(status.counters)[BLOCK_COUNTER] for status in statuses) / 1000,
            elections=_sum_of_terms(statuses) - _sum_of_terms(before),
            lost_leases=self.bystander.lost_leases - losses_before,
        )

    async def _outlast_earlier_blocks(self) -> None:
        """Wait until the preparation no longer counts, under a light load, because an idle node misses short blocks."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + BLOCK_WINDOW_S
        while clock() < deadline:
            await self.client.kv.delete("absent")
            await asyncio.sleep(LIGHT_LOAD_PAUSE_S)

    async def _poll_statuses(self, has_ended: asyncio.Event) -> list[StatusReply]:
        statuses = []
        while not has_ended.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(has_ended.wait(), BLOCK_WINDOW_S / 2)
            statuses += await self._statuses()
        return statuses

    async def _statuses(self) -> list[StatusReply]:
        return [status.reply for status in await self.cluster.status(DEADLINE_S) if status.reply]

    async def _statuses_of_all(self) -> list[StatusReply]:
        replies = await self._statuses()
        self.expect(len(replies), len(self.cluster.nodes), "nodes that respond")
        return replies


def _sum_of_terms(statuses: list[StatusReply]) -> int:
    """Add up the highest Raft term of each shard. Every election raises it."""
    terms = sorted((replica.shard, replica.term) for status in statuses for replica in status.replicas)
    return sum(dict(terms).values())


def _reset_peak_memory(pid: int) -> None:
    with suppress(OSError):  # The peak then includes the preparation.
        Path(f"/proc/{pid}/clear_refs").write_text(RESET_PEAK_MEMORY, encoding="ascii")


def _peak_memory_mib(pid: int) -> float:
    (kib,) = re.findall(rb"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_bytes())
    return int(kib) / 1024
