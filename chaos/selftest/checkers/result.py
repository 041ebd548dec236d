"""The result that every checker returns: figures for `--json`, and findings for the summary and the report.

A checker reads the history of a chaos run, which records every client operation and fault, and decides whether the
guarantees of one workload held. The summary is the text that the command prints, and the report is the longer document
that it writes to disk.

An operation's `type` is `ok` if it took effect, `fail` if it certainly did not, and `info` if its outcome is unknown.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.outage import Outage
from tenfold.chaos.base.report.markup import Content
from tenfold.chaos.base.report.page import Page
from tenfold.chaos.base.situations import Situation
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.confidence import low_confidence_reasons
from tenfold.chaos.selftest.checkers.disturbances import Disturbances
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.injected_faults import injected_faults
from tenfold.chaos.selftest.checkers.timeline import TimedFault
from tenfold.chaos.selftest.checkers.zones import ZoneFigures
from tenfold.chaos.selftest.history import MISMATCH, History, Operation
from tenfold.cluster.errors import Code

SERVICE_ERRORS = frozenset(
    code.name for code in Code if code >= Code.NOT_LEADER or Code.OK < code <= Code.PERMISSION_DENIED
)
"""The errors that are no answer to a workload's request: the service was unavailable, or refused a valid request."""

Progress = Callable[[str], None]
"""Reports one line of progress to the user."""


class Witness(NamedTuple):
    """A violation in one line, and the few operations that show it. The last of them contradicts the others."""

    text: str
    operations: Sequence[Operation] = ()
    headline: str = ""
    """What went wrong in plain words, if `text` is too technical to open a report."""
    story: Sequence[str] = ()
    """How it came about, as one sentence for each step."""
    senders: Mapping[int, str] = MappingProxyType({})
    """The names that the story uses, by process number."""
    guarantee: str = ""
    """The guarantee that was broken. A checker gives its short name, which `verdict.py` completes."""
    since_ns: int | None = None
    """When the data was last known to be right, or was written. By default, when the first operation began."""
    seen_ns: int | None = None
    """When the violation was observed. By default, when the last operation ended."""
    service: str = ""
    """For a guarantee of the cluster: the core service in whose code or state it was broken, if that is known."""
    program: str = ""
    """All calls that led to it, as Python. The story is then an excerpt of this program."""
    workers: frozenset[str] = frozenset()
    """The worker processes, such as `holder-3`, whose faults belong in its explanation."""
    invariant: str = ""
    """The rule that was broken, if a guarantee consists of several."""
    subject: str = ""
    """The object that it concerns, such as a lock, if a report needs to know that."""
    shards: frozenset[int] = frozenset()
    """The shards that it concerns. By default, those of the operations, or any if one of them has none."""
    node: str = ""
    """The node whose replica is wrong, if that is known."""
    needs_no_fault: bool = False
    """Whether a node without any fault has shown it too."""
    is_scripted: bool = False
    """Whether a scenario or a sequence found it. These know the right reply, whereas a checker sees a contradiction."""
    has_fresh_data: bool = False
    """Whether all its data was created after `since_ns`, so that no earlier fault can have hit it."""

    def with_prefix(self, prefix: str) -> Witness:
        return self._replace(text=f"{prefix}: {self.text}")


def breaking(guarantee: Guarantee, *groups: Iterable[Witness]) -> list[Witness]:
    """Return the witnesses of all `groups`, marked as violations of `guarantee`."""
    return [witness._replace(guarantee=guarantee.name) for group in groups for witness in group]


