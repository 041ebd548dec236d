"""What one caller's puts cost from the moment at which a follower becomes slow.

A trial injects one fault into one follower, and times every one of the next puts. The leader sends at once to only one
of its two followers (see cluster/raft/thrift.py), so a round has a trial for each.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from enum import StrEnum
from itertools import chain
from statistics import median
from typing import NamedTuple

from tenfold.bench.harness.faults import injected
from tenfold.bench.harness.load import Operation
from tenfold.bench.studies.replication.cases import SLOW_FOLLOWER_MS, Case, Work
from tenfold.bench.studies.replication.testbed import Testbed
from tenfold.chaos.base.statistics import percentile

PUTS = 200
SLOW_BY_MS = SLOW_FOLLOWER_MS / 2
"""A put is slow if it takes this much longer than the median without a fault."""
BURST_PUTS = 5
BURST_EVERY_PUTS = 25


class FollowerFault(StrEnum):
    """The values are shown in reports."""

    NONE = "no fault"
    SLOW_DISK = "slow disk"
    SLOW_LINK = "slow link"
    PAUSE = "paused"
    BURSTS = "disk slow now and then"


class FaultResult(NamedTuple):
    """All trials of one fault. Each has `puts` puts, and `slow_puts` is the count of the worst."""

    fault: FollowerFault
    trials: int
    puts: int
    slow_puts: int
    p50_ms: float
    p99_ms: float
    max_ms: float


async def measure_follower_faults(testbed: Testbed, rounds: int, puts: int) -> list[FaultResult]:
    """Return a result for each fault, starting with none. Raises TenfoldError if a put fails."""
    trials: dict[FollowerFault, list[list[float]]] = {fault: [] for fault in FollowerFault}
    for fault in list(FollowerFault) * rounds:
        for node in testbed.cluster.local.nodes:
            if node != await testbed.find_leader(Work.PUT):
                trials[fault].append(await _run_trial(testbed, fault, node, puts))
                await testbed.cluster.wait_until_caught_up()
    return summarize_trials(trials)


def summarize_trials(trials: Mapping[FollowerFault, Sequence[Sequence[float]]]) -> list[FaultResult]:
    """Summarize the trials of each fault, which are lists of latencies in milliseconds."""
    slow_ms = median(chain(*trials[FollowerFault.NONE])) + SLOW_BY_MS
    results = []
    for fault, fault_trials in trials.items():
        slow_puts = max(sum(latency_ms > slow_ms for latency_ms in trial) for trial in fault_trials)
        latencies_ms = list(chain(*fault_trials))
        p50_ms, p99_ms, max_ms = (round(percentile(latencies_ms, quantile), 3) for quantile in (0.5, 0.99, 1.0))
        results.append(FaultResult(fault, len(fault_trials), len(fault_trials[0]), slow_puts, p50_ms, p99_ms, max_ms))
    return results


async def _run_trial(testbed: Testbed, fault: FollowerFault, follower: str, puts: int) -> list[float]:
    local = testbed.cluster.local
    put = testbed.operation(Case(Work.PUT))
    delay_s = SLOW_FOLLOWER_MS / 1000
    await testbed.forget_slow_commits()
    if fault is FollowerFault.BURSTS:
        latencies_ms: list[float] = []
        while len(latencies_ms) < puts:
            async with injected(local, "slow-disk", follower, delay_s=delay_s):
                latencies_ms += await _time_puts(put, BURST_PUTS)
            latencies_ms += await _time_puts(put, BURST_EVERY_PUTS - BURST_PUTS)
        return latencies_ms
    injections = {
        FollowerFault.SLOW_DISK: injected(local, "slow-disk", follower, delay_s=delay_s),
        FollowerFault.SLOW_LINK: injected(local, "latency", follower, delay_s=delay_s / 2),  # in each direction
        FollowerFault.PAUSE: injected(local, "pause", follower),
    }
    async with nullcontext() if fault is FollowerFault.NONE else injections[fault]:
        return await _time_puts(put, puts)


async def _time_puts(put: Operation, count: int) -> list[float]:
    latencies_ms = []
    for _ in range(count):
        started = time.perf_counter()
        await put()
        latencies_ms.append((time.perf_counter() - started) * 1000)
    return latencies_ms
