"""Name the cause of a race between two HTTP requests, if the trace shows each of its steps. This changes no verdict.

Most races are a *stale decision*: one request reads, the other's write takes effect, and the first one then writes on
the strength of what it read. The serial order in which that request goes second shows what it should have done:

    it does not send that write at all      check then act
    it writes the record that it has read   lost update
    it fills a cache entry                  stale cache fill

Without such steps the cause is unknown, and the explanation lists the writes to the wrong data and the stores' errors.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from tenfold.chaos.base.report.markup import shorten
from tenfold.chaos.programs.explore import evidence, vocabulary
from tenfold.chaos.programs.explore.causes.catalog import UNKNOWN
from tenfold.chaos.programs.explore.causes.conflicts import deadlock
from tenfold.chaos.programs.explore.causes.races import check_then_act, lost_update, stale_cache_fill
from tenfold.chaos.programs.explore.causes.repeats import non_idempotent_retry
from tenfold.chaos.programs.explore.causes.steps import Step
from tenfold.chaos.programs.explore.diagnosis import Diagnosis
from tenfold.chaos.programs.explore.races import remedies
from tenfold.chaos.programs.explore.races.serial import is_cache_entry
from tenfold.chaos.programs.explore.races.verdict import Harm, Trial, Verdict, find_deadlock
from tenfold.chaos.programs.gating.ids_and_times import mask_ids
from tenfold.chaos.programs.gating.plan import Lane
from tenfold.chaos.programs.gating.trace import HttpRequest, Request, Status

STATEMENT_CHARACTERS_MAX = 110
RESULT_CHARACTERS_MAX = 70
FACTS_MAX = 8


class StaleDecision(NamedTuple):
    """`rival` took effect between `read` and `write`, which belong to the other request."""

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

    def serial_counterpart(self, request: Request) -> Request | None:
        """Return the same store request in the serial order in which its HTTP request goes second, if it is sent."""
        assert request.http is not None
        second = self._as_second(lane_of(request))
        point = next((point for point, own in request.http.requests_by_point().items() if own is request), None)
        return second.requests_by_point().get(point) if second is not None and point is not None else None

    def _as_second(self, lane: Lane) -> HttpRequest | None:
        lane = Lane.B if self.trial.is_copy else lane
        return next((order.example.requests[lane] for order in self.trial.pair_orders if order.lanes[-1] is lane), None)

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


def explain_overlap(trial: Trial, verdict: Verdict, held: Request) -> Diagnosis:
    race = Race(trial, verdict)
    if (victim := find_deadlock(trial.outcome)) and victim in race.requests:
        return _explain_deadlock(race, victim)
    diagnoses = (_explain_decision(race, decision) for decision in _stale_decisions(race))
    return next(filter(None, diagnoses), None) or _list_facts(race, held)


def explain_resend(trial: Trial, verdict: Verdict, first_write: Request) -> Diagnosis:
    race = Race(trial, verdict)
    for repeat in filter(race.touches_wrong_data, race.lasting):
        originals = (write for write in race.lasting if write.point.shape == repeat.point.shape)
        if lane_of(repeat) is Lane.B and lane_of(original := next(originals)) is Lane.A:
            steps = [_step(original), _step(repeat, ", so it takes effect twice")]
            assert repeat.http is not None
            return Diagnosis(non_idempotent_retry, repeat, steps, remedy=remedies.for_resend(repeat.http))
    return _list_facts(race, first_write)


def _stale_decisions(race: Race) -> Iterator[StaleDecision]:
    """Yield a decision for each harmful write that has one."""
    for write in _harmful_writes(race):
        own = race.of_lane(lane_of(write))
        reads = [read for read in own[: own.index(write)] if not read.message.is_write and read.status is Status.OK]
        decisions = [
            StaleDecision(read, rival, write)
            for read in reversed(reads)
            for rival in race.lasting
            if lane_of(rival) is not lane_of(write)
            and _writes_what_is_read(rival, read)
            and race.time_of(read) < race.time_of(rival) < race.time_of(write)
            and race.serial_counterpart(read) is not None
        ]
        if decisions:
            yield max(decisions, key=lambda decision: _weigh_evidence(race, decision))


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
    return bool(write.message.resources and read.message.resources) and write.conflicts_with(read)


def _weigh_evidence(race: Race, decision: StaleDecision) -> tuple[bool, bool, bool]:
    """The read that mattered gets another answer in the serial order. A reply shows only the start of its first row."""
    read, serial_read = decision.read, race.serial_counterpart(decision.read)
    assert serial_read is not None
    is_same_data = _writes_what_is_read(decision.write, read)
    return read.is_miss != serial_read.is_miss, mask_ids(read.result) != mask_ids(serial_read.result), is_same_data


def _explain_decision(race: Race, decision: StaleDecision) -> Diagnosis | None:
    read, rival, write = decision
    is_same_data = _writes_what_is_read(write, read)
    if race.fills_wrong_cache_entry(write) and not is_same_data:
        cause, remark = stale_cache_fill, ", which stores what it read before"
    elif write.status is Status.ERROR or not race.is_serially_applied(write):
        cause = check_then_act
        remark = "" if write.status is Status.ERROR else f", which has no effect or is not sent after {lane_of(rival)}"
        if write.has_changed_data and race.serial_counterpart(write) is None:
            remark = f", which it does not send if it runs after {lane_of(rival)}"
    elif is_same_data and vocabulary.is_insertion(write):
        cause, remark = check_then_act, ", without knowing of that"
    elif is_same_data:
        cause, remark = lost_update, ", without knowing of that"
    else:
        return None
    is_uncommitted = race.requests.index(rival) < race.requests.index(read)
    steps = [_step(read), _step(rival, ", and commits later" if is_uncommitted else ""), _step(write, remark)]
    if is_uncommitted:
        steps[0], steps[1] = steps[1], steps[0]
    own = race.of_lane(lane_of(write))
    remedy = remedies.for_stale_decision(cause, read, rival, write, own[own.index(read) + 1 : own.index(write)])
    return Diagnosis(cause, write, steps, remedy=remedy)


def _explain_deadlock(race: Race, victim: Request) -> Diagnosis:
    """Show the last two locks of each request: the one that it holds, and the one that it waits for."""
    locks = [request for request in race.requests if request.message.is_write or request.message.may_block]
    earlier = locks[: locks.index(victim)] if victim in locks else []
    held = [[lock for lock in earlier if lane_of(lock) is lane][-1:] for lane in Lane]
    waiting = [lock for lock in locks[len(earlier) :] if lane_of(lock) is not lane_of(victim)][:1]
    shown = sorted({*held[0], *held[1], victim, *waiting}, key=race.requests.index)
    return Diagnosis(deadlock, victim, list(map(_step, shown)))


def _list_facts(race: Race, culprit: Request) -> Diagnosis:
    def is_notable(request: Request) -> bool:
        is_write = request.message.is_write and not vocabulary.is_commit(request)
        is_relevant = race.touches_wrong_data(request) or not race.verdict.deviations
        return request.status is Status.ERROR or (is_write and is_relevant)

    facts: Sequence[Request] = list(filter(is_notable, race.requests))[:FACTS_MAX]
    remedy = remedies.HALF_DONE if race.verdict.harm is Harm.HALF_DONE else remedies.UNKNOWN
    return Diagnosis(UNKNOWN, culprit, list(map(_step, facts)), remedy=remedy)


def _step(request: Request, remark: str = "") -> Step:
    """Quote the request itself, since it is all that locates the code if its line is unknown."""
    clause = f"sends `{shorten(request.message.summary, STATEMENT_CHARACTERS_MAX)}`"
    result = shorten(request.result, RESULT_CHARACTERS_MAX)
    if request.status is Status.ERROR:
        clause += f", and gets the error {request.outcome} {result}".rstrip()
    elif request.is_miss:
        clause += ", and changes nothing" if request.message.is_write else ", and finds nothing"
    elif not request.message.is_write and result:
        clause += f", and gets `{result}`"
    return Step(request, clause + remark)
