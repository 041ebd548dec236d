"""The state of a search: what it has found and tried so far, and the verdict that follows from that.

The search writes to an `Exploration`, and the reports only read it. The first of these rules that applies is the
verdict:

    violation   a finding has a failed check, invariant or process
    differs     a finding has other data than the runs without faults, or a strict search has a warning
    unknown     the absence of findings means nothing: the program fails by itself, no plan was judged, or the budget
                ended before each fault was tried once
    ok          at least one plan was judged, and nothing was found

`reason` puts the verdict into one sentence with its limits, such as "nothing was found in 35 of 35 plans for 5
requests; the program gave up in 15". An *excuse* is a reason why a failure or a difference did not count as a finding.
Each one is kept here, so that the user can disagree with it.
"""

from bisect import insort
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.base.verdicts import Verdict
from tenfold.client.cli.output import Exit
from tenfold.extensions.explorer.explore.excuses.allowed import depends_on_order, varies_without_faults
from tenfold.extensions.explorer.explore.excuses.intended import MAY_BE_INTENDED
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.judging.levels import Level
from tenfold.extensions.explorer.explore.planning.coverage import Coverage
from tenfold.extensions.explorer.explore.runs import Excuse, Result, Run
from tenfold.extensions.explorer.explore.sentences import describe_plan, describe_shape
from tenfold.extensions.explorer.gating.ids_and_times import mask_ids
from tenfold.extensions.explorer.gating.plan import Plan

EXAMPLES_MAX = 100
"""Bounds each list of a report. A reader who needs more has a problem that the first hundred show."""
UNDISTURBED_SHOWN = 5
"""Keeps the line about an incomplete search short. The JSON has more."""
RESULT_REMARKS = (
    (Result.GAVE_UP, "the program gave up in {:,}"),
    (Result.DELAYED, "{:,} left work delayed by a lock or a timeout"),
    (Result.ACCEPTED, "{:,} showed an accepted finding"),
    (Result.UNCONFIRMED, "the data of {:,} differed once but not again"),
    (Result.INCONCLUSIVE, "a job queue itself lost a job in {:,} more"),
    (Result.NOT_JUDGED, "{:,} could not be judged"),
    (Result.NOT_REACHED, "{:,} did not reach their request"),
    (Result.SKIPPED, "{:,} would only repeat a finding"),
)
"""How `reason` mentions the number of plans with each of these results."""


