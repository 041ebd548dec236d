"""Name the cause of a race between two HTTP requests, if the trace shows each of its steps. This changes no verdict.

Most races are a *stale decision*: one request reads, the other's write takes effect, and the first one then writes on
the strength of what it read. The serial order in which that request goes second shows what it should have done:

    it does not send that write at all      check then act
    it writes the record that it has read   lost update
    it fills a cache entry                  stale cache fill
    it writes newer values elsewhere        check then act

Two variants have the same cause. The other's write may come only after the decision, although the serial order has it
before the read. And a request may fail without any write, because a row that it has read is gone when it looks again.

Without such steps the cause is unknown, and the explanation lists the writes to the wrong data and the stores' errors.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

from tenfold.chaos.base.report.markup import shorten
from tenfold.chaos.programs.explore import evidence, vocabulary
from tenfold.chaos.programs.explore.causes import operations
from tenfold.chaos.programs.explore.causes.addressing import names_same_row, overlaps
from tenfold.chaos.programs.explore.causes.catalog import UNKNOWN
from tenfold.chaos.programs.explore.causes.conflicts import deadlock
from tenfold.chaos.programs.explore.causes.races import check_then_act, lost_update, stale_cache_fill
from tenfold.chaos.programs.explore.causes.repeats import non_idempotent_retry
from tenfold.chaos.programs.explore.causes.steps import Step
from tenfold.chaos.programs.explore.explaining.diagnosis import Diagnosis
from tenfold.chaos.programs.explore.judging.masking import leaves, to_text
from tenfold.chaos.programs.explore.races import remedies
from tenfold.chaos.programs.explore.races.effects import Effect
from tenfold.chaos.programs.explore.races.serial import Answer, is_cache_entry
from tenfold.chaos.programs.explore.races.statements import quote_statement
from tenfold.chaos.programs.explore.races.verdict import Harm, Trial, Verdict, find_deadlock
from tenfold.chaos.programs.gating import sql
from tenfold.chaos.programs.gating.ids_and_times import mask_ids
from tenfold.chaos.programs.gating.plan import Lane
from tenfold.chaos.programs.gating.trace import HttpRequest, Request, Status
from tenfold.client.dump import Record

RESULT_CHARACTERS_MAX = 70
FACTS_MAX = 8
UNIQUE_VIOLATION = "23505"


class StaleDecision(NamedTuple):
    """`rival` changes what `read` has found. `write` follows that read in the other request, and does the harm."""

    read: Request
    rival: Request
    write: Request


@dataclass(frozen=True)
class Race:
    """The store requests of an overlapped pair, beside those of its serial orders."""

    trial: Trial
    verdict: Verdict

    @cached_property
    def requests(self) -> list[Request]:
        """Those of both lanes, in the order in which they were answered."""
        answered = self.trial.outcome.run.trace.requests
        return [request for request in answered if request.http is not None and request.http.lane is not None]

    @cached_property
    def lasting(self) -> list[Request]:
        return evidence.lasting_writes(self.requests)

    def of_lane(self, lane: Lane) -> list[Request]:
        return [request for request in self.requests if lane_of(request) is lane]

    def time_of(self, request: Request) -> int:
        """Return the position at which others could see a request's effect. In a transaction, that is its commit."""
        position = self.requests.index(request)
        if request not in self.lasting or not request.message.in_transaction:
            return position
        later = enumerate(self.requests[position:], position)
        return next(at for at, other in later if vocabulary.is_commit(other) and other.connection == request.connection)

    def precedes(self, first: Request, second: Request) -> bool:
        """Return whether one request was answered before another, whenever their transactions commit."""
        return self.requests.index(first) < self.requests.index(second)

    def reads_before(self, request: Request) -> list[Request]:
        """Return the answered reads that its HTTP request has sent before it, the latest first."""
        own = self.of_lane(lane_of(request))
        earlier = reversed(own[: own.index(request)])
        return [read for read in earlier if not read.message.is_write and read.status is Status.OK]

    def serial_counterpart(self, request: Request) -> Request | None:
        """Return the same store request in the serial order in which its HTTP request goes second, if it is sent."""
        return next(reversed(self._serial_counterparts(request)), None)

    def _serial_counterparts(self, request: Request) -> list[Request]:
        """Return it for each run of that order."""
        lane = Lane.B if self.trial.is_copy else lane_of(request)
        samples = (sample for order in self.trial.pair_orders if order.lanes[-1] is lane for sample in order.samples)
        return list(filter(None, (_counterpart_in(sample.requests[lane], request) for sample in samples)))

    def is_answered_otherwise(self, read: Request) -> bool:
        """Return whether a read gets another answer in the serial order in which its HTTP request goes second."""
        counterparts = self._serial_counterparts(read)
        if not counterparts:
            return False
        if read.is_miss != counterparts[-1].is_miss:
            return True
        # A reply shows the start of its first row. Its numbers count only if the serial runs agree on them.
        results = {counterpart.result for counterpart in counterparts}
        if len(counterparts) > 1 and len(results) == 1:
            return read.result not in results
        return mask_ids(read.result) not in map(mask_ids, results)

    def is_serially_applied(self, write: Request) -> bool:
        counterpart = self.serial_counterpart(write)
        return counterpart is not None and counterpart.has_changed_data

    def touches_wrong_data(self, request: Request) -> bool:
        records = (deviation.difference.record for deviation in self.verdict.deviations)
        return any(vocabulary.touches(request, record, mask_ids) for record in records)

    def fills_wrong_cache_entry(self, write: Request) -> bool:
        records = (deviation.difference.record for deviation in self.verdict.deviations)
        trace = self.trial.outcome.run.trace
        return any(vocabulary.touches(write, record, mask_ids) and is_cache_entry(record, trace) for record in records)


