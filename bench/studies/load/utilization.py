"""How busy the processes, the host, the disks and the links are during a window.

A *share* is a fraction of the window's length. A node and a generator each do their work on one event loop, so the
time of that thread counts, and not that of the whole process. Linux reports in /proc/PID/schedstat how long the thread
ran, and how long it was ready to run but had no core. A small node's limit and the cost of a request cover the whole
process. That is also all that a node on another host reports.
"""

import asyncio
import os
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import psutil

from tenfold.bench.harness.load import ProcessUsage
from tenfold.cluster.cgroups import CpuQuota, read_cpu_quota
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.node_client import NodeClient, current_leaders
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen import node_pb2

STATUS_SAMPLES = 11
"""How often the nodes are asked for their status in a window. Each request costs them a little time."""
STATUS_SAMPLES_MIN = 2
"""Small nodes cannot spare more."""
STATUS_TIMEOUT_S = 5.0


class LoopTime(NamedTuple):
    """The time in which an event loop ran, and that in which it waited for a core."""

    running: float
    waiting: float

    @property
    def runnable(self) -> float:
        return self.running + self.waiting


class ShardLoad(NamedTuple):
    """Where a data shard is, and the calls that it received in a window. A client may merge requests into one call."""

    leader: str
    followers: Sequence[str]
    calls: int
    entries: int = 0
    """The log entries that it committed."""


@dataclass(frozen=True, slots=True)
class Utilization:
    """The shares of one window."""

    cores: float
    """The cores that the benchmark may use, or its container's quota if that is more nearly used up."""
    host: float
    """The mean over those cores, including the time that a hypervisor took away."""
    other_programs: float
    """The part of `host` that was not used by the nodes and the generators."""
    generators: Sequence[LoopTime]
    nodes: Mapping[str, LoopTime]
    syncing: Mapping[str, float] = field(default_factory=dict)
    """The time in which each node synced its log."""
    replicating: float = 0.0
    """The share of the samples in which a leader had entries that no majority had acknowledged."""
    processes: Mapping[str, float] = field(default_factory=dict)
    """The CPU time of each node with all its threads, as the kernel accounts it."""
    shards: Mapping[int, ShardLoad] = field(default_factory=dict)
    syncs_per_s: float = 0.0
    """Of all nodes' logs together."""

    def to_document(self) -> dict[str, float]:
        """Return the share of each kind of resource, at the process where it is highest."""
        shares = {
            "host_cpu": self.host,
            "other_programs_cpu": self.other_programs,
            "generator_cpu": max(loop.running for loop in self.generators),
            "node_cpu": max(loop.running for loop in self.nodes.values()),
            "node_process_cpu": max(self.processes.values(), default=0.0),
            "disk": max(self.syncing.values(), default=0.0),
            "replicating": self.replicating,
        }
        return {name: round(share, 3) for name, share in shares.items()}


class _Reading(NamedTuple):
    """The operating system's counters at one moment, in seconds."""

    at: float
    idle_s: float
    cpu_s: Mapping[int, float]
    loops: Mapping[int, LoopTime]
    quota: CpuQuota | None = None


def _read_counters(pids: Sequence[int], cores: set[int]) -> _Reading:
    """Raises Unavailable if a process has exited."""
    loops = {}
    try:
        for pid in pids:
            running_ns, waiting_ns, _ = map(int, Path(f"/proc/{pid}/schedstat").read_text(encoding="ascii").split())
            loops[pid] = LoopTime(running_ns / 1e9, waiting_ns / 1e9)
        cpu_s = {pid: ProcessUsage([pid]).cpu_seconds() for pid in (*pids, os.getpid())}
    except OSError, psutil.NoSuchProcess:
        raise TenfoldError(Code.UNAVAILABLE, "a node or a load generator exited during the measurement") from None
    by_core = psutil.cpu_times(percpu=True)
    idle_s = sum(times.idle + times.iowait for core, times in enumerate(by_core) if core in cores)
    return _Reading(time.perf_counter(), idle_s, cpu_s, loops, read_cpu_quota())


def _scarcest_cpu(first: _Reading, last: _Reading, cores: int) -> tuple[float, float]:
    """Return the size in cores and the used share of the host's `cores` or the quota, whichever is more used up."""
    seconds = last.at - first.at
    host_share = max(0.0, 1 - (last.idle_s - first.idle_s) / seconds / cores)
    if first.quota is not None and last.quota is not None and last.quota.cores < cores:
        quota_share = min(1.0, (last.quota.used_s - first.quota.used_s) / seconds / last.quota.cores)
        if quota_share > host_share:
            return last.quota.cores, quota_share
    return cores, host_share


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


