"""One run under a plan: how it ended, and what can become of its plan."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from tenfold.chaos.programs.explore.comparison import Dump
from tenfold.chaos.programs.explore.excuses import Excuse
from tenfold.chaos.programs.gating.pacing import Pacing, Shortcut
from tenfold.chaos.programs.gating.plan import Plan
from tenfold.chaos.programs.gating.trace import Trace
from tenfold.chaos.programs.runtime.process_run import Failure, ProcessRun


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
    initial_data: Dump | None = None
    """The data after the setup. A runner needs to provide it only once."""
    commands: Sequence[ProcessRun] = ()
    own_cost_s: float = 0.0
    """The time in which none of the user's commands was running."""
    awaited_keys: Collection[str] = ()
    """The locks and the parked jobs whose timeouts the program was waiting for at the end."""
    may_catch_up: bool = False
    """Whether a process is left to go on after those timeouts, and nothing but the drain or the check has failed."""
    excuses: list[Excuse] = field(default_factory=list)
    """Why the runner itself did not count a failure as a violation."""
    notes: list[str] = field(default_factory=list)
    shortcuts: frozenset[Shortcut] = frozenset()
    """Those that the runner really took."""
    was_cold: bool = False
    """Whether a service had to start during the run, which delays its first request."""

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
    """Its data differed once, and not again."""
    INCONCLUSIVE = "inconclusive"
    """It failed, but a job queue itself had lost a job, so the plan counts as not tried."""
    NOT_REACHED = "not reached"
    NO_EFFECT = "no effect"
    """The fault changed nothing at its point, so the plan does not count."""
    SKIPPED = "skipped"
    """A finding already shows this fault on this shape."""
    ASSUMED = "assumed"
    """It is taken to behave like a plan that runs, and so does not count."""
    WAITING = "not run"


FINDINGS = (Result.VIOLATION, Result.DIFFERS)
TRIED = (Result.PASSED, Result.GAVE_UP, Result.DELAYED, Result.ACCEPTED, Result.UNCONFIRMED, *FINDINGS)
UNCOUNTED = (Result.NO_EFFECT, Result.ASSUMED)