def lane_of(request: Request) -> Lane:
    assert request.http is not None and request.http.lane is not None
    return request.http.lane


def _counterpart_in(other: HttpRequest, request: Request) -> Request | None:
    """Return the store request that has the same place in another run of its HTTP request."""
    assert request.http is not None
    point = next((point for point, own in request.http.requests_by_point().items() if own is request), None)
    if point is None:
        return None
    if counterpart := other.requests_by_point().get(point):
        return counterpart
    # An ORM writes NULL and booleans into the text, so one statement may have another shape for other data.
    ours, theirs = (
        [own for own in http.requests if own.point.shape._replace(form="") == point.shape._replace(form="")]
        for http in (request.http, other)
    )
    return theirs[ours.index(request)] if len(ours) == len(theirs) else None


def explain_overlap(trial: Trial, verdict: Verdict, held: Request) -> Diagnosis:
    race = Race(trial, verdict)
    if verdict.harm is Harm.HANG:
        return _list_last_steps(race, held)
    if (victim := find_deadlock(trial.outcome)) and victim in race.requests:
        return _explain_deadlock(race, victim)
    return next(filter(None, _explanations(race)), None) or _list_facts(race, held)


def _explanations(race: Race) -> Iterator[Diagnosis | None]:
    """Yield the possible causes, the most direct first."""
    # A write that was sent before its rival, and only commits after it, makes a story that is harder to follow.
    for decision in sorted(_stale_decisions(race), key=lambda entry: race.precedes(entry.write, entry.rival)):
        yield _explain_decision(race, decision)
    for decision in _early_decisions(race):
        yield _explain_early_decision(race, decision)
    for decision in _stale_copies(race):
        yield _explain_stale_copy(race, decision)
    for loser in race.trial.losers:
        yield _explain_vanished_row(race, loser)


def explain_resend(trial: Trial, verdict: Verdict, first_write: Request) -> Diagnosis:
    race = Race(trial, verdict)
    for repeat in filter(race.touches_wrong_data, race.lasting):
        originals = (write for write in race.lasting if write.point.shape == repeat.point.shape)
        if lane_of(repeat) is Lane.B and lane_of(original := next(originals)) is Lane.A:
            steps = [_step(original), _step(repeat, ", so it takes effect twice")]
            assert repeat.http is not None
            return Diagnosis(non_idempotent_retry, repeat, steps, remedy=remedies.for_resend(repeat.http))
    facts = _list_facts(race, first_write)
    if verdict.harm is Harm.LOSER_FAILS:  # Nothing has overlapped, so no lock would help.
        return replace(facts, remedy=remedies.FAILED_REPEAT)
    return replace(facts, remedy=remedies.for_resend(trial.outcome.requests[Lane.A]))


