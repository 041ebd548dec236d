"""The results of a run as JSON, as sentences, and as the rows of tables."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass

from tenfold.bench.replication.findings import format_ms
from tenfold.bench.replication.plan import format_replicas
from tenfold.bench.saturation.curve import Curve, Step
from tenfold.bench.saturation.limits import Limit, find_limit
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


def has_collapsed(curve: Curve) -> bool:
    return curve.overload_share is not None and curve.overload_share < OVERLOAD_SHARE_MIN


@dataclass(frozen=True, slots=True)
class Results:
    """`workload` is the load in words. `is_built_in` is False for a workload file."""

    workload: str
    is_built_in: bool
    curves: Sequence[Curve]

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
        return "\n\n".join([f"Workload: {self.workload}.", *blocks])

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