class Result(msgspec.Struct):
    """The figures that `--json` prints."""

    verdict: Verdict
    operations: int
    """The number of invocations."""
    acknowledged: int
    """The writes that completed with `ok`."""
    unknown: int
    """The operations whose outcome is unknown."""
    failed: int
    """The operations that certainly had no effect, except those whose condition or expected version did not match."""
    acknowledged_lost: int
    """The acknowledged writes that were missing at the end of the run."""
    acknowledged_unverified: int
    """The acknowledged writes that could not be read back, and so are neither verified nor known to be lost."""
    linearizable: bool | None
    """None if it is undecided or the workload does not check it."""
    keys_checked: int
    faults: int
    """The number of faults that were injected into nodes."""
    max_unavailable_ms: float
    """The longest outage of a shard, with or without a fault."""
    unavailable_p99_ms: float
    """The 99th percentile of the same outages."""
    seed: int
    history: str
    """The path of the history file."""
    weak: bool
    """Whether the result has low confidence: no faults, too few operations, or too many unknown outcomes."""


class EarlierTotals(msgspec.Struct, frozen=True):
    """What a long watch has dropped from its history. The totals of a report include it."""

    since_ns: int = 0
    """The history is complete from this time on."""
    node_faults: dict[str, int] = {}
    holder_faults: dict[str, int] = {}
    """Both count by noun."""
    outages: int = 0
    """The shortest ones, which `CheckResult.outages` lacks."""


@dataclass(frozen=True)
class CheckResult:
    """Everything that a checker found. Each finding is one line of text."""

    result: Result
    promise: str
    """The guarantee that held if the verdict is ok."""
    figures: Sequence[tuple[str, object]]
    """The labels and values for the summary and the report."""
    violations: Sequence[str] = ()
    undecided: Sequence[str] = ()
    """The questions that the history cannot answer."""
    low_confidence_reasons: Sequence[str] = ()
    low_confidence_label: str = "low confidence"
    sections: Callable[[Page], Content] = lambda page: ()
    """Returns the checker's own sections of the report."""
    write_plots: Callable[[Path, Progress], None] = lambda directory, progress: None
    faults_not_run: Sequence[str] = ()
    """Kinds of faults that were requested and never injected."""
    witnesses: Callable[[], Iterable[Witness]] = lambda: ()
    """Returns the violations with their operations. Only a report calls it, because it may be slow."""
    guarantees: Sequence[Assessment] = ()
    """The result of each guarantee of the workload."""
    zero_s: float = 0.0
    """The time of the run from which the findings count. Reports must use `counting_from` with it."""
    timeline: Sequence[TimedFault] = ()
    zones: Mapping[str, ZoneFigures] = field(default_factory=dict)
    ended_early: bool = False
    """Whether the run was interrupted, or its cluster did not recover."""
    lost_writes: Sequence[Operation] = ()
    """The operations behind `acknowledged_lost`, if the checker can tell them."""
    explanation: str = ""
    """Sentences on why a loss was to be expected with the run's settings."""
    situations: Mapping[Situation, int] = field(default_factory=dict)
    """How often the nodes' recovery code ran."""
    workloads: Mapping[str, Result] = field(default_factory=dict)
    """The result of each workload by itself, without the findings about the cluster."""
    blamed_services: Mapping[str, str] = field(default_factory=dict)
    """The core services in which a guarantee of the cluster was broken, each with the name of that guarantee."""
    faults: Sequence[FaultPeriod] = ()
    settings: str = ""
    """The cluster's settings in one line."""
    is_of_program: bool = False
    """Whether the clients ran a user's workload file."""
    overloaded_share: float = 0.0
    """The share of the run in which the host starved a node or the clients."""
    earlier: EarlierTotals = field(default_factory=EarlierTotals)
    outages: Sequence[Outage] = ()
    """In the order of their starts."""
    disturbances: Disturbances | None = None
    """Says which of the faults and which changes of leader concern a violation."""
    groups: Mapping[str, CheckResult] = field(default_factory=dict)
    """In a run in groups, the result of each by its folder."""

    @property
    def shown_low_confidence_reasons(self) -> Sequence[str]:
        """A violation is certain, however little the run has tried."""
        return () if self.violations else self.low_confidence_reasons

    def with_findings(self, witnesses: Sequence[Witness], undecided: Sequence[str], *, lost: int) -> CheckResult:
        """Return the result with further violations, open questions and lost writes."""
        violations = [*self.violations, *(witness.text for witness in witnesses)]
        undecided = [*self.undecided, *undecided]
        result = msgspec.structs.replace(
            self.result,
            verdict=verdict_for(violations, undecided),
            acknowledged_lost=self.result.acknowledged_lost + lost,
        )
        return replace(
            self,
            result=result,
            figures=list((dict(self.figures) | dict(summary_figures(result))).items()),
            violations=violations,
            undecided=undecided,
            witnesses=lambda: [*self.witnesses(), *witnesses],
        )