def _stale_decisions(race: Race) -> Iterator[StaleDecision]:
    """Yield a decision for each harmful write that has one."""
    for write in _harmful_writes(race):
        if decision := _find_decision(race, write):
            yield decision


def _find_decision(race: Race, write: Request) -> StaleDecision | None:
    """Return the likeliest read behind `write` whose data the other request has changed in between."""
    decisions = [
        StaleDecision(read, rival, write)
        for read in race.reads_before(write)
        for rival in race.lasting
        if lane_of(rival) is not lane_of(write)
        and _writes_what_is_read(rival, read)
        and race.time_of(read) < race.time_of(rival)
        and (race.time_of(rival) < race.time_of(write) or race.precedes(rival, read))
        and race.serial_counterpart(read) is not None
    ]
    if write.outcome == UNIQUE_VIOLATION:  # Only a write to the same table can have taken the key.
        decisions = [entry for entry in decisions if entry.rival.message.resources[:1] == write.message.resources[:1]]
        alike = [entry for entry in decisions if entry.rival.message.operation == write.message.operation]
        decisions = alike or decisions
    return max(decisions, key=lambda decision: _weigh_evidence(race, decision), default=None)


def _early_decisions(race: Race) -> Iterator[StaleDecision]:
    """Yield the decisions that were made while the other request had begun to write, but not yet to what was read."""
    for write in _harmful_writes(race):
        if race.is_serially_applied(write) or not write.has_changed_data:
            continue
        others = [request for request in race.requests if lane_of(request) is not lane_of(write)]
        if not any(other in race.lasting and race.time_of(other) < race.time_of(write) for other in others):
            continue
        for read in filter(race.is_answered_otherwise, race.reads_before(write)):
            for rival in others:
                if _writes_what_is_read(rival, read) and race.time_of(write) < race.time_of(rival):
                    yield StaleDecision(read, rival, write)


def _stale_copies(race: Race) -> Iterator[StaleDecision]:
    """Yield the decisions whose write stores the old value of a field that the other request changes."""
    for write in filter(race.touches_wrong_data, reversed(race.lasting)):
        for rival in race.lasting:
            names = _copied_fields(race, write, rival) if lane_of(rival) is not lane_of(write) else ()
            for read in race.reads_before(write):
                is_stale = _writes_what_is_read(rival, read) and race.time_of(read) < race.time_of(rival)
                is_of_same_row = names_same_row(read, rival) or race.is_answered_otherwise(read)
                if is_stale and is_of_same_row and any(_may_return_field(read, name) for name in names):
                    yield StaleDecision(read, rival, write)


def _copied_fields(race: Race, write: Request, rival: Request) -> set[str]:
    """Return the wrong fields of `write` that have the name and the former value of a field that `rival` changes."""
    outcome = race.trial.outcome
    assert outcome.run.trace.pair is not None

    def fields_of(records: Iterable[Record], request: Request) -> set[tuple[str, str]]:
        touched = (record for record in records if vocabulary.touches(request, record, mask_ids))
        return {(path[-1], to_text(value)) for record in touched for path, value in leaves(record.value) if path}

    differences = [deviation.difference for deviation in race.verdict.deviations]
    wrong = {difference.path.rpartition(".")[2] for difference in differences}
    changed = {name for name, _ in fields_of(outcome.effects.records[Effect.CHANGED], rival)}
    written = fields_of((difference.record for difference in differences), write)
    return {name for name, _ in written & fields_of(outcome.run.trace.pair.before, rival)} & wrong & changed


def _may_return_field(read: Request, name: str) -> bool:
    columns = sql.structure_of(read.message).returned_columns
    return not read.is_miss and (columns is None or name in columns)


def _harmful_writes(race: Race) -> list[Request]:
    """Return the writes that a store rejected, then those to the wrong data, or else those that no serial order has."""
    writes = [request for request in race.requests if request.message.is_write]
    rejected = [write for write in writes if write.status is Status.ERROR and lane_of(write) in race.trial.losers]
    if race.verdict.deviations:
        return [*rejected, *filter(race.touches_wrong_data, race.lasting)]
    unusual = (write for write in writes if not vocabulary.is_commit(write) and not race.is_serially_applied(write))
    return [*rejected, *unusual]


