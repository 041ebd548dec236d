"""Recognise the bug behind a failed run from its trace. This never changes a verdict.

Each rule returns a diagnosis if the trace shows its pattern. They are tried from the most specific to the least.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import takewhile
from typing import NamedTuple

from tenfold.chaos.programs.explore import evidence, vocabulary
from tenfold.chaos.programs.explore.causes import Cause
from tenfold.chaos.programs.explore.comparison import Change, Difference
from tenfold.chaos.programs.explore.evidence import CleanTraces
from tenfold.chaos.programs.explore.judge import Assessment
from tenfold.chaos.programs.explore.sentences import describe_condition, describe_request
from tenfold.chaos.programs.gating.plan import CRASHES, HOLDS, GateFault, PlannedFault
from tenfold.chaos.programs.gating.trace import IncidentKind, Request, Trace
from tenfold.cluster.faults.kinds import Kind

INDEX_REMEDY = "An index has no consistent reads. Let a condition of a write to the table decide."


class Step(NamedTuple):
    """A request of the failed run, and a clause about it that follows the name of its sender."""

    request: Request
    clause: str


@dataclass(frozen=True)
class Diagnosis:
    cause: Cause
    culprit: Request
    """The request whose sender has the bug."""
    steps: Sequence[Step] = ()
    harm: str = ""
    """What is wrong, if the comparison with a clean run cannot show it."""
    remedy: str = ""
    """Replaces the cause's own, if the service has a more exact one."""


@dataclass(frozen=True)
class _Case:
    trace: Trace
    clean: CleanTraces
    damage: Sequence[Difference]

    @cached_property
    def fault(self) -> PlannedFault:
        return list(self.trace.hits)[-1]

    @cached_property
    def hit(self) -> Request:
        return self.trace.hits[self.fault]

    @cached_property
    def overtaking(self) -> list[Request]:
        return self.trace.requests_overtaking(self.hit)

    @cached_property
    def before(self) -> list[Request]:
        """The requests of the hit actor before the fault, latest first."""
        earlier = self.trace.requests_before(self.trace.arrival_of(self.hit))
        return [request for request in reversed(earlier) if request.actor == self.hit.actor]

    @cached_property
    def after(self) -> list[Request]:
        return [request for request in self.trace.requests_after(self.hit) if request.actor == self.hit.actor]

    @cached_property
    def late_write(self) -> Request | None:
        """The write that a hold has delayed. That may be one that a held commit contains, or that follows a read."""
        if vocabulary.is_commit(self.hit) and self.hit.has_changed_data:
            return next((own for own in self.before if own.message.is_write and own.message.in_transaction), self.hit)
        return next((own for own in (self.hit, *self.after) if own.has_changed_data and own.message.is_write), None)

    @cached_property
    def missing(self) -> list[Request]:
        """The application's writes that a clean run has and this one lacks, those of the hit process first."""
        writes = filter(self.clean.is_application_write, evidence.missing_writes(self.trace, self.clean))
        return sorted(writes, key=lambda write: write.point.shape.process != self.hit.point.shape.process)

    @cached_property
    def has_died(self) -> bool:
        return evidence.has_died(self.hit.actor, self.trace)

    @property
    def fault_step(self) -> Step:
        sent = f"sends {describe_request(self.hit)}"
        if self.fault.action.kind in CRASHES:
            is_after = self.fault.action.kind == GateFault.CRASH_AFTER
            return Step(self.hit, f"{sent} and is killed {'right afterwards' if is_after else 'before it runs'}")
        return Step(self.hit, f"{sent}, but {describe_condition(self.fault, self.trace)}")


def diagnose(assessment: Assessment, clean: CleanTraces) -> Diagnosis:
    run = assessment.run
    case = _Case(run.trace, clean, assessment.damage)
    if run.failure is not None and (run.failure is run.gave_up or run.failure.run.ending == "timed out"):
        return Diagnosis(Cause.UNKNOWN, case.hit)  # The program did not finish, so missing writes explain nothing.
    rules = HOLD_RULES if case.fault.action.kind in HOLDS else FAILURE_RULES
    return next(filter(None, (rule(case) for rule in rules)), None) or Diagnosis(Cause.UNKNOWN, case.hit)


