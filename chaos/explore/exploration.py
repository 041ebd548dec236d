"""What an exploration has found and tried so far, and the verdict that follows."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from tenfold.chaos.explore.comparison import Baseline
from tenfold.chaos.explore.findings import Finding
from tenfold.chaos.explore.runs import TRIED, Result, Run
from tenfold.chaos.explore.selection import name_of
from tenfold.chaos.gating.plan import Plan, Shape
from tenfold.chaos.report.markup import format_count
from tenfold.client.cli.output import Exit

SECOND_FAULTS = "second faults"
INTERRUPTED = "the search was interrupted"
EXAMPLES_MAX = 100


class Coverage:
    """The results of the plans, counted by the shape and the name of their last fault."""

    def __init__(self) -> None:
        self.cells: dict[Shape, dict[str, Counter[Result]]] = defaultdict(lambda: defaultdict(Counter))
        self.totals: Counter[Result] = Counter()

    @property
    def planned(self) -> int:
        return self.totals.total() - self.totals[Result.NO_EFFECT]

    @property
    def tried(self) -> int:
        return sum(self.totals[result] for result in TRIED)

    def add(self, plan: Plan) -> None:
        self._count(plan, Result.WAITING, 1)

    def finish(self, plan: Plan, result: Result) -> None:
        self._count(plan, Result.WAITING, -1)
        self._count(plan, result, 1)

    def _count(self, plan: Plan, result: Result, change: int) -> None:
        column = SECOND_FAULTS if len(plan) > 1 else name_of(plan[-1])
        self.cells[plan[-1].point.shape][column][result] += change
        self.totals[result] += change


@dataclass
class Exploration:
    """It is consistent at every moment, so an interrupted search can be reported."""

    clean: list[Run] = field(default_factory=list)
    baseline: Baseline | None = None
    findings: list[Finding] = field(default_factory=list)
    accepted: dict[str, str] = field(default_factory=dict)
    """The summary of each accepted finding that occurred, by id."""
    coverage: Coverage = field(default_factory=Coverage)
    gave_up: dict[Plan, str] = field(default_factory=dict)
    """The first plans after which the command exited with an error, each with its last output."""
    notes: dict[str, str] = field(default_factory=dict)
    """By topic, so that each is made once."""
    obstacle: str = ""
    """Why the absence of findings means nothing."""
    failed_clean_run: Run | None = None
    cut_short: str = ""
    """Why the search ended while plans were left."""
    runs: int = 0
    elapsed_s: float = 0.0
    own_cost_s: float = 0.0

    def add_note(self, topic: str, text: str) -> None:
        if len(self.notes) < EXAMPLES_MAX:
            self.notes.setdefault(topic, text)

    @property
    def call_count(self) -> int:
        return max((run.trace.call_count for run in self.clean), default=0)

    @property
    def was_interrupted(self) -> bool:
        return self.obstacle == INTERRUPTED

    @property
    def is_complete(self) -> bool:
        return not self.cut_short and not self.obstacle

    @property
    def verdict(self) -> str:
        results = {finding.evidence.result for finding in self.findings}
        if results:
            return (Result.VIOLATION if Result.VIOLATION in results else Result.DIFFERS).value
        return "unknown" if self.obstacle or not self.coverage.tried else "ok"

    @property
    def exit_code(self) -> Exit:
        return {"ok": Exit.OK, "unknown": Exit.UNKNOWN}.get(self.verdict, Exit.FAILED)

    @property
    def reason(self) -> str:
        """What was found and what was tried, with neither an initial capital nor a full stop."""
        coverage = self.coverage
        if self.obstacle and not self.findings:
            return self.obstacle
        if not coverage.tried:
            cause = (
                "no fault met its request" if coverage.planned else "the chosen faults apply to none of the requests"
            )
            return f"no plan was tried, because {self.cut_short or cause}"
        outcome = format_count(len(self.findings), "finding") if self.findings else "nothing was found"
        clauses = [
            f"{outcome} in {coverage.tried:,} of {format_count(coverage.planned, 'plan')} "
            f"for {format_count(self.call_count, 'request')}"
        ]
        remarks = {
            Result.GAVE_UP: "the program gave up in {:,}",
            Result.DELAYED: "{:,} left work delayed by a lock or a timeout",
            Result.ACCEPTED: "{:,} showed an accepted finding",
            Result.UNCONFIRMED: "{:,} failed once but not again",
            Result.INCONCLUSIVE: "Celery itself lost a task in {:,} more",
            Result.NOT_REACHED: "{:,} did not reach their request",
            Result.SKIPPED: "{:,} would only repeat a finding",
        }
        clauses += [text.format(coverage.totals[result]) for result, text in remarks.items() if coverage.totals[result]]
        if "masked" in self.notes and not self.findings:
            clauses.append("data that varies without faults was not compared")
        if "cold" in self.notes and not self.findings:
            clauses.append("the first run failed without a fault")
        return "; ".join(filter(None, (*clauses, self.cut_short, self.obstacle)))
