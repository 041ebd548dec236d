"""How busy the processes, the host, the disks and the links are during a window.

A *share* is a fraction of the window's length. A node and a generator each do their work on one event loop, so the
time of that thread counts, and not that of the whole process. Linux reports in /proc/PID/schedstat how long the thread
ran, and how long it was ready to run but had no core.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import psutil

from tenfold.bench.harness.load import ProcessUsage
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen import node_pb2

STATUS_SAMPLES = 11
"""How often the nodes are asked for their status in a window. Each request costs them a little time."""


class LoopTime(NamedTuple):
    """The time in which an event loop ran, and that in which it waited for a core."""

    running: float
    waiting: float

    @property
    def runnable(self) -> float:
        return self.running + self.waiting


@dataclass(frozen=True, slots=True)
class Utilization:
    """The shares of one window."""

    cores: int
    host: float
    """The mean over the cores that the benchmark may use, including the time that a hypervisor took away."""
    other_programs: float
    """The part of `host` that was not used by the nodes and the generators."""
    generators: Sequence[LoopTime]
    nodes: Mapping[str, LoopTime]
    syncing: Mapping[str, float] = field(default_factory=dict)
    """The time in which each node synced its log. A node of version 0.7.0 does not report it."""
    replicating: float = 0.0
    """The share of the samples in which a leader had entries that no majority had acknowledged."""

    def to_document(self) -> dict[str, float]:
        """Return the share of each kind of resource, at the process where it is highest."""
        shares = {
            "host_cpu": self.host,
            "other_programs_cpu": self.other_programs,
            "generator_cpu": max(loop.running for loop in self.generators),
            "node_cpu": max(loop.running for loop in self.nodes.values()),
            "disk": max(self.syncing.values(), default=0.0),
            "replicating": self.replicating,
        }
        return {name: round(share, 3) for name, share in shares.items()}


class _Reading(NamedTuple):
    """The operating system's counters at one moment, in seconds."""

    at: float
    idle_s: float
    own_cpu_s: float
    loops: Mapping[int, LoopTime]


def _read_counters(pids: Sequence[int], cores: set[int]) -> _Reading:
    """Raises Unavailable if a process has exited."""
    loops = {}
    try:
        for pid in pids:
            running_ns, waiting_ns, _ = map(int, Path(f"/proc/{pid}/schedstat").read_text(encoding="ascii").split())
            loops[pid] = LoopTime(running_ns / 1e9, waiting_ns / 1e9)
        own_cpu_s = ProcessUsage([*pids, os.getpid()]).cpu_seconds()
    except (FileNotFoundError, ProcessLookupError, psutil.NoSuchProcess):
        raise TenfoldError(Code.UNAVAILABLE, "a node or a load generator exited during the measurement") from None
    by_core = psutil.cpu_times(percpu=True)
    idle_s = sum(times.idle + times.iowait for core, times in enumerate(by_core) if core in cores)
    return _Reading(time.perf_counter(), idle_s, own_cpu_s, loops)


class _Statuses(NamedTuple):
    at: float
    replies: Mapping[str, node_pb2.StatusReply]

    @property
    def has_uncommitted_entries(self) -> bool:
        replicas = (replica for reply in self.replies.values() for replica in reply.replicas)
        leaders = (replica for replica in replicas if replica.role == "leader" and replica.shard != META_SHARD)
        return any(leader.last_index > leader.commit_index for leader in leaders)


async def sleep_until(moment: float) -> None:
    await asyncio.sleep(max(0.0, moment - time.perf_counter()))


async def _sample_statuses(cluster: ClusterHandle, start: float, end: float) -> list[_Statuses]:
    """Sample the nodes from `start` to `end`. Slow replies lead to fewer samples, but there are at least two."""
    samples: list[_Statuses] = []
    for number in range(STATUS_SAMPLES):
        if len(samples) >= 2 and time.perf_counter() > end:
            break
        await sleep_until(start + (end - start) * number / (STATUS_SAMPLES - 1))
        replies = {status.node: status.reply for status in await cluster.status() if status.reply is not None}
        samples.append(_Statuses(time.perf_counter(), replies))
    return samples


def _share_syncing(samples: Sequence[_Statuses], node: str) -> float | None:
    readings = [
        (sample.at, sample.replies[node].counters["sync_us"] / 1e6)
        for sample in samples
        if node in sample.replies and "sync_us" in sample.replies[node].counters
    ]
    if len(readings) < 2:
        return None
    (first_at, first_s), (last_at, last_s) = readings[0], readings[-1]
    return min(1.0, (last_s - first_s) / (last_at - first_at))


async def measure_utilization(
    cluster: ClusterHandle, node_pids: Mapping[str, int], generator_pids: Sequence[int], start: float, end: float
) -> Utilization:
    """Watch the processes of a local cluster between two times of `time.perf_counter`."""
    cores = os.sched_getaffinity(0)

    async def read_at(moment: float) -> _Reading:
        await sleep_until(moment)
        return _read_counters([*node_pids.values(), *generator_pids], cores)

    first, last, samples = await asyncio.gather(read_at(start), read_at(end), _sample_statuses(cluster, start, end))
    seconds = last.at - first.at

    def shares_of(pid: int) -> LoopTime:
        before, after = first.loops[pid], last.loops[pid]
        return LoopTime((after.running - before.running) / seconds, (after.waiting - before.waiting) / seconds)

    host = max(0.0, 1 - (last.idle_s - first.idle_s) / seconds / len(cores))
    benchmark_share = (last.own_cpu_s - first.own_cpu_s) / seconds / len(cores)
    return Utilization(
        cores=len(cores),
        host=host,
        other_programs=max(0.0, host - benchmark_share),
        generators=[shares_of(pid) for pid in generator_pids],
        nodes={node: shares_of(pid) for node, pid in node_pids.items()},
        syncing={node: share for node in node_pids if (share := _share_syncing(samples, node)) is not None},
        replicating=fmean(sample.has_uncommitted_entries for sample in samples),
    )
