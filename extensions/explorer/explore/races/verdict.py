"""Judge the outcome of two overlapped HTTP requests by the outcomes of their serial orders. Nothing here does I/O.

This is serial equivalence, as RaceDB checks it (Chen, Kwon and Lee, IEEE S&P 2025), with one allowance: a correct
application may refuse the loser of a race in a way that no serial order shows. `RULES` has the rows of the table in
docs/reference/exploration.md. The first rule that applies decides, and an outcome to which none applies is wrong.

For example, a coupon is redeemed twice. A alone gives 200 and one credit. A then B gives 200, 409 and one credit.

    200, 409, one credit    passes, as a serial order
    200, 500, one credit    warning: the loser fails, but the data is right
    200, 200, two credits   finding
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import cached_property, partial
from http import HTTPStatus

from tenfold.client.dump import Record
from tenfold.extensions.explorer.explore import evidence
from tenfold.extensions.explorer.explore.comparison.difference import describe_container
from tenfold.extensions.explorer.explore.judging.levels import Level
from tenfold.extensions.explorer.explore.races.beyond_stores import (
    CERTAIN_KINDS,
    describe_shared_values,
    describe_shortfall,
    describe_surplus,
)
from tenfold.extensions.explorer.explore.races.effects import Effect
from tenfold.extensions.explorer.explore.races.logs import LogUse
from tenfold.extensions.explorer.explore.races.serial import (
    Answer,
    Deviation,
    Outcome,
    SerialOrder,
    is_cache_entry,
    without_referring_rows,
)
from tenfold.extensions.explorer.gating.ids_and_times import mask_times
from tenfold.extensions.explorer.gating.plan import Lane
from tenfold.extensions.explorer.gating.routes import SAFE_METHODS
from tenfold.extensions.explorer.gating.trace import Request
from tenfold.extensions.explorer.in_process.pytest_plugin.messages import OutgoingKind

REDIRECTS_AFTER_FORM = (HTTPStatus.FOUND, HTTPStatus.SEE_OTHER)
DEADLOCK_DETECTED = "40P01"
"""The SQLSTATE with which Postgres aborts one transaction of a deadlock."""


class Harm(IntEnum):
    """What is wrong with an outcome, the worst first."""

    CHECK_FAILS = 1
    WRONG_DATA = 2
    """The stores have wrong data, or too much has left the application."""
    HALF_DONE = 3
    """A request failed or was refused, and some of its writes stay."""
    HANG = 4
    """A request never ends, although both end promptly in the serial orders."""
    DEADLOCK = 5
    LOSER_FAILS = 6
    BOTH_SUCCEED = 7
    BOTH_DELETE = 8
    TIMES_OR_ORDER = 9
    LOGGED_AGAIN = 10
    """A resent request has added only its entry to an access log."""

    @property
    def level(self) -> Level:
        if self <= Harm.HANG:
            return Level.FINDING
        return Level.WARNING if self <= Harm.BOTH_SUCCEED else Level.NOTE


@dataclass(frozen=True)
class Verdict:
    harm: Harm | None
    """None if the outcome passes."""
    closest: SerialOrder
    """The order that the outcome equals, or from which it differs least."""
    deviations: Sequence[Deviation] = ()
    beyond_stores: Sequence[str] = ()
    """A clause for each difference in what has left the application."""
    sends_too_little: bool = False


@dataclass(frozen=True)
class Trial:
    """An outcome with the serial orders that have run so far. More of them can only turn a harm into a milder one."""

    outcome: Outcome
    orders: Sequence[SerialOrder]
    logs: LogUse
    is_copy: bool
    """Whether B is a copy of A. The two are then interchangeable, and only A alone and A then B are run."""

    @cached_property
    def deviations(self) -> dict[SerialOrder, list[Deviation]]:
        return {order: order.compare_outcome(self.outcome) for order in self.orders}

    @property
    def pair_orders(self) -> list[SerialOrder]:
        return [order for order in self.orders if not order.is_alone]

    def has_data_of(self, order: SerialOrder) -> bool:
        return all(deviation.difference.is_reordering for deviation in self.deviations[order])

    def has_answers_of(self, order: SerialOrder) -> bool:
        raced, serial = self.outcome.answers, order.example.answers
        return raced == serial or (self.is_copy and list(raced.values()) == list(serial.values())[::-1])

    @cached_property
    def _statuses_alone(self) -> dict[Lane, int]:
        alone: dict[Lane, int] = {}
        for order in self.orders:
            if order.is_alone:
                alone |= order.example.statuses
        if self.is_copy and alone:
            alone[Lane.B] = alone[Lane.A]
        return alone

    @cached_property
    def answers(self) -> dict[Lane, Answer]:
        """Those of the outcome."""
        return _answers_of(self.outcome, self._statuses_alone)

    def refused_in(self, order: SerialOrder) -> set[Lane]:
        """Return the requests that a serial order refuses. The first of two copies gets the status of one alone."""
        usual = self._statuses_alone
        if self.is_copy:
            usual = dict.fromkeys(Lane, order.example.statuses[order.lanes[0]])
        return {lane for lane, answer in _answers_of(order.example, usual).items() if answer is Answer.REFUSAL}

    @cached_property
    def accepts_too_many(self) -> bool:
        """Whether both requests succeed, although every serial order refuses one."""
        do_both_succeed = len(self.lanes_with(Answer.SUCCESS)) == len(Lane)
        has_other_statuses = all(
            sorted(order.example.statuses.values()) != sorted(self.outcome.statuses.values())
            for order in self.pair_orders
        )
        is_always_refused = bool(self.pair_orders) and all(map(self._turns_one_away, self.pair_orders))
        return do_both_succeed and has_other_statuses and is_always_refused

    def _turns_one_away(self, order: SerialOrder) -> bool:
        """A used code may also get a 5xx, or a redirect to the login page where the race has had none."""
        raced, serial = set(self.outcome.statuses.values()), set(order.example.statuses.values())
        is_redirected = raced.isdisjoint(REDIRECTS_AFTER_FORM) and not serial.isdisjoint(REDIRECTS_AFTER_FORM)
        return bool(self.refused_in(order)) or is_redirected or Answer.FAILURE in order.example.answers.values()

    def lanes_with(self, *answers: Answer) -> list[Lane]:
        return [lane for lane, answer in self.answers.items() if answer in answers]

    @cached_property
    def losers(self) -> list[Lane]:
        """The requests that were refused or have failed, and that get another status when they run alone.

        A wrong password is refused in any case, so a lost count of such attempts is no fair loss of a race.
        """
        alone = self._statuses_alone
        unsuccessful = self.lanes_with(Answer.REFUSAL, Answer.FAILURE)
        return [lane for lane in unsuccessful if lane in alone and alone[lane] != self.outcome.statuses[lane]]

    def order_without(self, loser: Lane) -> SerialOrder | None:
        """Return an order with this outcome's data in which the loser is refused or absent, and the other is alike."""
        (winner,) = set(Lane) - {loser}
        for order in self.orders:
            for order_winner, order_loser in self._roles(winner, loser):
                answers = order.example.answers
                is_alike = answers.get(order_winner) is self.outcome.answers[winner]
                if is_alike and answers.get(order_loser) is not Answer.SUCCESS and self._differs_only_in_logs(order):
                    return order
        return None

    def _roles(self, winner: Lane, loser: Lane) -> Iterator[tuple[Lane, Lane]]:
        yield winner, loser
        if self.is_copy:
            yield loser, winner

    def _differs_only_in_logs(self, order: SerialOrder) -> bool:
        """The loser may have left entries in a log, but never more than some serial order has."""
        counts = self.outcome.effects.counts()

        def is_log_entry(deviation: Deviation) -> bool:
            record = deviation.difference.record
            place = (describe_container(record), deviation.effect)
            is_within_bounds = any(counts[place] <= other.example.effects.counts()[place] for other in self.orders)
            return deviation.effect is not Effect.DELETED and self.logs.is_in_log(record) and is_within_bounds

        return all(entry.difference.is_reordering or is_log_entry(entry) for entry in self.deviations[order])