def _writes_what_is_read(write: Request, read: Request) -> bool:
    """A request without resources conflicts with all others, which shows nothing."""
    return bool(write.message.resources and read.message.resources) and write.message.is_write and overlaps(write, read)


def _weigh_evidence(race: Race, decision: StaleDecision) -> tuple[bool, ...]:
    """The read that mattered gets another answer in the serial order."""
    read, serial_read = decision.read, race.serial_counterpart(decision.read)
    assert serial_read is not None
    is_same_data = _writes_what_is_read(decision.write, read)
    is_same_row = names_same_row(read, decision.rival)
    is_other_answer = race.is_answered_otherwise(read)
    is_source_of_fill = is_other_answer and _fills_cache(race, decision)
    return is_source_of_fill, read.is_miss != serial_read.is_miss, is_same_row, is_other_answer, is_same_data


def _fills_cache(race: Race, decision: StaleDecision) -> bool:
    """Return whether the write may store in a cache what the read has found elsewhere. An increment stores nothing."""
    read, _, write = decision
    is_copy = write.message.operation not in vocabulary.INCREMENTS and not _writes_what_is_read(write, read)
    return is_copy and race.fills_wrong_cache_entry(write)


def _explain_decision(race: Race, decision: StaleDecision) -> Diagnosis | None:
    read, rival, write = decision
    is_same_data = _writes_what_is_read(write, read)
    own = race.of_lane(lane_of(write))
    lost_claims = remedies.lost_claims(rival, own[own.index(read) + 1 : own.index(write)])
    if _fills_cache(race, decision):
        cause, remark = stale_cache_fill, ", which stores what it read before"
    elif write.status is Status.ERROR or not race.is_serially_applied(write):
        cause = check_then_act
        remark = "" if write.status is Status.ERROR else f", which has no effect or is not sent after {lane_of(rival)}"
        if write.has_changed_data and race.serial_counterpart(write) is None:
            remark = f", which it does not send if it runs after {lane_of(rival)}"
    elif is_same_data and operations.only_inserts(write):
        cause, remark = check_then_act, ", without knowing of that"
    elif is_same_data:
        cause, remark = lost_update, ", without knowing of that"
    elif lost_claims:
        cause, remark = check_then_act, " all the same"
    else:
        return None
    steps = [
        _step(read),
        _step(rival, ", and commits later" if race.precedes(rival, read) else ""),
        *map(_step, lost_claims[:1]),
        _step(write, f", and commits only after {lane_of(rival)}" if race.precedes(write, rival) else remark),
    ]
    steps.sort(key=lambda step: race.requests.index(step.request))
    remedy = remedies.for_stale_decision(cause, read, rival, write, own)
    if race.precedes(rival, read) and _unlocks_before_commit(race, rival):
        remedy = remedies.EARLY_UNLOCK
    return Diagnosis(cause, write, steps, remedy=remedy)


def _unlocks_before_commit(race: Race, write: Request) -> bool:
    """Return whether a request writes to a lock in another store between a write under that lock and its commit."""
    own = race.of_lane(lane_of(write))
    locks = [request for request in own[: own.index(write)] if request.holdings]
    before_commit = (later for later in own[own.index(write) :] if race.requests.index(later) < race.time_of(write))
    return any(
        later.has_changed_data and _writes_what_is_read(later, lock) for later in before_commit for lock in locks
    )


def _explain_early_decision(race: Race, decision: StaleDecision) -> Diagnosis:
    read, rival, write = decision
    steps = [
        _step(read),
        _step(write, f", which has no effect or is not sent if it runs after {lane_of(rival)}"),
        _step(rival, f". That is too late for the read of {lane_of(read)}"),
    ]
    remedy = remedies.for_stale_decision(check_then_act, read, rival, write, race.of_lane(lane_of(write)))
    return Diagnosis(check_then_act, write, steps, remedy=remedy)


def _explain_stale_copy(race: Race, decision: StaleDecision) -> Diagnosis:
    read, rival, write = decision
    is_uncommitted = race.requests.index(rival) < race.requests.index(read)
    steps = [
        _step(read),
        _step(rival, ", and commits later" if is_uncommitted else ""),
        _step(write, f", with values that {lane_of(rival)} replaces"),
    ]
    steps.sort(key=lambda step: race.requests.index(step.request))
    return Diagnosis(check_then_act, write, steps, remedy=remedies.for_stale_copy(read))


