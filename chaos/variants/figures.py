"""The figures by which experiments are compared. All come from the history, so a kept run of any release has them.

A latency is weighted by time. A client that waits sends nothing, so an ordinary percentile would improve while clients
are stuck (coordinated omission). Here a request counts for as long as it waited, and at least for the usual interval
between two requests of a client.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from statistics import median
from typing import NamedTuple

from tenfold.chaos.base.comparison import Preference, Scale
from tenfold.chaos.base.report.markup import format_duration
from tenfold.chaos.nemesis.faults.zones import ALL_ZONES
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.outages import completed_requests, waits_on_purpose, was_answered
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.checkers.stability import CAMPAIGN, LED
from tenfold.chaos.selftest.history import History, Operation
from tenfold.chaos.selftest.recovery.write_cost import WRITE_COST, WRITE_FROM_ZONE
from tenfold.chaos.selftest.report.lock_waits import waits_of
from tenfold.chaos.selftest.report.node_faults import count_all_faults, of_nodes
from tenfold.chaos.selftest.report.operation_series import has_failed, is_unknown
from tenfold.cluster.grouping import group_by_key

REQUESTS_MIN = 20
"""Fewer requests give no latency."""


class Figure(NamedTuple):
    """A figure of a run. `name` is its field in `--json`."""

    name: str
    label: str
    scale: Scale
    grows_with_faults: bool = False
    is_latency: bool = False
    """Whether an overloaded host distorts it."""

    def format(self, value: float) -> str:
        if not self.name.endswith("_ms"):
            return f"{value:,.1f}".removesuffix(".0")
        return f"{value:.1f} ms" if value < 10 else format_duration(value / 1000)


TWO_TICKS = Scale(Preference.LOWER, resolution=100)
"""Elections and leases are counted in ticks of 50 ms."""
REQUESTS = Scale(Preference.LOWER, resolution=5)
"""A kill catches a few requests in flight, or none, by chance."""
MEDIAN = Scale(Preference.LOWER, resolution=0.25)
TAIL = Scale(Preference.LOWER, resolution=10)
"""The scheduler of the host delays single requests by this much."""
COST = Scale(Preference.LOWER, resolution=0.2)
OUTAGE = Figure("max_unavailable_ms", "longest outage", TWO_TICKS)
LOCK_WAIT = Figure("lock_wait_ms", "longest wait for a lock", TWO_TICKS)
ZONE_WAIT = Figure("zone_loss_wait_ms", "longest wait of the other zones when one is lost", TWO_TICKS)
WAITS = (OUTAGE, LOCK_WAIT, ZONE_WAIT)
"""An overloaded host distorts these if it has caused the longest outage."""
FAULTS = Figure("faults", "faults of nodes", Scale(Preference.NEITHER))
FIGURES = (
    FAULTS,
    # A lost write is never noise, however much their number varies.
    Figure("acknowledged_lost", "lost writes", Scale(Preference.LOWER, typical_ratio=1)),
    OUTAGE,
    Figure("write_ms", "latency of a write", MEDIAN, is_latency=True),
    Figure("messages_per_write", "messages per write", COST),
    Figure("syncs_per_write", "syncs per write", COST),
    Figure("bytes_per_write", "bytes between nodes per write", COST),
    Figure("failed", "failed requests", REQUESTS, grows_with_faults=True),
    Figure("unknown", "unknown outcomes", REQUESTS, grows_with_faults=True),
    Figure("p50_before_ms", "median latency before the faults", MEDIAN, is_latency=True),
    Figure("p99_before_ms", "p99 latency before the faults", TAIL, is_latency=True),
    Figure("p50_during_ms", "median latency during the faults", MEDIAN, is_latency=True),
    Figure("p99_during_ms", "p99 latency during the faults", TAIL, is_latency=True),
    # A split vote adds an election.
    Figure("elections", "elections", Scale(Preference.LOWER, resolution=1), grows_with_faults=True),
    LOCK_WAIT,
    ZONE_WAIT,
)


def list_figures(names: Iterable[str]) -> list[Figure]:
    """Return `FIGURES`, and then a figure for each zone whose writes are among the measured `names`."""
    matches = (re.fullmatch(WRITE_FROM_ZONE.format("(.+)"), name) for name in sorted(set(names)))
    return [
        *FIGURES,
        *(Figure(match[0], f"a write from zone {match[1]}", MEDIAN, is_latency=True) for match in matches if match),
    ]


def measure(history: History, check: CheckResult) -> dict[str, float]:
    """Return the figures by name. One that the run has not measured is left out."""
    result = check.result
    lock_waits_ms = [wait.wait_ms for wait in waits_of(check) if wait.wait_ms is not None]
    zone_waits_ms = [
        loss.longest_wait_ms for name, zone in check.zones.items() for loss in zone.losses if loss.lost_zone != name
    ]
    figures = {
        FAULTS.name: count_all_faults(main_faults(history, check)),
        "acknowledged_lost": result.acknowledged_lost if result.acknowledged > result.acknowledged_unverified else None,
        "max_unavailable_ms": None if history.program else result.max_unavailable_ms,
        "failed": sum(map(has_failed, history.operations)),
        "unknown": sum(map(is_unknown, history.operations)),
        **{WRITE_FROM_ZONE.format(name): zone.write_ms for name, zone in check.zones.items()},
        # A comparison has also timed the zones' writes before its load, which a busy host distorts much less.
        **next((event.result for event in history.cluster_events if event.f == WRITE_COST), {}),
        **_measure_latencies(history, check),
        "elections": _count_elections(history),
        "lock_wait_ms": max(lock_waits_ms, default=None),
        "zone_loss_wait_ms": max(zone_waits_ms, default=None),
    }
    return {name: value for name, value in figures.items() if value is not None}


def main_faults(history: History, check: CheckResult) -> Sequence[FaultPeriod]:
    """Leave out the faults of clients, unless there are no others, or the clients are what a workload file tests.

    The rebalance with which the fault `zone` begins is only its preparation.
    """
    faults = [fault for fault in check.faults if fault.target != ALL_ZONES]
    return faults if history.program else of_nodes(faults) or faults


def _count_elections(history: History) -> int | None:
    """Count the terms in which a shard got a new leader. Returns None for a history that has no record of leaders."""
    first_terms: dict[int | None, int] = {}
    won_terms = defaultdict(set)
    for event in history.cluster_events:
        if event.f == LED:
            first_terms[event.shard] = min(event.term, first_terms.get(event.shard, event.term))
        if event.f == LED or (event.f, event.type) == (CAMPAIGN, "ok"):
            won_terms[event.shard].add(event.term)
    return (
        sum(term > first for shard, first in first_terms.items() for term in won_terms[shard]) if first_terms else None
    )


def _measure_latencies(history: History, check: CheckResult) -> dict[str, float]:
    requests = [request for request in completed_requests(history) if not (waits_on_purpose(request) or request.final)]
    interval_ns = _usual_interval_ns(requests)
    # A prompt failure is no fast answer.
    requests = [request for request in requests if was_answered(request) or _waited_ns(request) > interval_ns]
    if not requests:
        return {}
    load_start_ns = min(request.invoked_ns for request in requests)
    # Some faults hit the idle cluster, before any request.
    faults = [fault for fault in main_faults(history, check) if fault.end_ns > load_start_ns]
    first_fault_ns = min((fault.start_ns for fault in faults), default=history.end_ns)
    periods = {
        "before": [request for request in requests if request.done_ns <= first_fault_ns],
        "during": [
            request
            for request in requests
            if any(fault.start_ns < request.done_ns and request.invoked_ns < fault.end_ns for fault in faults)
        ],
    }
    return {
        f"p{percent}_{period}_ms": round(_weighted_percentile_ns(members, percent / 100, interval_ns) / 1e6, 3)
        for period, members in periods.items()
        if len(members) >= REQUESTS_MIN
        for percent in (50, 99)
    }


def _waited_ns(request: Operation) -> int:
    return request.done_ns - request.invoked_ns


def _usual_interval_ns(requests: Sequence[Operation]) -> float:
    """Return the median time between the starts of two requests of one client."""
    starts_ns = group_by_key(((request.workload, request.process), request.invoked_ns) for request in requests)
    intervals_ns = [later - earlier for times in starts_ns.values() for earlier, later in pairwise(sorted(times))]
    return median(intervals_ns) if intervals_ns else 0.0


def _weighted_percentile_ns(requests: Sequence[Operation], share: float, interval_ns: float) -> int:
    latencies_ns = sorted(map(_waited_ns, requests))
    totals_ns = list(accumulate(max(latency_ns, interval_ns) for latency_ns in latencies_ns))
    return next(
        latency for latency, total in zip(latencies_ns, totals_ns, strict=True) if total >= share * totals_ns[-1]
    )
