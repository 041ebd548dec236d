"""The figures of a run, each with its spread over the rounds, and their comparison with the theoretical minimum."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import NamedTuple

from tenfold.bench.harness.load import Phase
from tenfold.bench.harness.ratios import Figure, Ratio, differ_in_pairs, paired_ratio
from tenfold.bench.studies.replication.cases import Case, Setup, Work
from tenfold.bench.studies.replication.counts import Counts
from tenfold.bench.studies.replication.follower_faults import FaultResult
from tenfold.bench.studies.replication.modes import ModeResult
from tenfold.bench.studies.replication.plan import Metric, Plan
from tenfold.bench.studies.replication.recovery import NarrowRebuild, Recovery

TOLERANCE_SHARE = 0.2
TOLERANCE_MS = 3.0
"""A latency is as expected if it is within TOLERANCE_SHARE or TOLERANCE_MS of the expected one."""
TOO_NOISY = "too noisy to tell"
FIXED_SETTINGS = {"rate_per_s": None, "zipfian": False, "transport": "grpc"}
"""Kept runs have these settings, and `bench diff` matches points by all of them."""


class Check(NamedTuple):
    """The latency of a case with injected delay, beside the minimum plus the latency without delay.

    The minimum counts only the injected delay, because the latency without delay includes the real fsyncs.
    """

    case: Case
    minimum_ms: float
    undelayed_ms: float
    measured_ms: float
    is_within_noise: bool
    """Whether the measured figure does not clearly differ from the expected one."""

    @property
    def expected_ms(self) -> float:
        return self.minimum_ms + self.undelayed_ms

    @property
    def is_within(self) -> bool:
        """Whether the measured latency is within the tolerance of the expected one."""
        return is_within_tolerance(self.measured_ms, self.expected_ms)

    @property
    def verdict(self) -> str:
        """The result: "within" the tolerance, `TOO_NOISY` if noise explains it, or else "slower" or "faster"."""
        if self.is_within:
            return "within"
        if self.is_within_noise:
            return TOO_NOISY
        return "slower" if self.measured_ms > self.expected_ms else "faster"

    def to_document(self) -> dict[str, object]:
        """Return the case, its rounded latencies and the verdict for the JSON report."""
        return {
            "work": self.case.work_name,
            "rtt_ms": self.case.setup.rtt_ms,
            "fsync_ms": self.case.setup.fsync_ms,
            "minimum_ms": round(self.minimum_ms, 3),
            "undelayed_ms": round(self.undelayed_ms, 3),
            "measured_ms": round(self.measured_ms, 3),
            "within": self.is_within,
            "verdict": self.verdict,
        }


def is_within_tolerance(measured_ms: float, expected_ms: float) -> bool:
    return abs(measured_ms - expected_ms) <= max(TOLERANCE_MS, TOLERANCE_SHARE * expected_ms)


def _values(phases: Sequence[Phase], metric: Metric) -> list[float]:
    if metric is Metric.THROUGHPUT:
        return [phase.per_second for phase in phases]
    return [phase.latency_ms(0.5 if metric is Metric.P50 else 0.99) for phase in phases]


@dataclass(frozen=True, slots=True)
class Results:
    """The rounds of each case of `plan`. `disk_fsync_ms` is the time of an fsync on this host."""

    plan: Plan
    rounds: Mapping[Case, Sequence[Phase]]
    disk_fsync_ms: float
    counts: Mapping[Case, Counts] = field(default_factory=dict)
    modes: Sequence[ModeResult] = ()
    follower_faults: Sequence[FaultResult] = ()
    recovery: Sequence[Recovery] = ()
    bandwidth: Sequence[NarrowRebuild] = ()

    def figure(self, case: Case, metric: Metric = Metric.P50) -> Figure:
        """Return a latency in milliseconds, or a throughput in operations per second."""
        return Figure.of(_values(self.rounds[case], metric))

    def ratio(self, case: Case, baseline: Case, metric: Metric = Metric.P50) -> Ratio:
        """Compare two cases round by round."""
        return paired_ratio(_values(self.rounds[case], metric), _values(self.rounds[baseline], metric))

    def differ(self, case: Case, baseline: Case, metric: Metric = Metric.P50) -> bool:
        """Return whether two cases differ beyond the noise. Light and heavy cases do not share their rounds."""
        if case.is_heavy != baseline.is_heavy:
            return self.figure(case, metric).differs_from(self.figure(baseline, metric))
        return differ_in_pairs(_values(self.rounds[case], metric), _values(self.rounds[baseline], metric))

    def check(self, case: Case) -> Check:
        """Check whether the injected delay of a case raises its latency by as much as theory predicts.

        The expected latency is that of the same case without delay, plus the minimum that the delay must add.
        """
        minimum_ms = case.minimum_ms(disk_fsync_ms=0.0)  # The real fsyncs are already part of `undelayed`.
        undelayed = self.figure(case.without_faults)
        measured = self.figure(case)
        expected_ms = [latency_ms + minimum_ms for latency_ms in _values(self.rounds[case.without_faults], Metric.P50)]
        is_within_noise = not differ_in_pairs(_values(self.rounds[case], Metric.P50), expected_ms)
        return Check(case, minimum_ms, undelayed.median, measured.median, is_within_noise)

    def checks(self) -> list[Check]:
        """Return the check of each kind of write at each injected delay."""
        # Both lists of delays start with 0, which is the baseline and has no check.
        setups = []
        if self.plan.includes("rtt"):
            setups += [Setup(rtt_ms=rtt_ms) for rtt_ms in self.plan.rtts_ms[1:]]
        if self.plan.includes("fsync"):
            setups += [Setup(fsync_ms=fsync_ms) for fsync_ms in self.plan.fsyncs_ms[1:]]
        return [self.check(Case(work, setup)) for work in self.plan.writes for setup in setups]

    def count_failures(self) -> int:
        """Return the number of failed requests in all rounds of all cases."""
        phases = [phase for case_rounds in self.rounds.values() for phase in case_rounds]
        return sum(phase.failures.total() for phase in phases) + sum(size.failures for size in self.recovery)

    def to_row(self, case: Case) -> dict[str, object]:
        """Return the JSON of one case: its settings, the totals of its rounds, and their spread.

        `factor` is the number of replicas. `value_bytes` is None for blobs, which have a fixed size.
        """
        settings = asdict(case.setup)
        is_blob = case.work in (Work.BLOB_COPIES, Work.BLOB_CODED)
        return {
            "factor": settings.pop("replicas"),
            "work": case.work_name,
            "callers": case.callers,
            "value_bytes": None if is_blob else case.value_bytes,
            **FIXED_SETTINGS,
            **settings,
            **Phase.total(self.rounds[case]).to_document(),
            "rounds_p50_ms": self.figure(case).to_document(),
            "rounds_p99_ms": self.figure(case, Metric.P99).to_document(),
            "rounds_operations_per_s": self.figure(case, Metric.THROUGHPUT).to_document(),
        }