def _sends(request: Request, remark: str = "") -> Step:
    return Step(request, f"sends {describe_request(request)}{remark}")


def _reads(request: Request, remark: str = "") -> Step:
    found = " and finds nothing" if request.is_miss else ""
    return Step(request, f"reads with {describe_request(request)}{found}{remark}")


# -- a request was held ------------------------------------------------------------------------------------------------


def _outlived_lock(case: _Case) -> Diagnosis | None:
    claims = [request for request in case.before if request.holdings and not vocabulary.is_receipt(request)]
    names = {holding for claim in claims for holding in claim.holdings}
    # A short lease also runs out during a race. Then another client acquires what the sender had.
    successor = next((other for other in case.overtaking if names.intersection(other.holdings)), None)
    expiries = case.trace.incidents(IncidentKind.EXPIRY)
    has_expired = any(name in expiry.text for expiry in expiries if expiry.actor == case.hit.actor for name in names)
    if not has_expired and (successor is None or _has_released(claims[0], case)):
        return None
    rival = next(
        (other for other in case.overtaking if other.has_changed_data and other.conflicts_with(case.hit)), None
    )
    steps = [
        Step(claims[0], f"acquires {claims[0].holdings[0]}, and pauses until it has expired"),
        *([Step(successor, "acquires it")] if successor else []),
        *([_sends(rival)] if rival and rival is not successor else []),
        _sends(case.hit, " as if it still had the lock"),
    ]
    return Diagnosis(Cause.LOCK_OUTLIVED, case.hit, steps)


def _has_released(claim: Request, case: _Case) -> bool:
    return any(
        later.has_changed_data and later.conflicts_with(claim) for later in case.before[: case.before.index(claim)]
    )


def _paging_by_offset(case: _Case) -> Diagnosis | None:
    requests = case.trace.requests
    pages = [request for request in requests if vocabulary.pages_by_offset(request)]
    writes = evidence.lasting_writes(requests)
    for page in pages:
        earlier = case.trace.requests_before(page)
        previous = next((other for other in reversed(earlier) if _is_same_listing(other, page)), None)
        between = earlier[earlier.index(previous) :] if previous else []
        change = next((other for other in between if other in writes and other.conflicts_with(page)), None)
        if previous and change and (change is case.hit or change in case.overtaking):
            steps = [_reads(previous, " for one page"), _sends(change, ", which moves the later rows")]
            return Diagnosis(Cause.PAGING_BY_OFFSET, page, [*steps, _reads(page, " for the next page, at an offset")])
    return None


def _is_same_listing(earlier: Request, page: Request) -> bool:
    """The first page may have no offset, and so another shape. The same range once more is no next page."""
    if page.message.operation in vocabulary.RANGES_BY_POSITION and earlier.message.summary == page.message.summary:
        return False
    return earlier.actor == page.actor and earlier.point.shape[:4] == page.point.shape[:4]


def _stale_cache_fill(case: _Case) -> Diagnosis | None:
    fill = case.late_write
    if fill is None:
        return None
    miss = next((read for read in case.before if not read.message.is_write and read.conflicts_with(fill)), None)
    since_miss = case.before[: case.before.index(miss)] if miss and miss.is_miss else []
    for source in since_miss:
        if not source.message.is_write and not source.conflicts_with(fill):
            updates = (other for other in evidence.lasting_writes(case.overtaking) if other.conflicts_with(source))
            if miss and (update := next(updates, None)):
                removals = [other for other in case.overtaking if other.message.is_write and other.conflicts_with(fill)]
                steps = [_reads(miss), _reads(source, " instead"), _sends(update)]
                steps += [_sends(removal, " to update the cache") for removal in removals[:1]]
                return Diagnosis(Cause.STALE_CACHE_FILL, fill, [*steps, _sends(fill, " with the old value")])
    return None


