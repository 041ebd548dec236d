"""Measure a running cluster, and remove the workload's data afterwards."""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from statistics import median

from tenfold.bench.harness.cluster import VALUE_BYTES
from tenfold.bench.harness.load import default_warmup_s
from tenfold.bench.studies.load.curve import Curve, Step, rate_at_least, summarize_step
from tenfold.bench.studies.load.distributions import Distribution
from tenfold.bench.studies.load.generator_main import Offer, Start
from tenfold.bench.studies.load.generators import Generators, start_generators
from tenfold.bench.studies.load.results import format_step
from tenfold.bench.studies.load.utilization import measure_utilization, sleep_until
from tenfold.bench.studies.load.workload_file import FileLoad
from tenfold.bench.studies.load.workloads import WORKLOADS, Load, Workload, draw_prefix
from tenfold.bench.studies.load.zones import Placement, ZoneSurvey
from tenfold.client.cli.output import Exit, fail, note
from tenfold.client.client import Client
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.local_cluster import LocalCluster

CALIBRATION_REQUESTS = 20
CALIBRATION_S = 2.0
"""The latency of single requests is measured this often or for this long, whichever ends first."""
FIRST_RATE_SHARE = 0.4
"""The first step offers this share of what one caller gets, so that even a serial workload keeps up."""
WINDOW_REQUESTS_MIN = 10
WINDOW_LATENCIES_MIN = 8
WARMUP_LATENCIES_MIN = 2
"""A window and its warm-up last at least this many times the latency of a single request."""
LEAD_S = 0.1
"""The generators get this long to draw the times of a step's requests."""
GIVE_UP_S = DEFAULT.deadline_ms_default / 1000 + 2
"""A request that has not ended this long after its step is cancelled. Most reach their own deadline before."""
REMOVAL_PAUSE_S = 0.5
REMOVAL_TIMEOUT_S = 120.0
ZONE_KEYS = 100
"""Enough that one of them is in a shard that a given zone leads."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What is measured on each cluster. `zone` is that of the generators, and `seconds` the shortest window."""

    load: Load | FileLoad
    zone: str
    generators: int
    seconds: float


@dataclass(slots=True)
class _Ramp:
    """What the steps of one curve share. `seconds` is the shortest window."""

    cluster: LocalCluster
    client: Client
    generators: Generators
    load: Load | FileLoad
    seconds: float
    latency_s: float = 0.0

    async def calibrate(self) -> None:
        """Measure the latency of single requests."""
        latencies_s: list[float] = []
        end = time.perf_counter() + CALIBRATION_S
        failures = []
        for _ in range(CALIBRATION_REQUESTS):
            now = time.perf_counter()
            (sample,) = await self.generators.offer(Offer([now, now], [1], now + GIVE_UP_S))
            if sample.failure:
                failures.append(sample.failure)
            else:
                latencies_s.append(sample.latency_s)
            if sample.ended > end:
                break
        if not latencies_s:
            fail(Exit.FAILED, f"no request succeeded, even one at a time; the last one failed with {failures[-1]}")
        self.latency_s = median(latencies_s)

    async def measure_step(self, rate_per_s: float) -> Step:
        shortest_s = max(self.seconds, WINDOW_LATENCIES_MIN * self.latency_s)
        requests = max(WINDOW_REQUESTS_MIN, math.ceil(rate_per_s * shortest_s))
        warmup_s = max(default_warmup_s(self.seconds), WARMUP_LATENCIES_MIN * self.latency_s)
        node_pids = {status.node: status.pid for status in await self.cluster.status() if status.pid is not None}
        waiters_before = await self._count_lock_waiters()  # On a running cluster, other clients may wait too.
        start = time.perf_counter() + LEAD_S + warmup_s
        end = start + requests / rate_per_s

        async def count_new_waiters() -> dict[str, int]:
            await sleep_until(end)
            waiters = await self._count_lock_waiters()
            return {name: count for name, count in waiters.items() if name not in waiters_before}

        offer = Offer([start - warmup_s, start, end], [round(rate_per_s * warmup_s), requests], end + GIVE_UP_S)
        watching = asyncio.create_task(measure_utilization(self.cluster, node_pids, self.generators.pids, start, end))
        counting = asyncio.create_task(count_new_waiters())
        try:
            samples = await self.generators.offer(offer)
            return summarize_step(rate_per_s, samples, (start, end), await watching, await counting)
        finally:
            await cancel_and_wait([watching, counting])

    async def _count_lock_waiters(self) -> dict[str, int]:
        """Return the number of waiters by lock, or nothing if the workload takes no locks or the nodes are too busy."""
        if isinstance(self.load, FileLoad) or self.load.service == "lock":
            with suppress(TenfoldError):
                locks = await self.client.lock.list("" if isinstance(self.load, FileLoad) else self.load.prefix)
                return {lock.name: lock.waiters_count for lock in locks if lock.waiters_count}
        return {}


