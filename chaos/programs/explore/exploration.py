"""What an exploration has found and tried so far, and the verdict that follows."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.programs.explore.coverage import Coverage
from tenfold.chaos.programs.explore.excuses import MAY_BE_INTENDED, Excuse, Rule
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.runs import Result, Run
from tenfold.chaos.programs.explore.sentences import describe_plan, describe_shape
from tenfold.chaos.programs.gating.plan import Plan
from tenfold.chaos.programs.gating.trace import mask_ids
from tenfold.client.cli.output import Exit

INTERRUPTED = "the search was interrupted"
EXAMPLES_MAX = 100
"""Bounds each list of a report. A reader who needs more has a problem that the first hundred show."""
UNDISTURBED_SHOWN = 5


class Ending(StrEnum):
    """Why a search ended while plans were left."""

    BUDGET = "the budget ended first"
    FIRST_FINDING = "the search stopped at its first finding"
    FAILS_BY_ITSELF = "the search stopped early"


@dataclass
class Excused:
    """An excuse with the first plan for which it was made, which is empty if it concerns every run."""

    excuse: Excuse
    plan: str = ""
    count: int = 1

    @property
    def text(self) -> str:
        after = f"after {self.plan}, " if self.plan else ""
        return f"{after}{self.excuse.subject}: {self.excuse.evidence}"


@dataclass
class Exploration:
    """It is consistent at every moment, so an interrupted search can be reported."""

    clean: list[Run] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    accepted: dict[str, str] = field(default_factory=dict)
    """The summary of each accepted finding that occurred, by id."""
    coverage: Coverage = field(default_factory=Coverage)
    gave_up: dict[Plan, str] = field(default_factory=dict)
    """The first plans after which the command exited with an error, each with its last output."""
    excused: dict[tuple[str, str], Excused] = field(default_factory=dict)
    """By rule and topic, so that a loop does not list each of its rounds."""
    notes: dict[str, str] = field(default_factory=dict)
    """By topic, so that each is made once."""
    obstacle: str = ""
    """Why the absence of findings means nothing."""
    failed_clean_run: Run | None = None
    cut_short: Ending | None = None
    requires_complete: bool = False
    is_of_test: bool = False
    """Whether pytest runs the program, so that advice must name its options."""
    runs: int = 0
    elapsed_s: float = 0.0
    own_cost_s: float = 0.0
    remaining_s: float = 0.0
    """An estimate of the time that the waiting plans need."""

    def add_note(self, topic: str, text: str) -> None:
        if len(self.notes) < EXAMPLES_MAX:
            self.notes.setdefault(topic, text)

    def add_excuses(self, excuses: Iterable[Excuse], plan: Plan | str = "") -> None:
        for excuse in excuses:
            key = (str(excuse.rule), excuse.place or mask_ids(excuse.subject))
            if key in self.excused:
                self.excused[key].count += 1
            else:
                self.excused[key] = Excused(excuse, plan if isinstance(plan, str) else describe_plan(plan))

    def excused_by(self, *rules: Rule) -> list[Excused]:
        return [entry for entry in self.excused.values() if entry.excuse.rule in rules]

    @property
    def call_count(self) -> int:
        return max((run.trace.call_count for run in self.clean), default=0)

    @property
    def was_interrupted(self) -> bool:
        return self.obstacle == INTERRUPTED

    @property
    def is_complete(self) -> bool:
        return self.cut_short is None and not self.obstacle

    @property
    def verdict(self) -> str:
        results = {finding.evidence.result for finding in self.findings}
        if results:
            return (Result.VIOLATION if Result.VIOLATION in results else Result.DIFFERS).value
        is_refused = self.requires_complete and not self.is_complete
        return "unknown" if self.obstacle or not self.coverage.judged or is_refused else "ok"

    @property
    def exit_code(self) -> Exit:
        return {"ok": Exit.OK, "unknown": Exit.UNKNOWN}.get(self.verdict, Exit.FAILED)

    @property
    def shortfall(self) -> str:
        """What a search that ran out of time has left out, or "" for any other search."""
        if self.cut_short is not Ending.BUDGET:
            return ""
        coverage = self.coverage
        text = f"the budget ended with {format_count(coverage.totals[Result.WAITING], 'plan')} left"
        if self.remaining_s:
            text += f", which need about {_describe_estimate(self.remaining_s)} more"
        if shapes := coverage.undisturbed:
            names = [f"{describe_shape(shape)} of {shape.process}" for shape in shapes[:UNDISTURBED_SHOWN]]
            others = f"; and {len(shapes) - len(names):,} more" if len(shapes) > len(names) else ""
            text += f". These requests were never disturbed: {'; '.join(names)}{others}"
        return text

    @property
    def reason(self) -> str:
        """What was found and what was tried, with neither an initial capital nor a full stop."""
        coverage = self.coverage
        if self.obstacle and not self.findings:
            return self.obstacle
        if not coverage.judged and not self.findings:
            return self._explain_nothing_judged()
        outcome = format_count(len(self.findings), "finding") if self.findings else "nothing was found"
        clauses = [
            f"{outcome} in {coverage.tried:,} of {format_count(coverage.planned, 'plan')} "
            f"for {format_count(self.call_count, 'request')}"
        ]
        remarks = {
            Result.GAVE_UP: "the program gave up in {:,}",
            Result.DELAYED: "{:,} left work delayed by a lock or a timeout",
            Result.ACCEPTED: "{:,} showed an accepted finding",
            Result.UNCONFIRMED: "the data of {:,} differed once but not again",
            Result.INCONCLUSIVE: "a job queue itself lost a job in {:,} more",
            Result.NOT_REACHED: "{:,} did not reach their request",
            Result.SKIPPED: "{:,} would only repeat a finding",
        }
        clauses += [text.format(coverage.totals[result]) for result, text in remarks.items() if coverage.totals[result]]
        if not self.findings:
            clauses += self._reservations()
        return "; ".join(filter(None, (*clauses, self.cut_short, self.obstacle)))

    def _reservations(self) -> list[str]:
        """Return what a verdict without findings rests on, apart from the plans that ran."""
        clauses = []
        if assumed := self.coverage.totals[Result.ASSUMED]:
            advice = "" if self.is_of_test else " (--thorough runs them)"
            clauses.append(f"{assumed:,} more are assumed to behave like one that ran{advice}")
        if intended := self.excused_by(*MAY_BE_INTENDED):
            clauses.append(f"{format_count(len(intended), 'difference')} may be intended")
        if self.excused_by(Rule.VARIES, Rule.DEPENDS_ON_ORDER):
            clauses.append("data that varies without faults was not compared in full")
        return clauses

    def _explain_nothing_judged(self) -> str:
        coverage = self.coverage
        if not coverage.planned and coverage.in_other_shards:
            plans = format_count(coverage.in_other_shards, "plan")
            return f"no plan was tried, because this shard has none of the program's {plans}; use fewer shards"
        if not coverage.tried:
            cause = (
                "no fault met its request" if coverage.planned else "the chosen faults apply to none of the requests"
            )
            return f"no plan was tried, because {self.cut_short or cause}"
        tried = (
            "the only plan that was tried" if coverage.tried == 1 else f"all {coverage.tried:,} plans that were tried"
        )
        if self.is_of_test:
            return f"no plan was judged, because an error or a delay reached the test in {tried}; add --tenfold-strict"
        if not coverage.totals[Result.DELAYED]:
            return (
                f"no plan was judged, because the program gave up in {tried}; add --invariant to check such runs, "
                "--rerun if running it again is its recovery, or --strict to count each as a finding"
            )
        return (
            f"no plan was judged, because the program gave up or was still waiting for a timeout in {tried}; "
            "shorten that timeout, wait for it in a `drain`, or add --strict"
        )


def _describe_estimate(seconds: float) -> str:
    return f"{max(1, round(seconds))} s" if seconds < 2 * 60 else f"{round(seconds / 60):,} minutes"