def _race(case: _Case) -> Diagnosis | None:
    """The sender read data, another client changed it, and the sender then wrote without reading it again."""
    write = case.late_write
    rivals = evidence.lasting_writes(case.overtaking)
    reads = [request for request in case.before if not request.message.is_write or request.is_refused]
    pairs = [(read, rival) for read in reads for rival in rivals if read.conflicts_with(rival)]
    if write is not None and pairs:
        # The held write may only precede the one that does the harm, as an upload precedes its manifest.
        following = takewhile(lambda request: request.message.is_write, case.after)
        writes = [
            write,
            *(request for request in following if request.has_changed_data and not vocabulary.is_commit(request)),
        ]
        triples = [(*pair, candidate) for candidate in writes for pair in pairs]
        read, rival, write = max(triples, key=lambda triple: _overwrites(triple[2], triple[1]))
    elif interleaving := evidence.find_interleaving(case.trace):  # The hold has moved a request into another's gap.
        read, rival, write = interleaving
    else:
        return None
    has_extra_record = any(entry.is_whole_record and entry.is_surplus for entry in case.damage)
    has_lost_entry = any(not entry.is_whole_record and entry.is_shortfall for entry in case.damage)
    is_lost = _overwrites(write, rival) and not has_extra_record and (has_lost_entry or not read.is_miss)
    remark = ", which overwrites that change" if is_lost else ", although what it read is no longer true"
    steps = [_reads(read), _sends(rival), _sends(write, remark)]
    return Diagnosis(Cause.LOST_UPDATE if is_lost else Cause.CHECK_THEN_ACT, write, steps)


def _overwrites(write: Request, rival: Request) -> bool:
    """Return whether two writes concern one record. Without keys, as in SQL, their conditions must be equal."""
    if not write.conflicts_with(rival) or vocabulary.is_insertion(write):
        return False
    conditions = {request.message.summary.upper().partition(" WHERE ")[2] for request in (write, rival)}
    return bool(write.message.keys) or len(conditions) == 1


# -- a request failed, or its sender was killed ------------------------------------------------------------------------


def _special_reply(case: _Case) -> Diagnosis | None:
    """The service gave a legal answer that is not the usual one."""
    action, hit = case.fault.action, case.hit
    if action not in hit.offered:
        return None
    remedy = hit.rule_for(action).remedy
    if action.kind == Kind.STALE_READS:
        is_index = hit.message.protocol == "dynamodb" and "index " in hit.message.shape
        return Diagnosis(Cause.STALE_READ, hit, [case.fault_step], remedy=INDEX_REMEDY if is_index else remedy)
    if action.kind == Kind.REORDER:
        return Diagnosis(Cause.ASSUMED_ORDER, hit, [case.fault_step], remedy=remedy)
    is_cut = action.kind == Kind.CUT_REPLY and not hit.message.is_write and not _acknowledges_anyway(case)
    is_partial = (action.kind in (Kind.PARTIAL, Kind.SHORT_PAGE) and action.mode != "repeat") or is_cut
    if is_partial and (case.damage or not evidence.was_followed_up(case.fault, case.trace, case.clean)):
        return Diagnosis(Cause.IGNORED_PARTIAL_RESULT, hit, [case.fault_step], remedy=remedy)
    return None


def _forgotten_compensation(case: _Case) -> Diagnosis | None:
    compensation = evidence.find_compensation(case.fault, case.trace, case.clean)
    if (
        compensation is None
        or not compensation.forgotten
        or any(entry.change is Change.DOUBLED for entry in case.damage)
    ):
        return None
    forgotten = compensation.forgotten[-1]
    effect = next((own for own in (case.hit, *case.before) if own.point.shape == forgotten.point.shape), None)
    steps = [*([_sends(effect)] if effect and effect is not case.hit else []), case.fault_step]
    steps.append(_sends(compensation.handler[0], f" to compensate, but does not undo {describe_request(forgotten)}"))
    harm = f"{describe_request(forgotten)} has taken effect in {forgotten.message.protocol}, and nothing undoes it"
    return Diagnosis(Cause.FORGOTTEN_COMPENSATION, case.hit, steps, harm)


