"""`tenfold bench lock`: uncontended lock throughput against ZooKeeper, and how soon an expired lease is released.

The systems alternate, round after round, on three-node clusters that idle while they are not measured. ZooKeeper has a
single log. Tenfold has one per shard and twelve shards by default, so a cluster with one shard is measured as well.
Each caller acquires and releases a lock that no other caller uses. One acquire with its release is called a pair.

To time an expiry, the client abandons a lease and waits for the same lock with a second acquire. The first lease began
at some moment between its request and its reply, so the client knows only the earliest and the latest time of its end.
"""

import os
import random
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Annotated, NamedTuple

import typer

from tenfold.bench.harness.cluster import BenchCluster
from tenfold.bench.harness.drivers.locks import TTL_MS, acquire_release_operation, unique_lock_names
from tenfold.bench.harness.host import check_host
from tenfold.bench.harness.load import (
    Figures,
    Measurement,
    measure_round,
    measure_window,
)
from tenfold.bench.harness.peers import zookeeper
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, Document, OutOption, Report
from tenfold.bench.harness.targets import Target, ratio_at_least
from tenfold.bench.harness.text import Column, render_rows
from tenfold.chaos.base.statistics import quantiles
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note
from tenfold.client.core.tasks import map_concurrently
from tenfold.client.lock import Lock

app = typer.Typer()

ZOOKEEPER_RATIO_MIN = 2.4
ONE_SHARD_RATIO_MIN = 3.15
LATE_MS_MAX = 250.0
EARLY_LEASES_BOUND = 1.0
"""A target's upper bound is exclusive, so this allows no lease at all to be freed early."""

LEASES = 200
CONCURRENT_LEASES = 25
EXPIRING_TTL_RANGE_MS = (300, 1500)
WAIT_MS = 10_000
"""Longer than an expiring lease plus a leader election."""

TENFOLD = "tenfold"
ONE_SHARD = "one shard"
ZOOKEEPER = "zookeeper"
COLUMNS = (
    Column("round", "round"),
    Column("system", "system"),
    Column("pairs/s", "pairs", "d"),
    Column("p50 ms", "p50_ms", ".2f"),
    Column("p99 ms", "p99_ms", ".2f"),
    Column("node CPU us/pair", "nodes_cpu_us", ".0f"),
    Column("client CPU us/pair", "client_cpu_us", ".0f"),
)


@dataclass(frozen=True, slots=True)
class Expiry:
    """The timeline of a lease that expired, in seconds on the client's clock."""

    requested_at: float
    granted_at: float
    freed_at: float
    """When the waiting acquire got the lock."""
    ttl_s: float

    @property
    def is_early(self) -> bool:
        """Whether the lock was freed before the earliest possible end of the lease."""
        return self.freed_at < self.requested_at + self.ttl_s

    @property
    def late_ms(self) -> float:
        """The delay after the latest possible end of the lease. It is negative if the lease ended sooner."""
        return (self.freed_at - self.granted_at - self.ttl_s) * 1000


class LockResults(NamedTuple):
    """The throughput, latency and CPU figures of each round, and the timeline of each expired lease."""

    rounds: list[Figures]
    expiries: list[Expiry]


async def measure_locks(callers: int, rounds: int, seconds: float, *, with_zookeeper: bool) -> LockResults:
    """Measure how soon expired leases are freed, then the throughput of each system for `seconds` in each round.

    Raises TenfoldError or RuntimeError if a cluster does not start.
    """
    measurements: dict[str, Measurement] = {}
    async with AsyncExitStack() as stack:
        sharded = await stack.enter_async_context(BenchCluster(nodes=3, replicas=3))
        expiries = await measure_expiries(sharded.client.lock, LEASES)
        worst_delay_ms = max(expiry.late_ms for expiry in expiries)
        note(f"bench: {len(expiries)} leases expired, and were freed at most {worst_delay_ms:.0f} ms late")
        if with_zookeeper:
            measurements[ZOOKEEPER] = (await zookeeper.start_zookeeper(stack, callers, seconds)).measure
        unsharded = await stack.enter_async_context(BenchCluster(nodes=3, replicas=3, shards=1))
        for system, cluster in ((TENFOLD, sharded), (ONE_SHARD, unsharded)):
            operation = acquire_release_operation(cluster.client.lock)
            measurements[system] = partial(measure_window, operation, callers, cluster.usage(), seconds)
        results = [await measure_round(f"round {number}, pairs/s", measurements) for number in range(1, rounds + 1)]
    return LockResults(results, expiries)