def verdict_for(violations: Sequence[str], undecided: Sequence[str]) -> Verdict:
    """Return the verdict that follows from the findings. A violation outweighs an open question."""
    if violations:
        return Verdict.VIOLATION
    return Verdict.UNKNOWN if undecided else Verdict.OK


def build_result(
    history: History,
    path: Path,
    promise: str,
    *,
    acknowledged: int,
    lost: int,
    keys: int,
    violations: Sequence[Witness],
    undecided: Sequence[str],
    linearizable: bool | None = None,
    unverified: int = 0,
    guarantees: Sequence[Assessment] = (),
) -> CheckResult:
    """Combine a checker's findings with the figures that all workloads share.

    `path` is the file of the history, and `promise` is the guarantee that was checked. `acknowledged` and `lost` count
    writes, and `keys` counts the keys, accounts or queues that were checked. `linearizable` is None if linearizability
    is undecided or was not checked.

    `violations` and `undecided`, the questions that the history cannot answer, determine the verdict. A history without
    a key or without an acknowledged write is undecided too.
    """
    operations = history.operations
    unknown = sum(operation.type == "info" for operation in operations)
    faults = len(injected_faults(history.faults))
    if not keys or not acknowledged:
        undecided = [*undecided, "no write was acknowledged, so there was nothing to check"]
    doubts = list(low_confidence_reasons(history, faults))
    texts = [violation.text for violation in violations]
    result = Result(
        verdict=verdict_for(texts, undecided),
        operations=len(operations),
        acknowledged=acknowledged,
        unknown=unknown,
        failed=sum(map(counts_as_failed, operations)),
        acknowledged_lost=lost,
        acknowledged_unverified=unverified,
        linearizable=linearizable,
        keys_checked=keys,
        faults=faults,
        max_unavailable_ms=0.0,  # `verdict.py` measures the outages of every workload in the same way.
        unavailable_p99_ms=0.0,
        seed=history.header.seed,
        history=str(path),
        weak=bool(doubts),
    )

    return CheckResult(
        result=result,
        promise=promise,
        figures=summary_figures(result),
        violations=texts,
        undecided=undecided,
        low_confidence_reasons=doubts,
        witnesses=lambda: violations,
        guarantees=guarantees,
    )


def counts_as_failed(operation: Operation) -> bool:
    """Return whether an operation definitely failed for a reason other than an unmet condition."""
    has_condition = operation.f not in ("get", "put")
    is_refusal = has_condition and operation.error in (MISMATCH, Code.CONDITION_FAILED.name)
    return operation.type == "fail" and not is_refusal


def describe_writes(result: Result, suffix: str = "") -> str:
    """Return the number of acknowledged writes and their fate. It says `0 lost` only if all were verified."""
    parts = [f"{result.acknowledged}{suffix}"]
    if result.acknowledged_lost or not result.acknowledged_unverified:
        parts.append(f"{result.acknowledged_lost} lost")
    if result.acknowledged_unverified:
        parts.append(f"{result.acknowledged_unverified} could not be read back")
    return ", ".join(parts)


def summary_figures(result: Result) -> list[tuple[str, object]]:
    """Return the labels and values that the summary shows for every workload."""
    return [
        ("operations", result.operations),
        ("acknowledged writes", describe_writes(result)),
        ("unknown outcomes", result.unknown),
        ("failed", result.failed),
        ("keys checked", result.keys_checked),
        ("faults", result.faults),
        ("seed", result.seed),
    ]
