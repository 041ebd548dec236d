"""The results of a run as JSON, as sentences, and as the rows of tables."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter

from tenfold.bench.studies.load.curve import Curve, Step
from tenfold.bench.studies.load.limits import Limit, find_limit
from tenfold.bench.studies.load.zones import REQUESTS, TOLERANCE_MS, TOLERANCE_SHARE, Placement, ZoneLatency
from tenfold.bench.studies.replication.findings import format_ms
from tenfold.bench.studies.replication.plan import format_replicas
from tenfold.client.cli.output import render_table

OVERLOAD_SHARE_MIN = 0.8
"""At twice its peak, a cluster should still serve this share of it."""
SUMMARY_WIDTH = 100
STEP_COLUMNS = ("offered/s", "served/s", "p50", "p99", "failed", "generator", "node", "host", "fsync")
STEP_LEGEND = (
    "The last four columns are the share of the time in which the busiest generator and node ran, the host's cores "
    "were busy, and a node synced its log."
)


def format_rate(per_s: float) -> str:
    return f"{per_s:,.0f}" if per_s >= 100 else f"{per_s:.3g}"


def format_step(step: Step) -> list[str]:
    """Return the cells of a step, in the order of STEP_COLUMNS."""
    shares = step.utilization.to_document()
    return [
        format_rate(step.offered_per_s),
        format_rate(step.served_per_s),
        *(format_ms(latency_ms) if step.has_latencies else "-" for latency_ms in (step.p50_ms, step.p99_ms)),
        f"{sum(step.failures.values()):,}",
        *(f"{shares[name]:.0%}" for name in ("generator_cpu", "node_cpu", "host_cpu", "disk")),
    ]


def format_zone_latency(latency: ZoneLatency) -> str:
    """Return the median with its minimum, such as "12.4 ms (10)", and an asterisk if it is beyond the tolerance."""
    mark = "" if latency.is_within else " *"
    return f"{format_ms(latency.measured.median)} ({latency.minimum_ms:g}){mark}"


def group_by_zone(placement: Placement) -> dict[str, list[ZoneLatency]]:
    """Return the latencies of each client zone, in the order of REQUESTS."""
    return {zone: list(latencies) for zone, latencies in groupby(placement.latencies, attrgetter("zone"))}


def has_collapsed(curve: Curve) -> bool:
    return curve.overload_share is not None and curve.overload_share < OVERLOAD_SHARE_MIN


@dataclass(frozen=True, slots=True)
class Results:
    """`workload` is the load in words. `is_built_in` is False for a workload file."""

    workload: str
    is_built_in: bool
    curves: Sequence[Curve]
    placements: Sequence[Placement] = ()

    def limit(self, curve: Curve) -> Limit:
        return find_limit(curve, is_built_in=self.is_built_in)

    def describe(self, curve: Curve) -> str:
        """Return where a curve saturates, why, and what happens beyond that."""
        if not curve.peak_per_s:
            return f"No request was served. {self.limit(curve).explanation}"
        lightest = curve.steps[0]
        sentences = [
            f"{'Saturates at' if curve.saturated else 'Serves at least'} {format_rate(curve.peak_per_s)} requests a "
            f"second. At {format_rate(lightest.offered_per_s)} a second, the median is {format_ms(lightest.p50_ms)}.",
            self.limit(curve).explanation,
        ]
        if overloaded := curve.overloaded:
            sentences.append(
                f"Offered {format_rate(overloaded.offered_per_s)} a second, it serves "
                f"{'only ' if has_collapsed(curve) else ''}{curve.overload_share:.0%} of its peak."
            )
        return " ".join(sentences)

    def render_summary(self) -> str:
        answer = textwrap.TextWrapper(SUMMARY_WIDTH, initial_indent="  ", subsequent_indent="  ")
        blocks = [f"{format_replicas(curve.replicas)}\n{answer.fill(self.describe(curve))}" for curve in self.curves]
        if self.placements:
            blocks += [self._render_zones(), textwrap.fill(self.describe_zones(), SUMMARY_WIDTH)]
        return "\n\n".join([f"Workload: {self.workload}.", *blocks])

    def name_placement(self, placement: Placement) -> str:
        has_one_cluster = len(self.curves) == 1
        return (
            placement.describe()
            if has_one_cluster
            else f"{format_replicas(placement.replicas)}, {placement.describe()}"
        )

    def describe_zones(self) -> str:
        latencies = [latency for placement in self.placements for latency in placement.latencies]
        return (
            "The theoretical minimum, in parentheses, counts only the round trips, and no CPU time or fsync. "
            f"{sum(latency.is_within for latency in latencies)} of {len(latencies)} median latencies are within "
            f"{TOLERANCE_SHARE:.0%} or {TOLERANCE_MS:g} ms of it. Any others have an asterisk."
        )

    def _render_zones(self) -> str:
        rows = []
        for placement in self.placements:
            by_zone = group_by_zone(placement)
            cells = [[zone, *map(format_zone_latency, latencies)] for zone, latencies in by_zone.items()]
            first, *others = cells or [["-"] * (1 + len(REQUESTS))]
            rows += [[self.name_placement(placement), *first], *([" ", *row] for row in others)]
        return render_table(("cluster", "client in", *REQUESTS), rows)

    def render_steps(self) -> str:
        rows = [[str(curve.replicas), *format_step(step)] for curve in self.curves for step in curve.steps]
        return f"{render_table(('replicas', *STEP_COLUMNS), rows)}\n\n{textwrap.fill(STEP_LEGEND, SUMMARY_WIDTH)}"

    def to_document(self) -> dict[str, object]:
        return {
            "workload": self.workload,
            "points": [
                {"replicas": curve.replicas, **step.to_document()} for curve in self.curves for step in curve.steps
            ],
            "curves": [self._curve_document(curve) for curve in self.curves],
            "zones": [document for placement in self.placements for document in placement.to_documents()],
        }

    def _curve_document(self, curve: Curve) -> dict[str, object]:
        peak = curve.best.slices["served_per_s"]
        return {
            "replicas": curve.replicas,
            "peak_per_s": round(curve.peak_per_s, 2),
            "limit": self.limit(curve).resource.value,
            "overload_share": curve.overload_share and round(curve.overload_share, 3),
            "summary": self.describe(curve),
            "ranges": {"peak_per_s": [round(peak.low, 2), round(peak.high, 2)]},
        }
