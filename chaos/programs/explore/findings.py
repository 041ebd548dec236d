"""A finding: one defect of a program, with the run that shows it and the sentences that reports print about it.

The search often reaches one defect with several plans. The first of them gives the finding its `evidence`, which is a
failed run, and `grouping.py` adds the others as `variants`. A finding decides nothing: `judge.py` has already given the
verdict, and `diagnosis.py` names the cause.

For a counter that is incremented again after a lost reply, the parts read:

    headline  Non-idempotent retry in the command: redis:db0/visits is "2" instead of "1".
    story     The command sends INCRBY visits, but its reply is lost.
              The command sends INCRBY visits again, so it takes effect twice.
    trigger   the first INCRBY of the command (redis: visits 1) is applied twice when its reply is lost
    remedy    A failed call may have taken effect. Choose an idempotency key before the first attempt, ...

The `harm` is the part of the headline after the colon, and the `summary` is the trigger followed by the harm.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

from tenfold.chaos.programs.explore import evidence, vocabulary
from tenfold.chaos.programs.explore.accepted import finding_id
from tenfold.chaos.programs.explore.causes import Cause
from tenfold.chaos.programs.explore.comparison import Difference
from tenfold.chaos.programs.explore.diagnosis import Diagnosis, diagnose
from tenfold.chaos.programs.explore.evidence import CleanTraces
from tenfold.chaos.programs.explore.grouping import is_same_defect
from tenfold.chaos.programs.explore.judge import Assessment
from tenfold.chaos.programs.explore.levels import Level
from tenfold.chaos.programs.explore.replay_plan import plan_to_repeat
from tenfold.chaos.programs.explore.sentences import (
    as_sentence,
    describe_actor,
    describe_failure,
    describe_sender,
)
from tenfold.chaos.programs.explore.trigger import describe_trigger
from tenfold.chaos.programs.gating.plan import CRASHES, HOLDS, Plan
from tenfold.chaos.programs.gating.trace import Trace
from tenfold.chaos.programs.gating.waiting_work import describe_wait
from tenfold.cluster.faults.kinds import Kind

DIFFERENCES_IN_SUMMARY = 2
UNKNOWN_RACE_REMEDY = (
    "The result depends on the order of two clients. Make the steps of each one atomic or conditional."
)
UNKNOWN_CRASH_REMEDY = "Record the work before it starts, acknowledge it last, and make it safe to repeat."
UNKNOWN_OUTCOME_REMEDY = (
    "A failed call may have taken effect. Read the data back, or repeat it with an idempotency key."
)
UNKNOWN_REPEAT_REMEDY = (
    "The request was repeated or continued. Check how the replies are combined, and whether a check depends on the "
    "number of requests or on the order of the results."
)
INCOMPLETE_REPLIES = (Kind.PARTIAL, Kind.SHORT_PAGE, Kind.CUT_REPLY)
DEFAULT_SEVERITY = (2, 0)
"""The place of wrong data among the harms of `races/verdict.py`."""


class Comparison(NamedTuple):
    """One run of some HTTP requests, such as "A then B", with their statuses and their effects."""

    title: str
    outcome: str
    trace: Trace


@dataclass
class Finding:
    """`evidence` is the latest of the `failures` among the `runs` of its plan."""

    evidence: Assessment
    clean: CleanTraces
    runs: int = 2
    failures: int = 2
    variants: list[Plan] = field(default_factory=list)
    """Other plans that failed for the same cause."""
    variant_ids: set[str] = field(default_factory=set)
    """The ids of those plans. See `accepted.py`."""

    @property
    def is_intermittent(self) -> bool:
        """Whether it failed once, and not in any repeat."""
        return self.failures == 1 and self.runs > 1

    @property
    def level(self) -> Level:
        return Level.FINDING

    @property
    def severity(self) -> tuple[int, ...]:
        """A key that sorts the worst entry first."""
        return DEFAULT_SEVERITY

    @property
    def routes(self) -> list[str]:
        """The routes of the HTTP requests that show it, if the runner sees those."""
        hits = self.evidence.run.trace.hits.values()
        return sorted({request.http.route for request in hits if request.http is not None})

    @property
    def comparison(self) -> Sequence[Comparison]:
        """For a race between HTTP requests, its outcome and then those of the serial orders."""
        return ()

    @property
    def doubt(self) -> str:
        """Why the difference may be intended, or ""."""
        return self.evidence.why_maybe_intended

    @property
    def ids(self) -> list[str]:
        """What the file of accepted findings must list to accept this one with its variants."""
        return sorted({finding_id(self.evidence.run.trace), *self.variant_ids})

    @cached_property
    def plan(self) -> Plan:
        """The faults that a replay needs, including the order of a race."""
        return plan_to_repeat(self.evidence.run.trace)

    @cached_property
    def diagnosis(self) -> Diagnosis:
        return diagnose(self.evidence, self.clean)

    @property
    def cause(self) -> Cause:
        return self.diagnosis.cause

    @property
    def process(self) -> str:
        """The process that has the bug, or whose request was disturbed if the cause is unknown."""
        return self.diagnosis.culprit.point.shape.process

    @cached_property
    def damage(self) -> Sequence[Difference]:
        """The differences, beginning with those in the data that the faulty request wrote."""
        culprit = self.diagnosis.culprit
        return sorted(self.evidence.damage, key=lambda difference: not vocabulary.touches(culprit, difference.record))

    @property
    def harm(self) -> str:
        """A clause that says what is wrong in the end."""
        if not self.diagnosis.harm:
            return describe_damage(replace(self.evidence, damage=self.damage))
        if failure := self.evidence.run.failure:
            return f"{self.diagnosis.harm}, and {describe_failure(failure)}"
        return self.diagnosis.harm

    @property
    def headline(self) -> str:
        """A sentence that names the bug, its process or line, and the harm."""
        culprit = self.diagnosis.culprit
        place = f"at {culprit.call_site}" if culprit.call_site else f"in {describe_actor(self.process)}"
        name = "unknown cause" if self.cause is Cause.UNKNOWN else self.cause.title
        return as_sentence(f"{name} {place}: {self.harm}")

    @property
    def trigger(self) -> str:
        """A clause that names the process, the request and the fault."""
        return describe_trigger(self.evidence, self.clean, self.cause)

    @property
    def summary(self) -> str:
        return as_sentence(f"{self.trigger}: {self.harm}")

    @property
    def story(self) -> list[str]:
        """The steps that lead to the harm, as sentences. There are none if the cause is unknown."""
        trace = self.evidence.run.trace
        held = trace.hits[self.plan[-1]]
        overtaking = trace.requests_overtaking(held)
        sentences = []
        for step in self.diagnosis.steps:
            sender = describe_sender(step.request, overtaken=held if step.request in overtaking else None)
            sentences.append(as_sentence(f"{sender} {step.clause}"))
        return sentences

    @property
    def reservations(self) -> list[str]:
        """What the reader must know before trusting this finding, as sentences."""
        remarks = []
        if self.is_intermittent:
            remarks.append(f"It is intermittent: it failed in 1 of {self.runs} runs, so a replay may pass.")
        if self.doubt:
            advice = f"If so, add a check or --ignore {shlex.quote(self.damage[0].place)}."
            remarks.append(f"This may be intended, because {self.doubt}. {advice}")
        if self.plan[-1].point.shape.protocol == "postgres":
            remarks.append("This happened on the real Postgres server, not on an imitation.")
        return remarks

    @property
    def remedy(self) -> str:
        if self.cause is not Cause.UNKNOWN:
            return self.diagnosis.remedy or self.cause.remedy
        fault = self.plan[-1]
        request = self.evidence.run.trace.hits[fault]
        if fault.action.kind in HOLDS:
            return UNKNOWN_RACE_REMEDY
        if fault.action.kind in CRASHES:
            return UNKNOWN_CRASH_REMEDY
        if fault.action.hides_success and request.message.is_write:
            return UNKNOWN_OUTCOME_REMEDY
        is_repeated = evidence.was_followed_up(fault, self.evidence.run.trace, self.clean)
        if fault.action.kind in INCOMPLETE_REPLIES and is_repeated and not request.message.is_write:
            return UNKNOWN_REPEAT_REMEDY
        is_single_answer = fault.action in request.offered and not fault.fails_retries
        return request.rule_for(fault.action).remedy if is_single_answer else Cause.IGNORED_ERROR.remedy

    def has_same_cause(self, other: Assessment) -> bool:
        """Return whether another failed run shows the same defect."""
        return is_same_defect(self.evidence, other, self.clean)


def describe_damage(assessment: Assessment) -> str:
    """Return a clause with the first differences of a run, the command that failed, and what was still awaited."""
    clauses = [difference.text for difference in assessment.damage[:DIFFERENCES_IN_SUMMARY]]
    if len(assessment.damage) > DIFFERENCES_IN_SUMMARY:
        clauses[-1] += f" (and {len(assessment.damage) - DIFFERENCES_IN_SUMMARY:,} more)"
    if failure := assessment.run.failure:
        clauses.append(describe_failure(failure))
    if assessment.run.awaited_keys:
        clauses.append(describe_wait(assessment.run.awaited_keys))
    return ", and ".join(clauses)
