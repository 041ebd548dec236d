"""A finding: the failed runs that show one defect, and what to say about it."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

from tenfold.chaos.programs.explore import evidence, vocabulary
from tenfold.chaos.programs.explore.accepted import finding_id
from tenfold.chaos.programs.explore.causes import Cause
from tenfold.chaos.programs.explore.comparison import Change, Difference
from tenfold.chaos.programs.explore.diagnosis import Diagnosis, diagnose
from tenfold.chaos.programs.explore.evidence import CleanTraces
from tenfold.chaos.programs.explore.judge import Assessment
from tenfold.chaos.programs.explore.replay_plan import plan_to_repeat
from tenfold.chaos.programs.explore.sentences import (
    as_sentence,
    describe_actor,
    describe_call,
    describe_condition,
    describe_failure,
)
from tenfold.chaos.programs.gating.ids_and_times import mask_ids
from tenfold.chaos.programs.gating.plan import CRASHES, HOLDS, GateFault, Plan, PlannedFault, Shape
from tenfold.chaos.programs.gating.trace import Request, Trace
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

    @property
    def is_intermittent(self) -> bool:
        """Whether it failed once, and not in any repeat."""
        return self.failures == 1 and self.runs > 1

    @property
    def doubt(self) -> str:
        """Why the difference may be intended, or ""."""
        return self.evidence.doubt

    @property
    def ids(self) -> list[str]:
        """What the file of accepted findings must list to accept this one with its variants."""
        return sorted({finding_id(self.evidence.run.trace), *self.variant_ids})

    @cached_property
    def plan(self) -> Plan:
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
        if self.diagnosis.harm:
            failure = self.evidence.run.failure
            return ", and ".join([self.diagnosis.harm, *([describe_failure(failure)] if failure else [])])
        return describe_damage(replace(self.evidence, damage=self.damage))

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
        trace = self.evidence.run.trace
        *earlier, last = trace.hits
        disturbed = (
            f"{describe_call(trace.hits[fault])} is disturbed ({describe_condition(fault, trace)})" for fault in earlier
        )
        return ", and then ".join([*disturbed, self._describe_fault(last, trace)])

    @property
    def summary(self) -> str:
        return as_sentence(f"{self.trigger}: {self.harm}")

    @property
    def story(self) -> list[str]:
        """The steps that lead to the harm, as sentences. There are none if the cause is unknown."""
        trace = self.evidence.run.trace
        held = trace.hits[self.plan[-1]]
        overtaking = trace.requests_overtaking(held)

        def subject(request: Request) -> str:
            if site := request.call_site:
                return f"{'another' if request in overtaking else 'the'} client at {site.path}:{site.line}"
            is_other_task = request in overtaking and request.actor == held.actor
            return (
                f"another task of {describe_actor(request.actor)}" if is_other_task else describe_actor(request.actor)
            )

        return [as_sentence(f"{subject(step.request)} {step.clause}") for step in self.diagnosis.steps]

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
        """Return whether another failed run shows the same defect.

        It does if the same write has the same known bug, or if the same data is damaged in the same way, unless two
        different writes were each applied twice. At one request, it also does if the fault has the same consequence.
        """
        if self.doubt and not other.doubt:
            return False
        diagnosis = diagnose(other, self.clean)
        is_same_write = diagnosis.culprit.point.shape == self.diagnosis.culprit.point.shape
        if diagnosis.cause is self.cause and self.cause is not Cause.UNKNOWN and is_same_write:
            return True
        ours, theirs = _symptoms_of(self.evidence), _symptoms_of(other)
        if ours.shape == theirs.shape:
            return ours.mechanism == theirs.mechanism or bool(ours.symptoms & theirs.symptoms)
        mechanisms = [ours.mechanism, theirs.mechanism]
        if mechanisms.count("repeated") == 2 or mechanisms.count("held") == 1:
            return False
        return ours.symptoms <= theirs.symptoms or theirs.symptoms <= ours.symptoms

    def _describe_fault(self, fault: PlannedFault, trace: Trace) -> str:
        request = trace.hits[fault]
        call = describe_call(request)
        if fault.action.kind in CRASHES:
            side = fault.action.kind.removeprefix("crash-")
            following = self.clean.next_write(request) if fault.action.kind == GateFault.CRASH_AFTER else None
            gap = f" and before its {following.message.operation}" if following else ""
            return f"a crash just {side} {call}{gap} is not recovered from"
        if fault.action.kind in HOLDS:
            is_expired = fault.action.kind == GateFault.STALL or self.cause is Cause.LOCK_OUTLIVED
            return _describe_hold(request, trace) + (", after its sender's lease has expired" if is_expired else "")
        condition = describe_condition(fault, trace)
        # All commits look alike, so what seems to be a retry may belong to the next transaction.
        may_be_next_commit = vocabulary.is_commit(request) and any(
            entry.change is Change.MISSING for entry in self.damage
        )
        if evidence.is_applied_twice(fault, trace) and not may_be_next_commit:
            return f"{call} is applied twice when {condition}"
        if evidence.has_died(request.actor, trace) and self.evidence.run.failure is not self.evidence.run.gave_up:
            return f"{call} ends its process halfway when {condition}"
        if self.cause is Cause.RETRY_REFUSED:
            return f"the retry of {call} runs into its own first attempt when {condition}"
        return f"{call} is mishandled when {condition}"


class _Symptoms(NamedTuple):
    shape: Shape
    mechanism: str
    symptoms: frozenset[str]


def _symptoms_of(assessment: Assessment) -> _Symptoms:
    trace = assessment.run.trace
    fault = list(trace.hits)[-1]
    if fault.action.kind in HOLDS:
        mechanism = "held"
    elif evidence.is_applied_twice(fault, trace):
        mechanism = "repeated"
    else:
        mechanism = "interrupted" if evidence.has_died(trace.hits[fault].actor, trace) else fault.action.kind
    symptoms = {f"{difference.change} {difference.place}" for difference in assessment.damage}
    if not symptoms and (failure := assessment.run.failure):
        is_open_failure = failure is assessment.run.gave_up
        symptoms = {str(fault.point.shape) if is_open_failure else mask_ids(describe_failure(failure))}
    return _Symptoms(fault.point.shape, mechanism, frozenset(symptoms))


def describe_damage(assessment: Assessment) -> str:
    clauses = [difference.text for difference in assessment.damage[:DIFFERENCES_IN_SUMMARY]]
    if len(assessment.damage) > DIFFERENCES_IN_SUMMARY:
        clauses[-1] += f" (and {len(assessment.damage) - DIFFERENCES_IN_SUMMARY:,} more)"
    if failure := assessment.run.failure:
        clauses.append(describe_failure(failure))
    if assessment.run.awaited_keys:
        clauses.append(describe_wait(assessment.run.awaited_keys))
    return ", and ".join(clauses)


def _describe_hold(held: Request, trace: Trace) -> str:
    rivals = filter(held.conflicts_with, trace.requests_overtaking(held))
    rival = min(rivals, key=lambda rival: (not rival.message.resources, not rival.message.is_write), default=None)
    if rival is None:
        return f"{describe_call(held)} arrives late"
    sender = "another connection" if rival.actor == held.actor else describe_actor(rival.actor)
    return f"{describe_call(held)} is overtaken by the {rival.message.operation} of {sender}"