async def measure_expiries(
    locks: Lock, count: int, ttl_range_ms: tuple[int, int] = EXPIRING_TTL_RANGE_MS
) -> list[Expiry]:
    """Take `count` leases with random TTLs, let them expire, and record when each lock is free again."""
    rng = random.Random(6)
    names = unique_lock_names()

    async def measure_expiry(ttl_ms: int) -> Expiry:
        """Acquire a lock, abandon its lease, and record when a second acquisition succeeds."""
        name = next(names)
        requested_at = time.perf_counter()
        expiring = await locks.acquire(name, ttl_ms=ttl_ms)
        granted_at = time.perf_counter()
        expiring.abandon()
        successor = await locks.acquire(name, ttl_ms=TTL_MS, wait_ms=WAIT_MS)
        freed_at = time.perf_counter()
        await successor.release()
        return Expiry(requested_at, granted_at, freed_at, ttl_ms / 1000)

    ttls_ms = [rng.randint(*ttl_range_ms) for _ in range(count)]
    return await map_concurrently(measure_expiry, ttls_ms, min(CONCURRENT_LEASES, count))


def build_targets(results: list[Figures], expiries: Sequence[Expiry], skip_reason: str) -> list[Target]:
    """Return two throughput targets and two expiry targets. A `skip_reason` skips only the first two."""
    sharded_name = "locks, uncontended acquire + release, against ZooKeeper's create + delete"
    unsharded_name = "the same with one log for all locks, as ZooKeeper has it"
    worst_delay_ms = max(expiry.late_ms for expiry in expiries)
    early_count = float(sum(expiry.is_early for expiry in expiries))
    return [
        ratio_at_least(
            sharded_name,
            ZOOKEEPER_RATIO_MIN,
            TENFOLD,
            ZOOKEEPER,
            results,
            skip_reason,
            label="Locks: free locks acquired and released a second ÷ znodes that ZooKeeper creates and deletes",
        ),
        ratio_at_least(
            unsharded_name,
            ONE_SHARD_RATIO_MIN,
            ONE_SHARD,
            ZOOKEEPER,
            results,
            skip_reason,
            label="Locks: the same with all locks in one shard, since ZooKeeper also has one log",
        ),
        Target(
            "expired leases, the last of them freed after their end",
            "ms",
            LATE_MS_MAX,
            at_least=False,
            figure=worst_delay_ms,
            label="Locks: longest time from the end of a lease until a waiter has the lock",
        ),
        Target(
            "expired leases freed before their end",
            "leases",
            EARLY_LEASES_BOUND,
            at_least=False,
            is_timed=False,
            figure=early_count,
            label="Locks: leases that ended too early",
        ),
    ]


def summarize_expiries(expiries: Sequence[Expiry]) -> Figures:
    """Return the number of leases, how many were freed early, and the quantiles of their delays."""
    summary: Figures = {"leases": len(expiries), "early": sum(expiry.is_early for expiry in expiries)}
    for name, delay_ms in quantiles([expiry.late_ms for expiry in expiries], digits=3).items():
        summary[f"{name}_ms"] = delay_ms
    return summary


def build_rows(results: list[Figures]) -> list[Document]:
    """Return one table row for each round and system."""
    rows: list[Document] = []
    for number, figures in enumerate(results, 1):
        for system in (TENFOLD, ONE_SHARD, ZOOKEEPER):
            if system in figures:
                prefix = f"{system}_"
                details = {
                    name.removeprefix(prefix): figure for name, figure in figures.items() if name.startswith(prefix)
                }
                rows.append({"round": number, "system": system, "pairs": figures[system], **details})
    return rows


@command(app, interrupted=INTERRUPTED, hidden=True)
async def lock(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    callers: Annotated[
        int,
        typer.Option("--callers", min=1, max=1000, help="Run this many concurrent callers, each with its own lock."),
    ] = 64,
    seconds: Annotated[
        float, typer.Option("--seconds", min=0.1, max=600, help="Measure for this many seconds in each round.")
    ] = 10.0,
    rounds: Annotated[
        int, typer.Option("--rounds", min=1, max=100, help="Run this many rounds, alternating between the systems.")
    ] = 3,
) -> None:
    """Measure lock throughput against ZooKeeper, and how quickly expired leases are released.

    This takes two to four minutes.
    """
    load_average = round(os.getloadavg()[0], 2)  # Shows how busy the machine was in the minute before the run.
    other_programs = check_host()
    skip_reason = zookeeper.describe_missing()
    results, expiries = await measure_locks(callers, rounds, seconds, with_zookeeper=not skip_reason)
    targets = build_targets(results, expiries, skip_reason)
    expiry_summary = summarize_expiries(expiries)
    document = {
        "load_average_before": load_average,
        "callers": callers,
        "seconds": seconds,
        "expiry": expiry_summary,
    }
    expiry_text = ", ".join(f"{name} {value}" for name, value in expiry_summary.items())
    table = render_rows(COLUMNS, build_rows(results))
    Report("lock", document, [table, f"expiry: {expiry_text}"], targets=targets).publish(output, out, other_programs)
