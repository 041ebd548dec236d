"""The figures of a curve's steps, and the choice of the next rate.

The rate doubles until the cluster is saturated. One step then offers twice the peak, and the rates around the peak are
filled in. If one of them raises the peak, the search goes on, so a single stall of the host does not end a curve.

Except for twice the peak, rates come from one fixed series, so that different clusters and runs can be compared.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from tenfold.bench.harness.load import Sample
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.studies.load.utilization import Utilization
from tenfold.chaos.base.statistics import percentile

RATES_PER_S = tuple(
    float(f"{digits}e{exponent}")
    for exponent in range(-1, 7)
    for digits in ("1", "1.25", "1.6", "2", "2.5", "3.2", "4", "5", "6.4", "8")
)
"""Like the Renard series R10: every third rate is twice as high."""
OVERLOAD_FACTOR = 1.95
OVERLOAD_FACTOR_MAX = 2.2
"""A rate between these two multiples of the peak counts as twice the peak."""
SATURATED_FACTOR = 1.1
"""A rate that is this many times the peak is certainly more than the cluster serves."""
KNEE_SHARE = 0.6
"""Every rate from this share of the peak up to the first saturated one is measured."""
STEPS_MAX = 30
SLICES = 3
"""A window is cut into this many parts. Their range is the noise that `bench diff` goes by."""


@dataclass(frozen=True, slots=True)
class Step:
    """The figures of one window.

    The latencies are those of the successful requests that were due in the window, whenever they ended. `served_per_s`
    counts the requests that succeeded in the window, whenever they were due.
    """

    offered_per_s: float
    served_per_s: float
    p50_ms: float
    p99_ms: float
    utilization: Utilization
    requests: int = 0
    failures: Mapping[str, int] = field(default_factory=dict)
    late_p99_ms: float = 0.0
    """How long after their time the generators sent the requests. It is part of the latency."""
    backlog: int = 0
    """The requests that were due but had not ended when the window did."""
    lock_waiters: Mapping[str, int] = field(default_factory=dict)
    """The requests that waited for each lock at that moment."""
    slices: Mapping[str, Figure] = field(default_factory=dict)

    @property
    def has_latencies(self) -> bool:
        """Whether any request that was due in the window has succeeded. Otherwise the latencies are 0."""
        return self.p50_ms > 0

    def to_document(self) -> dict[str, object]:
        return {
            "offered_per_s": self.offered_per_s,
            "served_per_s": round(self.served_per_s, 2),
            "p50_ms": round(self.p50_ms, 3),
            "p99_ms": round(self.p99_ms, 3),
            "late_p99_ms": round(self.late_p99_ms, 3),
            "requests": self.requests,
            "failures": dict(self.failures),
            "utilization": self.utilization.to_document(),
            "ranges": {name: [round(part.low, 3), round(part.high, 3)] for name, part in self.slices.items()},
        }


def _measure_span(samples: Sequence[Sample], rate_per_s: float, start: float, end: float) -> dict[str, float]:
    successes = [sample for sample in samples if not sample.failure]
    latencies_ms = [1000 * sample.latency_s for sample in successes if start <= sample.due < end]
    served_per_s = sum(start <= sample.ended < end for sample in successes) / (end - start)
    return {
        # More than the offered rate would be a backlog of the warm-up, which must not raise the peak.
        "served_per_s": min(rate_per_s, served_per_s),
        "p50_ms": percentile(latencies_ms, 0.5),
        "p99_ms": percentile(latencies_ms, 0.99),
    }


def summarize_step(
    rate_per_s: float,
    samples: Sequence[Sample],
    window: tuple[float, float],
    utilization: Utilization,
    lock_waiters: Mapping[str, int],
) -> Step:
    """Return the figures of a window. `samples` include those of the warm-up."""
    start, end = window
    whole = _measure_span(samples, rate_per_s, start, end)
    bounds = [start + (end - start) * number / SLICES for number in range(SLICES + 1)]
    parts = [_measure_span(samples, rate_per_s, *span) for span in pairwise(bounds)]
    due = [sample for sample in samples if sample.due >= start]
    return Step(
        offered_per_s=rate_per_s,
        served_per_s=whole["served_per_s"],
        p50_ms=whole["p50_ms"],
        p99_ms=whole["p99_ms"],
        utilization=utilization,
        requests=len(due),
        failures=Counter(sample.failure for sample in due if sample.failure),
        late_p99_ms=1000 * percentile((sample.sent - sample.due for sample in due), 0.99),
        backlog=sum(sample.ended >= end for sample in samples),
        lock_waiters=lock_waiters,
        slices={name: Figure.of([value, *(part[name] for part in parts)]) for name, value in whole.items()},
    )


def rate_at_least(rate_per_s: float) -> float:
    """Return the lowest rate of the series that is at least `rate_per_s`, or else its highest."""
    return next((rate for rate in RATES_PER_S if rate >= rate_per_s), RATES_PER_S[-1])


@dataclass(slots=True)
class Curve:
    """The steps on one cluster, in the order of their rates. Most properties need at least one."""

    replicas: int
    steps: list[Step] = field(default_factory=list)

    def add(self, step: Step) -> None:
        self.steps = sorted([*self.steps, step], key=lambda other: other.offered_per_s)

    @property
    def best(self) -> Step:
        return max(self.steps, key=lambda step: step.served_per_s)

    @property
    def peak_per_s(self) -> float:
        return self.best.served_per_s

    def _first_step_from(self, factor: float) -> Step | None:
        return next((step for step in self.steps if step.offered_per_s >= factor * self.peak_per_s), None)

    @property
    def saturated(self) -> Step | None:
        """The lowest step that offered clearly more than the peak. The limit is read from it."""
        return self._first_step_from(SATURATED_FACTOR)

    @property
    def overloaded(self) -> Step | None:
        """The lowest step that offered twice the peak."""
        return self._first_step_from(OVERLOAD_FACTOR)

    @property
    def overload_share(self) -> float | None:
        """The share of the peak that was served at twice that rate."""
        return self.overloaded.served_per_s / self.peak_per_s if self.overloaded and self.peak_per_s else None

    def next_rate(self) -> float | None:
        """Return the rate of the next step, or None if the curve is complete or nothing is served."""
        peak = self.peak_per_s
        if not peak or len(self.steps) >= STEPS_MAX:
            return None
        if self.saturated is None:
            return rate_at_least(OVERLOAD_FACTOR * peak)
        if self.overloaded is None or self.overloaded.offered_per_s > OVERLOAD_FACTOR_MAX * peak:
            return float(f"{(OVERLOAD_FACTOR + OVERLOAD_FACTOR_MAX) / 2 * peak:.3g}")
        saturated_rate = rate_at_least(SATURATED_FACTOR * peak)
        knee = [rate for rate in RATES_PER_S if KNEE_SHARE * peak <= rate <= saturated_rate]
        measured = {step.offered_per_s for step in self.steps}
        # From the top, because a higher peak makes the lower rates unnecessary.
        return next((rate for rate in reversed(knee) if rate not in measured), None)