class StopReason(StrEnum):
    """Why a search ended while plans were left."""

    BUDGET = "the budget ended first"
    ENOUGH_PLANS = "the search stopped at its limit of plans"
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
    """The runs without faults from which the plans are made."""
    findings: list[Finding] = field(default_factory=list)
    warnings: list[Finding] = field(default_factory=list)
    race_notes: list[Finding] = field(default_factory=list)
    """The harmless ways in which overlapped HTTP requests differ from serial ones."""
    unjudged: dict[str, str] = field(default_factory=dict)
    """By their routes, why a race between HTTP requests could not be judged."""
    has_met_other_user: dict[str, bool] = field(default_factory=dict)
    """For each route that has overlapped with itself, whether the second request ever was that of another user."""
    accepted: dict[str, str] = field(default_factory=dict)
    """The summary of each accepted finding that occurred, by id."""
    coverage: Coverage = field(default_factory=Coverage)
    gave_up: dict[Plan, str] = field(default_factory=dict)
    """The first plans after which the command exited with an error, each with its last output."""
    excused: dict[tuple[str, str], Excused] = field(default_factory=dict)
    """By rule and topic, so that a loop does not list each of its rounds."""
    notes: dict[str, str] = field(default_factory=dict)
    """By topic, so that each is made once."""
    unknown_reason: str = ""
    """If it is not empty, why the absence of findings means nothing. Findings still count."""
    failed_clean_run: Run | None = None
    """The latest run that failed although it had no fault."""
    cut_short: StopReason | None = None
    """None while the search goes on, and if it has come to its end."""
    has_overtaken: bool = False
    """Whether a request has overtaken a held one in any run."""
    was_interrupted: bool = False
    requires_complete: bool = False
    is_strict: bool = False
    is_of_test: bool = False
    """Whether pytest runs the program, so that advice must name its options."""
    runs: int = 0
    elapsed_s: float = 0.0
    own_cost_s: float = 0.0
    """The part of the runs' time in which none of the user's commands was running."""
    remaining_s: float = 0.0
    """An estimate of the time that the waiting plans need."""

    @property
    def entries(self) -> list[Finding]:
        """The findings, the warnings and the notes on races."""
        return [*self.findings, *self.warnings, *self.race_notes]

    def add_entry(self, entry: Finding) -> None:
        """Add an entry to the list of its level, behind all that are as bad."""
        insort(self._entries_of(entry.level), entry, key=lambda listed: listed.severity)

    def remove_entry(self, entry: Finding) -> None:
        entries = self._entries_of(entry.level)
        entries[:] = [listed for listed in entries if listed is not entry]

    def _entries_of(self, level: Level) -> list[Finding]:
        return {Level.FINDING: self.findings, Level.WARNING: self.warnings, Level.NOTE: self.race_notes}[level]

    def add_note(self, topic: str, text: str) -> None:
        if len(self.notes) < EXAMPLES_MAX:
            self.notes.setdefault(topic, text)

    def add_excuses(self, excuses: Iterable[Excuse], plan: Plan | str = "") -> None:
        """List excuses that were made under a plan, or only count those whose rule and topic are listed already."""
        for excuse in excuses:
            key = (str(excuse.rule), excuse.place or mask_ids(excuse.subject))
            if key in self.excused:
                self.excused[key].count += 1
            else:
                self.excused[key] = Excused(excuse, plan if isinstance(plan, str) else describe_plan(plan))

    def note_interruption(self) -> None:
        """Record that the user has ended the search."""
        self.was_interrupted = True
        self.unknown_reason = "the search was interrupted"

    @property
    def has_failed(self) -> bool:
        """Whether the verdict is one that further plans could not change."""
        return self.verdict not in (Verdict.OK, Verdict.UNKNOWN)

    def note_unconfirmed(self, observation: str) -> None:
        """Rule out `ok`, because a run looked wrong and no time was left to find out whether it is."""
        self.rule_out_ok(f"the budget ended before this could be confirmed: {observation}")

    def rule_out_ok(self, text: str) -> None:
        """Give a reason for the verdict `unknown`. Any further one becomes a note."""
        if self.unknown_reason:
            self.add_note(text, text)
        else:
            self.unknown_reason = text

    def excused_by(self, *rules: str) -> list[Excused]:
        return [entry for entry in self.excused.values() if entry.excuse.rule in rules]

    @property
    def call_count(self) -> int:
        """How many requests a clean run has, without retries, empty polls and housekeeping."""
        return max((run.trace.call_count for run in self.clean), default=0)

    @property
    def has_certain_finding(self) -> bool:
        """Whether there is a finding, other than a difference that may be intended."""
        return any(not finding.why_maybe_intended for finding in self.findings)

    @property
    def is_complete(self) -> bool:
        return self.cut_short is None and not self.unknown_reason

    @property
    def ran_out_in_first_round(self) -> bool:
        """Whether the budget ended before each fault was tried once."""
        return self.cut_short is StopReason.BUDGET and not self.coverage.has_ended_first_round

    @property
    def verdict(self) -> Verdict:
        if any(finding.evidence.result is Result.VIOLATION for finding in self.findings):
            return Verdict.VIOLATION
        if self.findings or (self.is_strict and self.warnings):
            return Verdict.DIFFERS
        if self.unknown_reason or not self.coverage.judged or self.ran_out_in_first_round:
            return Verdict.UNKNOWN
        if self.requires_complete and not self.is_complete:
            return Verdict.UNKNOWN
        return Verdict.OK

    @property
    def exit_code(self) -> Exit:
        return {Verdict.OK: Exit.OK, Verdict.UNKNOWN: Exit.UNKNOWN}.get(self.verdict, Exit.FAILED)

    @property
    def shortfall(self) -> str:
        """What a search that ran out of time has left out, or "" for any other search."""
        coverage = self.coverage
        if self.cut_short is not StopReason.BUDGET or not coverage.totals[Result.WAITING]:
            return ""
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
        if self.unknown_reason and not self.findings:
            return self.unknown_reason
        if not coverage.judged and not self.findings:
            return self._explain_nothing_judged()
        counts = ((len(self.findings), "finding"), (len(self.warnings), "warning"))
        outcome = " and ".join(format_count(*count) for count in counts if count[0]) or "nothing was found"
        clauses = [
            f"{outcome} in {coverage.tried:,} of {format_count(coverage.planned, 'plan')} "
            f"for {format_count(self.call_count, 'request')}"
        ]
        for result, remark in RESULT_REMARKS:
            if count := coverage.totals[result]:
                clauses.append(remark.format(count))
        if not self.findings:
            clauses += self._reservations()
        return "; ".join(filter(None, (*clauses, self.cut_short, self.unknown_reason)))

    def _reservations(self) -> list[str]:
        """Return what a verdict without findings rests on, apart from the plans that ran."""
        clauses = []
        if assumed := self.coverage.totals[Result.ASSUMED]:
            advice = "" if self.is_of_test else " (--thorough runs them)"
            clauses.append(f"{assumed:,} more are assumed to behave like one that ran{advice}")
        if intended := self.excused_by(*MAY_BE_INTENDED):
            clauses.append(f"{format_count(len(intended), 'difference')} may be intended")
        if self.excused_by(varies_without_faults.name, depends_on_order.name):
            clauses.append("data that varies without faults was not compared in full")
        return clauses

    def _explain_nothing_judged(self) -> str:
        """Return why no plan could have shown a bug, and what the user can do about it."""
        coverage = self.coverage
        if not coverage.planned and coverage.in_other_shards:
            plans = format_count(coverage.in_other_shards, "plan")
            return f"no plan was tried, because this shard has none of the program's {plans}; use fewer shards"
        if not coverage.tried and self.unjudged:
            routes, reason = next(iter(self.unjudged.items()))
            return f"no plan was judged, because in {routes}, {reason}"
        if not coverage.tried:
            return f"no plan was tried, because {self._explain_nothing_tried()}"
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

    def _explain_nothing_tried(self) -> str:
        if self.cut_short:
            return self.cut_short
        if self.coverage.planned:
            return "no fault met its request"
        return "the chosen faults apply to none of the requests"


def _describe_estimate(seconds: float) -> str:
    return f"{max(1, round(seconds))} s" if seconds < 2 * 60 else f"{round(seconds / 60):,} minutes"