def _repeated_work(case: _Case) -> Diagnosis | None:
    """A write took effect more often than in a clean run. The bug is in the process whose write did the damage."""
    if case.damage and all(entry.change is Change.MISSING for entry in case.damage):
        return None
    excess = [
        write for write in evidence.excess_writes(case.trace, case.clean) if case.clean.is_application_write(write)
    ]

    def is_harmful(write: Request) -> bool:
        return any(vocabulary.touches(write, entry.record) for entry in case.damage)

    # A message that was sent twice is legal for its consumer, so a later write is to blame if there is one.
    candidates = [write for write in excess if is_harmful(write)] or excess
    write = max(candidates, key=lambda write: write.point.shape != case.hit.point.shape, default=None)
    if write is None:
        return None
    if write.point.shape == case.hit.point.shape and evidence.is_applied_twice(case.fault, case.trace):
        write = case.trace.attempts(case.fault)[-1]  # In a loop, the last write of the shape is a later call.
    is_own_retry = write in case.trace.retries.get(case.fault, ())
    receipts = [
        own for own in case.trace.requests_before(write) if own.actor == write.actor and vocabulary.is_receipt(own)
    ]
    is_redelivered = bool(receipts) and (write.actor != case.hit.actor or receipts[-1] in (case.hit, *case.after))
    if is_redelivered and not is_own_retry:
        steps = [Step(receipts[-1], "receives a message that was already handled"), _sends(write, " once more")]
        is_named = case.hit is receipts[-1] or case.fault.action.kind in HOLDS
        return Diagnosis(Cause.NON_IDEMPOTENT_CONSUMER, write, steps if is_named else [case.fault_step, *steps])
    if case.fault.action.kind in HOLDS or _was_abandoned(case):
        return None
    remedy = (
        case.hit.rule_for(case.fault.action).remedy if is_own_retry and case.fault.action in case.hit.offered else ""
    )
    steps = [case.fault_step, _sends(write, " again, so it takes effect twice")]
    return Diagnosis(Cause.NON_IDEMPOTENT_RETRY, write, steps, remedy=remedy)


def _was_abandoned(case: _Case) -> bool:
    """Return whether the hit call had no effect and was not made again. A further write is then a handler's."""
    shape = case.hit.point.shape
    has_failed = evidence.has_failed_for_caller(case.fault, case.trace) and not case.hit.has_changed_data
    return has_failed and not case.has_died and case.trace.count_of(shape) <= case.clean.latest.count_of(shape)


def _redelivered_during_hold(case: _Case) -> Diagnosis | None:
    """The held write is the second effect of a message that another worker has handled meanwhile."""
    has_expired = any(expiry.actor == case.hit.actor for expiry in case.trace.incidents(IncidentKind.EXPIRY))
    receipt = next(filter(vocabulary.is_receipt, case.before), None)
    redelivery = next(filter(vocabulary.is_receipt, case.overtaking), None)
    excess = list(filter(case.clean.is_application_write, evidence.excess_writes(case.trace, case.clean)))
    if not (has_expired and receipt and redelivery and excess):
        return None
    steps = [
        Step(receipt, "receives a message, and pauses until it is delivered again"),
        Step(redelivery, "handles it"),
    ]
    return Diagnosis(Cause.NON_IDEMPOTENT_CONSUMER, excess[0], [*steps, _sends(case.hit, " for the same message")])


def _delayed_retry(case: _Case) -> Diagnosis | None:
    """The back-off before a retry has left time for another client's write, as a hold would have."""
    first, *retries = case.trace.attempts(case.fault)
    if not retries or not retries[-1].has_changed_data or not case.trace.is_concurrent:
        return None
    last = retries[-1]
    between = [other for other in case.trace.requests_before(last) if other in case.trace.requests_after(first)]
    rivals = (other for other in evidence.lasting_writes(between) if other not in retries and _overwrites(last, other))
    rival = next(rivals, None)
    if rival is None or not any(entry.is_shortfall and vocabulary.touches(last, entry.record) for entry in case.damage):
        return None
    steps = [case.fault_step, _sends(rival), _sends(last, " again, which overwrites that change")]
    return Diagnosis(Cause.LOST_UPDATE, last, steps)


def _refused_retry(case: _Case) -> Diagnosis | None:
    first, *retries = case.trace.attempts(case.fault)
    # All commits look alike, so what seems to be a retry belongs to another transaction.
    is_refused = bool(retries) and retries[-1].is_refused and not case.has_died and not vocabulary.is_commit(first)
    if not (case.fault.action.hides_success and first.has_changed_data and is_refused):
        return None
    steps = [case.fault_step, Step(retries[-1], "retries, is refused because of its first attempt, and believes that")]
    return Diagnosis(Cause.RETRY_REFUSED, first, steps)