def _answers_of(outcome: Outcome, statuses_alone: Mapping[Lane, int]) -> dict[Lane, Answer]:
    """A form that redirects on success is refused by showing it again, with a 200."""
    answers = outcome.answers
    for lane, status in outcome.statuses.items():
        if status == HTTPStatus.OK and statuses_alone.get(lane) in REDIRECTS_AFTER_FORM:
            answers[lane] = Answer.REFUSAL
    return answers


def find_deadlock(outcome: Outcome) -> Request | None:
    requests = (request for http in outcome.requests.values() for request in http.requests)
    return next((request for request in requests if request.outcome == DEADLOCK_DETECTED), None)


def _equals_serial_order(trial: Trial) -> Verdict | None:
    """Statuses and data are those of a serial order, apart from times and the order of equal records."""
    if trial.accepts_too_many:
        return None
    equal = [order for order in trial.pair_orders if trial.has_answers_of(order) and trial.has_data_of(order)]
    for order in equal:
        has_same_times = any(sample.effects.retimed == trial.outcome.effects.retimed for sample in order.samples)
        if has_same_times and not trial.deviations[order]:
            return Verdict(None, order)
    return Verdict(Harm.TIMES_OR_ORDER, equal[0], trial.deviations[equal[0]]) if equal else None


def _loser_leaves_nothing(trial: Trial) -> Verdict | None:
    """One request is refused or fails, and the data is that of the other alone."""
    for loser in trial.losers:
        if order := trial.order_without(loser):
            return Verdict(_harm_of_losing(trial, order), order)
    return None


