"""Measure a curve on a running cluster, and remove the workload's data afterwards."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from statistics import median

from tenfold.bench.load import default_warmup_s
from tenfold.bench.saturation.curve import Curve, Step, rate_at_least, summarize_step
from tenfold.bench.saturation.generator_main import Offer
from tenfold.bench.saturation.generators import Generators, start_generators
from tenfold.bench.saturation.utilization import measure_utilization, sleep_until
from tenfold.bench.saturation.workloads import WORKLOADS, Load, Workload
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


@dataclass(slots=True)
class _Ramp:
    """What the steps of one curve share. `seconds` is the shortest window."""

    cluster: LocalCluster
    client: Client
    generators: Generators
    load: Load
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
        if self.load.service == "lock":
            with suppress(TenfoldError):
                locks = await self.client.lock.list(self.load.prefix)
                return {lock.name: lock.waiters_count for lock in locks if lock.waiters_count}
        return {}


async def measure_curve(cluster: LocalCluster, client: Client, load: Load, generators: int, seconds: float) -> Curve:
    """Raise the rate until the curve is complete, and print each step. The workload's data must be prepared."""
    curve = Curve(cluster.settings.replication_factor)
    async with start_generators(generators, cluster.directory, load) as running:
        ramp = _Ramp(cluster, client, running, load, seconds)
        await ramp.calibrate()
        rate_per_s: float | None = rate_at_least(FIRST_RATE_SHARE / ramp.latency_s)
        while rate_per_s is not None:
            step = await ramp.measure_step(rate_per_s)
            note(
                f"bench: offered {rate_per_s:,g}/s, served {round(step.served_per_s, 1):,g}/s, "
                f"p50 {step.p50_ms:,.1f} ms, p99 {step.p99_ms:,.1f} ms"
            )
            curve.add(step)
            rate_per_s = curve.next_rate()
    return curve


@asynccontextmanager
async def prepared_data(client: Client, load: Load, *, must_remove: bool) -> AsyncIterator[None]:
    """Create the workload's data. With `must_remove`, delete it after the block, however that ends."""
    workload = WORKLOADS[load.service](client, load)
    try:
        await workload.prepare()
        yield
    finally:
        if must_remove:
            removal = asyncio.create_task(_remove_data(workload, load.prefix))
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
