"""Measure the cases of a plan.

All clusters run from the start. Each round measures every case once, and the setups of one load directly after each
other, in random order. A drift in the machine's speed therefore hits the cases that are compared alike.

A case is light if it has one caller, no batch and the default value size, and heavy otherwise. The light cases finish
all their rounds first. A testbed is a running cluster on which the faults of a setup are injected.
"""

import asyncio
import os
import random
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import chain
from math import ceil
from statistics import median

from tenfold.bench.harness.load import LoadGenerator, Phase
from tenfold.bench.harness.text import format_replicas
from tenfold.bench.studies.replication.cases import SLOW_FOLLOWER_MS, Case, Followers, Setup, Work
from tenfold.bench.studies.replication.counts import count_per_write
from tenfold.bench.studies.replication.follower_faults import PUTS, FaultResult, measure_follower_faults
from tenfold.bench.studies.replication.modes import measure_modes
from tenfold.bench.studies.replication.plan import Plan
from tenfold.bench.studies.replication.recovery import (
    QUICK_SIZES_MIB,
    SIZES_MIB,
    measure_narrow_rebuilds,
    measure_recovery,
)
from tenfold.bench.studies.replication.results import Results
from tenfold.bench.studies.replication.testbed import Testbed, open_testbed
from tenfold.client.cli.output import note
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.grouping import group_by_key

SAMPLES_MIN = 5
"""A measurement lasts until it has this many latencies, even if its time is up."""
SAMPLES_PER_CALLER_MIN = 2
"""It also lasts until it has this many latencies per caller, on average."""
SAMPLES_POLL_S = 0.005
SAMPLES_TIMEOUT_S = 60.0
WARMUP_SHARE = 0.2
LONG_ROUNDS_MAX = 3
"""The most rounds of a measurement that takes seconds, such as a rebuild or a failover."""
PROGRESS_STEP = 0.2
"""A line of progress is printed after this share of the measurements."""
FSYNC_SAMPLES = 50
FSYNC_WRITE_BYTES = 128


async def run_plan(plan: Plan) -> Results:
    """Measure every case in every round, and print the progress. Raises TenfoldError if a case gets no replies."""
    disk_fsync_ms = measure_disk_fsync_ms()
    works_by_cluster: dict[Setup, set[Work]] = defaultdict(set)
    for case in plan.cases():
        works_by_cluster[case.setup.cluster].add(case.work)
    schedule = schedule_cases(plan)
    rounds: dict[Case, list[Phase]] = defaultdict(list)
    counts = {}
    async with AsyncExitStack() as stack:
        if works_by_cluster:
            note(f"bench: starting {format_count(len(works_by_cluster), 'cluster')}")
        testbeds = {}
        for setup, works in works_by_cluster.items():
            testbeds[setup] = await stack.enter_async_context(open_testbed(setup, works))
        for position, case in enumerate(schedule):
            if position % ceil(PROGRESS_STEP * len(schedule)) == 0:
                note(f"bench: varying one setting at a time, {position / len(schedule):.0%} done")
            rounds[case].append(await measure_case(testbeds[case.setup.cluster], case, plan.seconds))
        if plan.includes("counts"):
            note("bench: counting messages, bytes and fsyncs")
            for case in plan.counted_cases():
                testbed = testbeds[case.setup]
                counts[case] = await count_per_write(testbed.cluster, testbed.operation(case), case.callers)
    long_rounds = min(plan.rounds, LONG_ROUNDS_MAX)
    modes = await measure_modes(long_rounds, plan.seconds) if plan.includes("modes") else []
    has_fault_trials = plan.includes("followers") and not plan.is_quick
    follower_faults = await _measure_follower_faults(long_rounds) if has_fault_trials else []
    sizes_mib = QUICK_SIZES_MIB if plan.is_quick else SIZES_MIB
    recovery = await measure_recovery(sizes_mib, long_rounds) if plan.includes("recovery") else []
    bandwidth = await measure_narrow_rebuilds(sizes_mib[0], long_rounds) if plan.includes("bandwidth") else []
    disk_fsync_ms = min(disk_fsync_ms, measure_disk_fsync_ms())  # A busy disk must not raise the theoretical minimum.
    return Results(plan, dict(rounds), disk_fsync_ms, counts, modes, follower_faults, recovery, bandwidth)