def _winner_removes_losers_work(trial: Trial) -> Verdict | None:
    """One request fails because the other deletes what it has just created, as that would have done afterwards.

    Alone, the winner finds nothing to delete, and so gets another status. Its data shows that the loser left nothing.
    """
    if len(trial.losers) != 1 or trial.is_copy:
        return None
    (loser,) = trial.losers
    (winner,) = set(Lane) - {loser}
    with_same_data = {order.lanes: order for order in trial.orders if trial.has_data_of(order)}
    serial = with_same_data.get((loser, winner))
    if serial is None or (winner,) not in with_same_data:
        return None
    is_winner_alike = serial.example.answers[winner] is trial.outcome.answers[winner]
    return Verdict(_harm_of_losing(trial, serial), serial) if is_winner_alike else None


def _both_leave_nothing(trial: Trial) -> Verdict | None:
    """Each request has lost to the other, as two optimistic writers may."""
    has_lasting_effect = bool(trial.outcome.effects.without(trial.logs.is_in_log))
    if len(trial.losers) < len(Lane) or has_lasting_effect:
        return None
    return Verdict(_harm_of_losing(trial, None), trial.orders[0])


def _harm_of_losing(trial: Trial, order: SerialOrder | None) -> Harm | None:
    if find_deadlock(trial.outcome):
        return Harm.DEADLOCK
    usual_failures = list(order.example.answers.values()).count(Answer.FAILURE) if order else 0
    return Harm.LOSER_FAILS if len(trial.lanes_with(Answer.FAILURE)) > usual_failures else None


def _both_succeed(trial: Trial) -> Verdict | None:
    """Both succeed, and the data is that of a serial order which refuses one of them."""
    if trial.losers:
        return None
    for order in filter(trial.has_data_of, trial.pair_orders):
        only_deletes = {effect for effect, _ in trial.outcome.effects} == {Effect.DELETED}
        # Two callers that get different responses may each have got a session for one token.
        is_answered_alike = len({mask_times(http.response) for http in trial.outcome.requests.values()}) == 1
        is_harmless = only_deletes and (is_answered_alike or not trial.is_copy)
        return Verdict(Harm.BOTH_DELETE if is_harmless else Harm.BOTH_SUCCEED, order)
    return None


def _hangs(trial: Trial) -> Verdict | None:
    return Verdict(Harm.HANG, trial.orders[0]) if trial.outcome.unended else None


RULES: tuple[Callable[[Trial], Verdict | None], ...] = (
    _hangs,
    _equals_serial_order,
    _loser_leaves_nothing,
    _winner_removes_losers_work,
    _both_leave_nothing,
    _both_succeed,
)


def judge_overlap(trial: Trial) -> Verdict:
    """Judge two requests that have overlapped."""
    verdict = _judge_statuses_and_data(trial)
    if verdict.harm is Harm.HANG or _only_fills_cache(trial.outcome):
        return verdict
    outcome, orders = trial.outcome, trial.orders
    clauses = describe_surplus(outcome, orders, CERTAIN_KINDS) + describe_shared_values(outcome, trial.pair_orders)
    if clauses:
        return _with_harm(verdict, Harm.WRONG_DATA, clauses)
    if not trial.losers and (clauses := describe_shortfall(outcome, trial.pair_orders)):
        return replace(_with_harm(verdict, Harm.WRONG_DATA, clauses), sends_too_little=True)
    # A loser gets further than it does in a serial order, and so may well call a local function once more.
    uncertain = [] if trial.losers else describe_surplus(outcome, orders, [OutgoingKind.UNCERTAIN])
    if uncertain and not _is_finding(verdict):
        return _with_harm(verdict, Harm.BOTH_SUCCEED, uncertain)
    return verdict