class Watched(NamedTuple):
    """The processes of one measurement. `node_pids` is empty for nodes that are known only by their addresses."""

    node_client: NodeClient
    addresses: Mapping[str, str]
    node_pids: Mapping[str, int]
    generator_pids: Sequence[int]
    run_pids: Sequence[int]
    """All nodes and generators of the run. Those that wait for their turn are not among the other programs."""


async def _sample_statuses(watched: Watched, start: float, end: float, count: int) -> list[_Statuses]:
    """Sample the nodes from `start` to `end`. Slow replies lead to fewer samples, but there are at least two."""
    samples: list[_Statuses] = []
    for number in range(count):
        if len(samples) >= STATUS_SAMPLES_MIN and time.perf_counter() > end:
            break
        await sleep_until(start + (end - start) * number / (count - 1))
        replies = await watched.node_client.statuses(watched.addresses, STATUS_TIMEOUT_S)
        samples.append(_Statuses(time.perf_counter(), replies))
    return samples


def _rates_by_node(
    samples: Sequence[_Statuses], read: Callable[[node_pb2.StatusReply], float | None]
) -> dict[str, float]:
    """Return by how much a counter grew in a second, on each node that has reported it twice and has not restarted."""
    readings = defaultdict(list)
    for sample in samples:
        for node, reply in sample.replies.items():
            if (value := read(reply)) is not None:
                readings[node].append((sample.at, value))
    rates = {}
    for node, values in readings.items():
        (first_at, first), (last_at, last) = values[0], values[-1]
        if last_at > first_at and last >= first:
            rates[node] = (last - first) / (last_at - first_at)
    return rates


def _measure_shards(first: _Statuses, last: _Statuses) -> dict[int, ShardLoad]:
    earlier = {(node, replica.shard): replica for node, reply in first.replies.items() for replica in reply.replicas}
    holders = defaultdict(list)
    calls: Counter[int] = Counter()
    entries = {}
    for node, reply in last.replies.items():
        for replica in reply.replicas:
            before = earlier.get((node, replica.shard), replica)
            holders[replica.shard].append(node)
            calls[replica.shard] += replica.requests - before.requests
            entries[node, replica.shard] = replica.commit_index - before.commit_index
    return {
        shard: ShardLoad(
            leader,
            followers=[node for node in holders[shard] if node != leader],
            calls=max(calls[shard], entries[leader, shard]),  # The writes of Redis clients show only as log entries.
            entries=entries[leader, shard],
        )
        for shard, leader in current_leaders(last.replies.values()).items()
        if shard != META_SHARD
    }


async def measure_utilization(watched: Watched, start: float, end: float, status_samples: int) -> Utilization:
    """Watch the processes between two times of `time.perf_counter`. Raises Unavailable if no node is left."""
    cores = os.sched_getaffinity(0)

    async def read_at(moment: float) -> _Reading:
        await sleep_until(moment)
        return _read_counters([*{*watched.node_pids.values(), *watched.generator_pids, *watched.run_pids}], cores)

    sampling = _sample_statuses(watched, start, end, status_samples)
    first, last, samples = await asyncio.gather(read_at(start), read_at(end), sampling)
    seconds = last.at - first.at
    cpu_by_pid = {pid: (cpu_s - first.cpu_s[pid]) / seconds for pid, cpu_s in last.cpu_s.items()}

    def shares_of(pid: int) -> LoopTime:
        before, after = first.loops[pid], last.loops[pid]
        return LoopTime((after.running - before.running) / seconds, (after.waiting - before.waiting) / seconds)

    if watched.node_pids:
        processes = {node: cpu_by_pid[pid] for node, pid in watched.node_pids.items()}
        nodes = {node: shares_of(pid) for node, pid in watched.node_pids.items()}
    else:
        processes = _rates_by_node(samples, lambda reply: reply.cpu_seconds)
        nodes = {node: LoopTime(share, waiting=0.0) for node, share in processes.items()}
    if not nodes:
        raise TenfoldError(Code.UNAVAILABLE, "no node reported its status during the measurement")
    scarce_cores, host = _scarcest_cpu(first, last, len(cores))
    sync_us = _rates_by_node(samples, lambda reply: reply.counters.get("sync_us"))
    return Utilization(
        cores=scarce_cores,
        host=host,
        other_programs=max(0.0, host - sum(cpu_by_pid.values()) / scarce_cores),
        generators=[shares_of(pid) for pid in watched.generator_pids],
        nodes=nodes,
        syncing={node: min(1.0, sync_us[node] / 1e6) for node in nodes if node in sync_us},
        replicating=fmean(sample.has_uncommitted_entries for sample in samples),
        processes=processes,
        shards=_measure_shards(samples[0], samples[-1]),
        syncs_per_s=sum(_rates_by_node(samples, lambda reply: reply.counters.get("synced_rounds")).values()),
    )
