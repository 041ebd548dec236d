"""One run under a plan: how it ended, and what that means."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol

from tenfold.chaos.explore.comparison import Baseline, Change, Difference, Dump
from tenfold.chaos.gating.housekeeping import has_broken_handover
from tenfold.chaos.gating.plan import Plan
from tenfold.chaos.gating.scheduler import Pacing
from tenfold.chaos.gating.trace import Trace
from tenfold.chaos.gating.waiting_work import JOB_QUEUE_PLACE
from tenfold.chaos.report.user_test import ProcessRun
from tenfold.chaos.user_test.outcome import Failure


@dataclass
class Run:
    """A finished run."""

    plan: Plan
    trace: Trace
    obstacle: Failure | None = None
    """The setup or the readiness probe that failed, so that the program did not run."""
    violation: Failure | None = None
    """The check or the invariant that failed, or the process that hung or kept crashing."""
    gave_up: Failure | None = None
    """The command, if it exited with an error."""
    data: Dump | None = None
    """The final data, unless the program did not get to its end."""
    commands: Sequence[ProcessRun] = ()
    own_cost_s: float = 0.0
    """The time in which none of the user's commands was running."""
    awaited_keys: Collection[str] = ()
    """The locks and the parked jobs whose timeouts the program was waiting for at the end."""
    may_catch_up: bool = False
    """Whether a process is left to go on after those timeouts, and nothing but the drain or the check has failed."""

    @property
    def was_stopped(self) -> bool:
        """Whether a process was still running at the end, and so may have had work left."""
        return any(command.ending == "stopped" for command in self.commands)

    @property
    def failure(self) -> Failure | None:
        return self.obstacle or self.violation or self.gave_up


class Runner(Protocol):
    """Runs one program again and again, each time from the same data."""

    async def run(self, plan: Plan, pacing: Pacing) -> Run: ...


class Result(StrEnum):
    """What became of a plan."""

    PASSED = "passed"
    GAVE_UP = "gave up"
    DELAYED = "delayed"
    """Work was unfinished, but only waiting for a lock or a timeout."""
    VIOLATION = "violation"
    DIFFERS = "differs"
    ACCEPTED = "accepted"
    """It failed, and the file of accepted findings has its id."""
    UNCONFIRMED = "not repeated"
    """It failed once, and not again."""
    INCONCLUSIVE = "inconclusive"
    """It failed, but Celery itself had lost a task, so the plan counts as not tried."""
    NOT_REACHED = "not reached"
    NO_EFFECT = "no effect"
    """The fault changed nothing at its point, so the plan does not count."""
    SKIPPED = "skipped"
    """A finding already shows this fault on this shape."""
    WAITING = "not run"


FINDINGS = (Result.VIOLATION, Result.DIFFERS)
TRIED = (Result.PASSED, Result.GAVE_UP, Result.DELAYED, Result.ACCEPTED, Result.UNCONFIRMED, *FINDINGS)


@dataclass(frozen=True)
class Assessment:
    """The result of a run, with its evidence."""

    run: Run
    result: Result
    damage: Sequence[Difference] = ()
    allowed: Sequence[Difference] = ()


def assess(run: Run, baseline: Baseline | None, *, has_check: bool, strict: bool) -> Assessment:
    """Apply the rules for verdicts in docs/explore.md. With a check, differences only help to explain a violation."""
    needs_comparison = not has_check or run.violation is not None
    differences = baseline.compare(run.data) if baseline and run.data is not None and needs_comparison else []
    damage = [difference for difference in differences if not difference.allowed_because]
    allowed = [difference for difference in differences if difference.allowed_because]
    if run.obstacle or not run.trace.hits:
        result = _result_without_hit(run)
    elif run.may_catch_up and not strict and (run.violation or damage) and not any(map(_is_surplus, damage)):
        result = Result.DELAYED
    elif run.violation or (strict and run.gave_up):
        result = Result.VIOLATION
    elif damage:
        result = Result.DIFFERS
    elif len(run.trace.hits) < len(run.plan):
        result = _result_without_hit(run)
    else:
        result = Result.GAVE_UP if run.gave_up else Result.PASSED
    return Assessment(run, result, damage, allowed)


def is_inconclusive(assessment: Assessment, clean: Sequence[Run]) -> bool:
    """Return whether a task that Celery lost may explain a failure. It explains no surplus and no broken invariant."""
    run = assessment.run
    if assessment.result not in FINDINGS or any(map(_is_surplus, assessment.damage)):
        return False
    if run.violation and run.violation.run.name == "invariant":
        return False
    return has_broken_handover(run.trace) and not any(has_broken_handover(other.trace) for other in clean)


def _is_surplus(difference: Difference) -> bool:
    """Return whether something was done too often, which no waiting repairs."""
    return difference.change in (Change.DOUBLED, Change.EXTRA) and not JOB_QUEUE_PLACE.match(difference.place)


def _result_without_hit(run: Run) -> Result:
    return Result.NO_EFFECT if run.trace.reached >= set(run.plan) and not run.obstacle else Result.NOT_REACHED