def _only_fills_cache(outcome: Outcome) -> bool:
    """Two readers that miss a cache both fetch its value, such as an access token, and may need a POST for that."""
    only_reads = all(http.call.method in SAFE_METHODS for http in outcome.requests.values())
    call_kinds = (OutgoingKind.CALL, OutgoingKind.UNCERTAIN)
    only_calls = all(item.kind in call_kinds for http in outcome.requests.values() for item in http.outgoing)
    fills = [
        effect is Effect.ADDED and is_cache_entry(record, outcome.run.trace) and not _is_marker(record)
        for effect, record in outcome.effects
    ]
    return only_reads and only_calls and bool(fills) and all(fills)


def _is_marker(record: Record) -> bool:
    """A marker has only a flag or a masked current time. It records that a call was made, and not the call's result."""
    return not evidence.entry_content(record)


def _is_finding(verdict: Verdict) -> bool:
    return verdict.harm is not None and verdict.harm.level is Level.FINDING


def _with_harm(verdict: Verdict, harm: Harm, clauses: Sequence[str]) -> Verdict:
    """Add harm beyond the stores to a verdict on the data. The deviations of a mere note are no part of it."""
    if _is_finding(verdict):
        return replace(verdict, beyond_stores=clauses)
    return Verdict(harm, verdict.closest, beyond_stores=clauses)


def _judge_statuses_and_data(trial: Trial) -> Verdict:
    for rule in RULES:
        verdict = rule(trial)
        if verdict is not None:
            return verdict
    losers = trial.losers
    orders: Sequence[SerialOrder] = trial.pair_orders
    if losers:  # What a loser has left shows best beside the other one alone.
        orders = [order for order in trial.orders if order.is_alone and (trial.is_copy or order.lanes[0] not in losers)]
    closest = min(orders or trial.orders, key=lambda order: len(trial.deviations[order]))
    deviations = without_referring_rows(trial.deviations[closest])
    return Verdict(Harm.HALF_DONE if losers else Harm.WRONG_DATA, closest, deviations)


def judge_resend(trial: Trial) -> Verdict:
    """Judge a request that was sent again after its end. Its only serial order is A alone, whose data it must keep."""
    verdict = _judge_resent_data(trial)
    call = trial.outcome.requests[Lane.A].call
    # An idempotent method promises only the same state, and may notify someone each time (RFC 9110, section 9.2.2).
    may_notify_again = call.is_idempotent and not call.has_idempotency_key
    clauses = [] if may_notify_again else describe_surplus(trial.outcome, trial.orders, CERTAIN_KINDS)
    return _with_harm(verdict, Harm.WRONG_DATA, clauses) if clauses else verdict


def _judge_resent_data(trial: Trial) -> Verdict:
    (alone,) = trial.orders
    has_same_data = trial.has_data_of(alone)
    if not has_same_data and not _is_only_logged_again(trial, alone):
        return Verdict(Harm.WRONG_DATA, alone, trial.deviations[alone])
    first, second = trial.outcome.answers.values()
    if second is Answer.FAILURE and first is not Answer.FAILURE:
        return Verdict(Harm.LOSER_FAILS, alone)
    return Verdict(None, alone) if has_same_data else Verdict(Harm.LOGGED_AGAIN, alone, trial.deviations[alone])


def _is_only_logged_again(trial: Trial, alone: SerialOrder) -> bool:
    """If a request writes nothing but such entries, they are its product, such as payments.

    All webhooks of a suite may append to one ledger. So their log counts only if a request that reads appends too.
    """
    is_redelivered = not trial.outcome.requests[Lane.A].call.is_idempotent
    is_entry = partial(trial.logs.is_in_access_log, needs_reader=is_redelivered)
    has_other_effect = bool(alone.example.effects.without(is_entry))
    return has_other_effect and all(is_entry(deviation.difference.record) for deviation in trial.deviations[alone])