async def _measure_follower_faults(rounds: int) -> list[FaultResult]:
    """Use a cluster of its own, in which pausing a follower cannot start a failover of Postgres."""
    note("bench: puts from the moment at which a follower becomes slow")
    async with open_testbed(Setup(), [Work.PUT]) as testbed:
        return await measure_follower_faults(testbed, rounds, PUTS)


def schedule_cases(plan: Plan) -> list[Case]:
    """Return the cases of all rounds, in the order in which they are measured."""
    order = random.Random(1)
    loads = group_by_key((replace(case, setup=Setup()), case) for case in plan.cases())
    shuffled = [order.sample(cases, len(cases)) for _ in range(plan.rounds) for cases in loads.values()]
    return sorted(chain(*shuffled), key=lambda case: case.is_heavy)  # The sort is stable.


def describe_setup(setup: Setup) -> str:
    """Return a setup in words, such as "3 replicas, 40 ms round trip". Defaults are left out."""
    parts = [format_replicas(setup.replicas)]
    if setup.rtt_ms:
        parts.append(f"{setup.rtt_ms:g} ms round trip")
    if setup.far_rtt_ms:
        parts.append(f"one follower {setup.far_rtt_ms:g} ms away")
    if setup.fsync_ms:
        parts.append(f"fsync {setup.fsync_ms:g} ms slower")
    if setup.followers is Followers.ONE_DEAD:
        parts.append("one follower dead")
    elif setup.followers is not Followers.HEALTHY:
        parts.append(f"followers: {setup.followers} by {SLOW_FOLLOWER_MS:g} ms")
    return ", ".join(parts)


async def measure_case(testbed: Testbed, case: Case, seconds: float) -> Phase:
    """Measure a case under the faults of its setup for at least `seconds`, and longer if it has too few samples."""
    async with testbed.inject(case.setup, await testbed.find_leader(case.work)):
        return await _measure_load(testbed, case, seconds)


async def _measure_load(testbed: Testbed, case: Case, seconds: float) -> Phase:
    operation = testbed.operation(case)
    generator = LoadGenerator(operation, case.callers, testbed.cluster.usage())
    try:
        has_faulty_follower = case.setup.far_rtt_ms or case.setup.followers is not Followers.HEALTHY
        if not has_faulty_follower:  # A warm-up would hide the requests before the leader notices the fault.
            warm_up = await generator.start_phase("warm-up", WARMUP_SHARE * seconds)
            await _wait_for_samples(case, warm_up, case.callers)
        phase = await generator.start_phase("measured", seconds)
        await _wait_for_samples(case, phase, max(SAMPLES_MIN, SAMPLES_PER_CALLER_MIN * case.callers))
        return phase
    finally:
        await generator.stop()


async def _wait_for_samples(case: Case, phase: Phase, count: int) -> None:
    """Wait until the running phase has `count` latencies. Raises Unavailable after SAMPLES_TIMEOUT_S."""
    give_up_at = time.monotonic() + SAMPLES_TIMEOUT_S
    while len(phase.latencies) < count:
        if time.monotonic() > give_up_at:
            raise TenfoldError(
                Code.UNAVAILABLE,
                f"{case.work_name} with {describe_setup(case.setup)}: only {len(phase.latencies)} requests succeeded "
                f"in {SAMPLES_TIMEOUT_S:g} s; failures: {dict(phase.failures)}",
            )
        await asyncio.sleep(SAMPLES_POLL_S)


def measure_disk_fsync_ms() -> float:
    """Return the median time of a small append and its fdatasync, on the disk that temporary clusters use."""
    durations_ms = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(FSYNC_SAMPLES):
            started = time.perf_counter()
            file.write(bytes(FSYNC_WRITE_BYTES))
            os.fdatasync(file.fileno())
            durations_ms.append((time.perf_counter() - started) * 1000)
    return median(durations_ms)