def _explain_vanished_row(race: Race, loser: Lane) -> Diagnosis | None:
    """Explain a request that fails right after a statement has missed the row that an earlier read has found."""
    if race.verdict.harm is not Harm.LOSER_FAILS or race.trial.outcome.answers[loser] is not Answer.FAILURE:
        return None
    last = next((request for request in reversed(race.of_lane(loser)) if not vocabulary.is_commit(request)), None)
    decision = _find_decision(race, last) if last is not None and last.is_miss else None
    if last is None or decision is None or decision.read.is_miss or not _writes_what_is_read(decision.rival, last):
        return None
    steps = [_step(decision.read), _step(decision.rival), _step(last, f". {loser} then fails")]
    return Diagnosis(check_then_act, last, steps, remedy=remedies.VANISHED_ROW)


def _explain_deadlock(race: Race, victim: Request) -> Diagnosis:
    """Show two locks of each request: the one that it waits for, and the one for which the other waits."""
    locks = [request for request in race.requests if request.message.is_write or request.message.may_block]
    earlier = locks[: locks.index(victim)] if victim in locks else []
    waiting = [lock for lock in locks[len(earlier) :] if lane_of(lock) is not lane_of(victim)][:1]
    steps: list[Step] = []
    for wanted in (victim, *waiting):
        held = [lock for lock in reversed(earlier) if lane_of(lock) is not lane_of(wanted) and overlaps(lock, wanted)]
        held.sort(key=lambda lock: not names_same_row(lock, wanted))
        steps += map(_step, held[:1])
    steps.sort(key=lambda step: race.requests.index(step.request))
    steps += [_step(lock, f", and waits for {lane_of(victim)}") for lock in waiting]
    return Diagnosis(deadlock, victim, [*steps, _step(victim)])


def _list_last_steps(race: Race, held: Request) -> Diagnosis:
    """List what each request of a pair that hangs has last taken, and what it has last sent."""
    steps: list[Step] = []
    for http in race.trial.outcome.requests.values():
        locks = [request for request in http.requests[:-1] if request.has_changed_data or request.message.may_block]
        steps += map(_step, locks[-1:])
        for last in http.requests[-1:]:
            steps.append(_step(last, ", and gets no reply" if last.status is Status.PENDING else ""))
    return Diagnosis(UNKNOWN, held, steps, remedy=remedies.HANG)


def _list_facts(race: Race, held: Request) -> Diagnosis:
    """List the writes to the wrong data, or else all, with the stores' errors and the last step of a loser."""
    last_of_losers = [request for lane in race.trial.losers for request in race.of_lane(lane)[-1:]]

    def is_notable(request: Request) -> bool:
        is_write = request.message.is_write and not vocabulary.is_commit(request)
        is_relevant = race.touches_wrong_data(request) if race.verdict.deviations else request.has_changed_data
        return request.status is Status.ERROR or request in last_of_losers or (is_write and is_relevant)

    facts: Sequence[Request] = list(filter(is_notable, race.requests))[:FACTS_MAX]
    remedy = remedies.HALF_DONE if race.verdict.harm is Harm.HALF_DONE else remedies.UNKNOWN
    # The held request differs among the holds that show one race, and each would add an id.
    culprit = next(filter(race.touches_wrong_data, race.lasting), None) or next(iter(last_of_losers), held)
    return Diagnosis(UNKNOWN, culprit, list(map(_step, facts)), remedy=remedy)


def _step(request: Request, remark: str = "") -> Step:
    """Quote the request itself, since it is all that locates the code if its line is unknown."""
    clause = f"sends `{quote_statement(request)}`"
    result = shorten(request.result, RESULT_CHARACTERS_MAX)
    if request.status is Status.ERROR:
        clause += f", and gets the error {request.outcome} {result}".rstrip()
    elif request.is_miss:
        clause += ", and changes nothing" if request.message.is_write else ", and finds nothing"
    elif not request.message.is_write and result:
        clause += f", and gets `{result}`"
    return Step(request, clause + remark)