async def measure_cluster(cluster: LocalCluster, plan: Plan, *, is_temporary: bool) -> tuple[Curve, list[Placement]]:
    """Measure the latencies of a cluster's zones, if it has any, and then its curve.

    Only a temporary cluster has its leaders moved and its nodes killed. Any other has the data removed afterwards.
    """
    async with Client.from_directory(cluster.directory, zone="") as client, AsyncExitStack() as stack:

        async def prepare(load: Load) -> Workload:
            workload = WORKLOADS[load.service](client, load)
            if not is_temporary:
                stack.push_async_callback(_remove_despite_interrupt, workload, load.prefix)
            await workload.prepare()
            return workload

        placements = []
        if any(entry.zone for entry in cluster.settings.nodes):
            keys = await prepare(_zone_keys(plan.load))
            survey = await ZoneSurvey.create(cluster, keys.names, keys.draw_value())
            placements = await (survey.measure_every_placement() if is_temporary else survey.measure_as_it_is())
        await (plan.load.run_setup(client) if isinstance(plan.load, FileLoad) else prepare(plan.load))
        return await _measure_curve(cluster, client, plan), placements


def _zone_keys(load: Load | FileLoad) -> Load:
    """Return the keys on which the zones are measured. Their values are as large as those of a load on keys."""
    size = load.value_bytes if isinstance(load, Load) and load.service == "kv" else VALUE_BYTES
    return Load("kv", draw_prefix(), "get", "put", 0.0, ZONE_KEYS, size, Distribution.UNIFORM)


async def _measure_curve(cluster: LocalCluster, client: Client, plan: Plan) -> Curve:
    """Raise the rate until the curve is complete, and print each step."""
    curve = Curve(cluster.settings.replication_factor)
    async with start_generators(Start(str(cluster.directory), plan.load, plan.zone, plan.generators)) as generators:
        ramp = _Ramp(cluster, client, generators, plan.load, plan.seconds)
        await ramp.calibrate()
        rate_per_s: float | None = rate_at_least(FIRST_RATE_SHARE / ramp.latency_s)
        while rate_per_s is not None:
            step = await ramp.measure_step(rate_per_s)
            offered, served, p50, p99, *_ = format_step(step)
            note(f"bench: offered {offered}/s, served {served}/s, p50 {p50}, p99 {p99}")
            curve.add(step)
            rate_per_s = curve.next_rate()
    return curve


async def _remove_despite_interrupt(workload: Workload, prefix: str) -> None:
    removal = asyncio.create_task(_remove_data(workload, prefix))
    try:
        await asyncio.shield(removal)
    finally:
        await removal  # The first Ctrl-C may come only now. Further ones are ignored.


async def _remove_data(workload: Workload, prefix: str) -> None:
    """Delete the data until none is found after a pause, since a cancelled write may still be on its way."""
    note(f"bench: removing the benchmark's data, whose names start with {prefix}")
    give_up_at = time.monotonic() + REMOVAL_TIMEOUT_S
    problem = "it keeps reappearing"
    while time.monotonic() < give_up_at:
        await asyncio.sleep(REMOVAL_PAUSE_S)
        try:
            if not await workload.remove():
                return
        except TenfoldError as error:
            problem = error.message
    fail(Exit.FAILED, f"cannot remove the benchmark's data: {problem}; delete the names that start with {prefix}")