def _acknowledges_anyway(case: _Case) -> Request | None:
    """Return the acknowledgement that follows a call which failed for good."""
    if case.has_died or not evidence.has_failed_for_caller(case.fault, case.trace):
        return None
    following = next((own for own in case.after if own.attempt == 1 and own.message.is_write), None)
    return following if following and vocabulary.is_acknowledgement(following) else None


def _early_acknowledgement(case: _Case) -> Diagnosis | None:
    if not case.missing and not any(entry.change is Change.MISSING for entry in case.damage):
        return None
    lost = f", so its {describe_request(case.missing[0]) if case.missing else 'work'} never happens"
    acknowledgement = _acknowledges_anyway(case)
    if acknowledgement and not case.hit.has_changed_data:
        steps = [case.fault_step, _sends(acknowledgement, f" all the same{lost}")]
        return Diagnosis(Cause.EARLY_ACKNOWLEDGEMENT, acknowledgement, steps)
    latest = next(
        (own for own in (case.hit, *case.before) if own.has_changed_data and not case.clean.is_about_lock(own)), None
    )
    if latest is None or not (vocabulary.is_pop(latest) or vocabulary.is_acknowledgement(latest)):
        return None
    removal = [] if latest is case.hit else [_sends(latest, ", which removes the job")]
    last = case.fault_step._replace(clause=f"{case.fault_step.clause}. The job is gone from the queue{lost}")
    return Diagnosis(Cause.EARLY_ACKNOWLEDGEMENT, latest, [*removal, last])


def _lost_pop(case: _Case) -> Diagnosis | None:
    """The lost reply had the only copy of an entry. The data cannot show that if the queue ends up empty anyway."""
    first, *retries = case.trace.attempts(case.fault)
    if not (vocabulary.is_pop(first) and case.fault.action.hides_success and first.has_changed_data):
        return None
    loss = Step(first, f"{'retries' if retries else 'goes on'}, but the entry that was in the lost reply is gone")
    return Diagnosis(Cause.EARLY_ACKNOWLEDGEMENT, first, [case.fault_step, loss])


def _unfinished_writes(case: _Case) -> Diagnosis | None:
    """A write is missing. Either an earlier one that belongs to it has stayed, or only an error was swallowed."""
    if not case.missing or not (
        case.has_died or case.fault.action.hides_success or evidence.has_failed_for_caller(case.fault, case.trace)
    ):
        return None
    missing = case.missing[0]
    own = [*reversed(case.before), case.hit]
    written = [write for write in evidence.lasting_writes(own) if case.clean.is_application_write(write)]
    partners = {step.point.shape for step in case.clean.earlier_steps(missing)}
    first = next((write for write in reversed(written) if write.point.shape in partners), None)
    has_failed_silently = not case.has_died and not case.hit.has_changed_data
    if first is None or (has_failed_silently and first.message.protocol == missing.message.protocol):
        if not has_failed_silently:
            return None
        step = case.fault_step._replace(clause=f"{case.fault_step.clause}, and it goes on as if that had succeeded")
        return Diagnosis(Cause.IGNORED_ERROR, case.hit, [step])
    last = case.fault_step._replace(clause=f"{case.fault_step.clause}, so {describe_request(missing)} never follows")
    if missing.point.shape == case.hit.point.shape:
        last = case.fault_step._replace(clause=f"{case.fault_step.clause}, and that write is never made up for")
    return Diagnosis(Cause.DUAL_WRITE, first, [*([] if first is case.hit else [_sends(first)]), last])


Rule = Callable[[_Case], Diagnosis | None]
HOLD_RULES: tuple[Rule, ...] = (
    _outlived_lock,
    _redelivered_during_hold,
    _stale_cache_fill,
    _paging_by_offset,
    _race,
    _repeated_work,
)
FAILURE_RULES: tuple[Rule, ...] = (
    _special_reply,
    _forgotten_compensation,
    _delayed_retry,
    _repeated_work,
    _refused_retry,
    _early_acknowledgement,
    _lost_pop,
    _unfinished_writes,
)
