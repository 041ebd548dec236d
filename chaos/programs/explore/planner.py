"""Derive plans from traces, and rank them by how often such a plan finds a bug. Nothing here does I/O or reads a clock.

Counting classes of calls instead of calls follows Rainmaker (NSDI 2023), and visiting them in rounds follows Legolas
(NSDI 2024).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import replace
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from tenfold.chaos.programs.explore import vocabulary
from tenfold.chaos.programs.explore.candidate import Candidate, Round, digest
from tenfold.chaos.programs.explore.evidence import CleanTraces
from tenfold.chaos.programs.gating.plan import HOLDS, Action, GateFault, Plan, PlannedFault, Point, Shape
from tenfold.chaos.programs.gating.trace import Operation, Request, Trace
from tenfold.chaos.programs.runtime.selection import Selection
from tenfold.cluster.faults.kinds import Kind

# A plan's rank is the sum of these costs.
LIKELY = 0
"""The fault splits or repeats a change of data, or is a behaviour of the service that programs often overlook."""
PLAUSIBLE = 1
LOCK_HOUSEKEEPING = 3
"""Locks come from tested libraries, and the bug is mostly in the write that they protect."""
SECOND_FAULT = 4
UNLIKELY = 5
"""The fault mostly does what another one at the same request does, or only makes the program retry or give up."""
UNSTABLE = 20
"""Not every clean run made the call, so it may not come again."""

RESOURCES_PER_OPERATION_MAX = 30
"""A program has fewer tables or kinds of key than this, so more names than this are values."""
RIVALS_MAX = 200
"""A request is tested for a conflict with at most this many calls of each shape and key, which keeps planning fast."""
ORDER_LENGTH_MAX = 12
"""How many calls a replay puts in order. A race involves a few, and each further one may fail to come."""
FAILURES = (Kind.ERROR, Kind.THROTTLE, Kind.LOSE_REPLY, GateFault.LOSE_REQUEST)
PLAIN_ERROR = Action(Kind.ERROR.value)
THROTTLE = Action(Kind.THROTTLE.value)
LOST_REPLY = Action(Kind.LOSE_REPLY.value)
RACE = Action(GateFault.RACE.value)
STALL = Action(GateFault.STALL.value)
CRASH_AFTER = Action(GateFault.CRASH_AFTER.value)
CRASH_BEFORE = Action(GateFault.CRASH_BEFORE.value)


class _Rivalry(IntEnum):
    """Who sent a conflicting request in a clean run."""

    NOBODY = 0
    SAME_CONNECTION = 1
    """Tasks and threads share pooled connections, so this may be a rival too."""
    OTHER_CLIENT = 2


class _Option(NamedTuple):
    """A fault that can happen at one request."""

    cost: int
    action: Action
    is_speculative: bool = False


def generic_operations(traces: Sequence[Trace]) -> set[Operation]:
    """Return the operations whose resources are values: there are many of them, or they change from run to run."""
    resources: dict[Operation, list[set[str]]] = defaultdict(lambda: [set() for _ in traces])
    for number, trace in enumerate(traces):
        for shape in trace.shapes:
            resources[shape.protocol, shape.operation][number].add(shape.resource)
    return {
        operation
        for operation, (first, *others) in resources.items()
        if len(first) > RESOURCES_PER_OPERATION_MAX or any(first - other and other - first for other in others)
    }


def serial_orders(trace: Trace) -> list[Plan]:
    """Return a plan for each actor in which it starts late. Their results are as valid as that of a clean run."""
    if not trace.is_concurrent:
        return []
    return [(PlannedFault(Point(Shape(actor)), Action(GateFault.LATE_START.value)),) for actor in sorted(trace.actors)]


def plan_to_repeat(trace: Trace) -> Plan:
    """Return the faults that took effect. After a hold, the plan also fixes the order of the conflicting calls."""
    *earlier, last = trace.hits
    held = trace.hits[last]
    if last.action.kind not in HOLDS or last.order:
        return (*earlier, last)
    overtaking = trace.requests_overtaking(held)
    before = trace.requests_before(trace.arrival_of(held))
    # The number of a refused claim or a poll varies from run to run, and so do those of the later calls of its shape.
    unsteady = {request.point.shape for request in trace.requests if request.is_refused or request.message.may_block}
    steady = [request for request in (*before, *overtaking) if request.point.shape not in unsteady]
    own = [request for request in steady if request in before and request.actor == held.actor][-ORDER_LENGTH_MAX:]
    rivals = [rival for rival in steady if rival in overtaking and any(map(rival.conflicts_with, (*own, held)))]
    involved = {*rivals[:ORDER_LENGTH_MAX], *(step for step in own if any(map(step.conflicts_with, rivals)))}
    order = dict.fromkeys(request.point for request in (*steady, held) if request in involved or request is held)
    return (*earlier, replace(last, order=tuple(order) if rivals else ()))


class Planner:
    """Plans the selected faults for a program with these clean traces."""

    def __init__(self, clean: CleanTraces, selection: Selection) -> None:
        self._clean = clean
        self._selection = selection
        self._concurrent_actors = {actor for trace in clean.traces for actor in trace.concurrent_actors}
        self._rivals = _index_by_key(clean.calls.values())
        self._informed_writes = {write for trace in clean.traces for write in _writes_after_reads(trace)}

    def single_faults(self) -> Iterator[Candidate]:
        """Yield the plans with one fault, in the order of the program's requests."""
        for shape, calls in self._clean.calls.items():
            # The first clean run may have sent this before it showed the job queue.
            if self._clean.latest.job_queues.is_housekeeping(calls[0].message):
                continue
            stable_count = min(trace.count_of(shape) for trace in self._clean.traces)
            classes: dict[str, list[tuple[Request, _Option]]] = defaultdict(list)
            for request in calls:
                if not request.is_startup:
                    for option in (*self._holds(request), *_failures(request)):
                        classes[_class_id(request, option)].append((request, option))
            for class_id, members in classes.items():
                yield from self._class_candidates(class_id, members, stable_count)

    def _class_candidates(
        self, class_id: str, members: Sequence[tuple[Request, _Option]], stable_count: int
    ) -> Iterator[Candidate]:
        selected = [(request, option, fault) for request, option in members if (fault := self._select(request, option))]
        stable = [request for request, _, _ in selected if request.point.occurrence <= stable_count]
        for position, (request, option, fault) in enumerate(selected):
            if position == 0:
                round_ = Round.FIRST
            elif request in (*stable[1:2], *stable[-1:]) and not _is_implied(request, option):
                round_ = Round.SECOND
            else:
                round_ = Round.REST
            rank = option.cost + (LOCK_HOUSEKEEPING if self._clean.is_about_lock(request) else 0)
            rank += UNSTABLE if request.point.occurrence > stable_count else 0
            yield Candidate((fault,), class_id, round_, rank, request, option.is_speculative)

    def _select(self, request: Request, option: _Option) -> PlannedFault | None:
        """Return a fault if it is selected. If only its variant that fails all retries is, return that."""
        fault = PlannedFault(request.point, option.action)
        if self._selection.includes(fault, request):
            return fault
        outage = replace(fault, fails_retries=True)
        return outage if _has_outage(option.action, request) and self._selection.includes(outage, request) else None

    # -- holds ---------------------------------------------------------------------------------------------------------

    def _holds(self, request: Request) -> Iterator[_Option]:
        """Yield the race and the stall at a request, if another client could make use of the delay."""
        if not self._clean.is_concurrent or request.message.may_block:
            return
        rivalry = self._rivalry(request)
        is_speculative = rivalry is not _Rivalry.OTHER_CLIENT
        if not request.message.is_write:
            if rivalry is not _Rivalry.NOBODY:
                yield _Option(PLAUSIBLE if vocabulary.pages_by_offset(request) else UNLIKELY, RACE, is_speculative)
            return
        # A delay may bring about requests that no clean run has, so a write is held even without a rival.
        is_data = self._clean.is_application_write(request) and request.has_changed_data
        is_contested = is_data and rivalry is not _Rivalry.NOBODY
        cost = LIKELY if is_contested and request in self._informed_writes else PLAUSIBLE
        if request.may_hold_lease:
            yield _Option(
                LIKELY if is_data else PLAUSIBLE, STALL, is_speculative and len(self._clean.latest.actors) == 1
            )
        yield _Option(cost + (PLAUSIBLE if request.may_hold_lease else 0), RACE, is_speculative)

    def _rivalry(self, request: Request) -> _Rivalry:
        is_concurrent = request.actor in self._concurrent_actors
        keys = [*request.message.keys, _Keys.UNKNOWN] if request.message.keys else [_Keys.ANY]
        rivalry = _Rivalry.NOBODY
        for key in keys:
            for other in self._rivals.get((request.message.protocol, key), ()):
                if other is request or not request.conflicts_with(other):
                    continue
                if other.actor != request.actor or (is_concurrent and other.connection != request.connection):
                    return _Rivalry.OTHER_CLIENT
                if is_concurrent:
                    rivalry = _Rivalry.SAME_CONNECTION
        return rivalry

    # -- plans that a run with a fault suggests ------------------------------------------------------------------------

    def follow_ups(self, parent: Candidate, trace: Trace) -> Iterator[Candidate]:
        """Yield the plans that the trace of a run with one fault, or with an absorbed one, suggests."""
        fault, *others = parent.plan
        if others or fault not in trace.hits:
            return
        hit = trace.hits[fault]
        if fault in trace.retries:
            yield from self.outage(parent, hit)
        if fault in trace.absorbed and len(trace.hits) > 1:
            return  # What is new in such a run may be due to another fault of the chain.
        if fault.action.kind not in HOLDS:
            yield from self._second_faults(parent, trace.requests_after(hit))
        elif fault.action == RACE and hit.message.is_write:
            yield from _second_holds(parent, hit, trace.requests_overtaking(hit))

    def outage(self, parent: Candidate, request: Request) -> Iterator[Candidate]:
        """Yield the variant of a retried fault that fails all retries, so that it reaches the application."""
        (fault,) = parent.plan
        outage = replace(fault, fails_retries=True)
        if fault != outage and _has_outage(fault.action, request) and self._selection.includes(outage, request):
            yield Candidate(
                (outage,), digest((parent.class_id, outage.label)), parent.round, parent.rank + PLAUSIBLE, request
            )

    def _second_faults(self, parent: Candidate, later: Sequence[Request]) -> Iterator[Candidate]:
        """Yield faults for the calls that only the first fault brought about, such as those of an error handler."""
        (first,) = parent.plan
        for request in later:
            if request.attempt > 1 or request.is_empty or not self._is_new(request):
                continue
            usual_error = _usual_error(request)
            for cost, action, _ in _failures(request):
                fault = PlannedFault(request.point, action)
                if (cost < UNLIKELY or action == usual_error) and self._selection.includes(fault, request):
                    # An error handler has to cope with a write that took effect, and with one that did not.
                    class_id = digest((first.point.shape, first.action.hides_success, request.point.shape, str(action)))
                    if action == usual_error and self._selection.includes(replace(fault, fails_retries=True), request):
                        fault = replace(fault, fails_retries=True)
                    yield Candidate((first, fault), class_id, parent.round, parent.rank + SECOND_FAULT + cost, request)

    def _is_new(self, request: Request) -> bool:
        """Return whether no clean run has such a call: by its shape, or by the values of a write that never vary."""
        shape = request.point.shape
        if shape not in self._clean.calls:
            return True
        if not request.message.is_write or len(self._clean.calls[shape]) > RIVALS_MAX:
            return False
        first, *others = (
            {call.message.digest for call in trace.shapes[shape].kept}
            for trace in self._clean.traces
            if shape in trace.shapes
        )
        is_steady = all(digests == first for digests in others)
        return request.message.digest not in first if is_steady else self._clean.takes_new_path(request)


class _Keys(Enum):
    """The entries of the index for the calls that name no key, and for all calls."""

    UNKNOWN = auto()
    ANY = auto()


def _index_by_key(calls_of_shapes: Iterable[Sequence[Request]]) -> dict[tuple[str, Hashable], list[Request]]:
    """Return the calls by protocol and key, so that finding conflicts does not compare all pairs."""
    index: dict[tuple[str, Hashable], list[Request]] = defaultdict(list)
    for calls in calls_of_shapes:
        counts: Counter[Hashable] = Counter()
        for request in calls:
            for key in (*(request.message.keys or [_Keys.UNKNOWN]), _Keys.ANY):
                counts[key] += 1
                if counts[key] <= RIVALS_MAX:
                    index[request.message.protocol, key].append(request)
    return index


def _writes_after_reads(trace: Trace) -> Iterator[Request]:
    """Yield the first write after each read or refusal. It may rest on what was read, which a delay makes stale."""
    readers = set()
    for request in trace.requests:
        if not request.message.is_write or request.is_refused:
            readers.add(request.actor)
        elif request.actor in readers:
            readers.remove(request.actor)
            yield request


def _class_id(request: Request, option: _Option) -> str:
    """The context separates, for example, a granted `SET NX` from a refused one, and a flush from the usual round."""
    reply = (request.status.name, request.is_miss)
    context = (request.previous, reply, request.message.in_transaction, str(request.call_site or ""))
    return digest((request.point.shape, context, str(option.action), option.is_speculative))


def _is_implied(request: Request, option: _Option) -> bool:
    """Return whether a crash leaves the services as the crash after the previous write does.

    The program may have written a file in between, so the first call of the class still gets it.
    """
    return option.action == CRASH_BEFORE or (option.action == CRASH_AFTER and request.is_refused)


def _usual_error(request: Request) -> Action:
    """Return the fault that stands for a rejection. Not every Postgres statement has an error that is legal."""
    if PLAIN_ERROR in request.offered:
        return PLAIN_ERROR
    errors = (action for action in request.offered if action.kind == Kind.ERROR)
    return next((error for error in errors if request.rule_for(error).is_explored_by_default), THROTTLE)


def _has_outage(action: Action, request: Request) -> bool:
    """An application may handle an error and a throttle differently. A lost reply matters only for a write."""
    return action in (_usual_error(request), THROTTLE) or (action == LOST_REPLY and request.changes_data)


def _failures(request: Request) -> Iterator[_Option]:
    """Yield the endpoint faults and crashes that can happen at a request."""
    is_durable = request.changes_data and not request.message.in_transaction
    durable_cost = PLAUSIBLE if request.is_refused else LIKELY
    for action in request.offered:
        if action.kind not in FAILURES:
            yield _Option(LIKELY, action)
        elif action == LOST_REPLY and is_durable:
            yield _Option(durable_cost, action)
        else:
            is_specific = action.kind == Kind.ERROR and bool(action.code) and not action.applied
            is_plausible = (action == _usual_error(request) or is_specific) and request.changes_data
            yield _Option(PLAUSIBLE if is_plausible else UNLIKELY, action)
    if is_durable:
        yield _Option(durable_cost, CRASH_AFTER)
    if request.message.is_write and not request.message.may_block:
        yield _Option(UNLIKELY, CRASH_BEFORE)
        yield _Option(UNLIKELY, Action(GateFault.LOSE_REQUEST.value))


def _second_holds(parent: Candidate, held: Request, overtaking: Sequence[Request]) -> Iterator[Candidate]:
    """Yield plans that put the held write between another client's conflicting read and its next write."""
    readers = set()
    for request in overtaking:
        if not request.message.is_write:
            if request.conflicts_with(held):
                readers.add(request.actor)
        elif request.actor in readers and request.attempt == 1 and not request.is_empty:
            readers.remove(request.actor)
            if request.point.shape != held.point.shape:
                plan = (*parent.plan, PlannedFault(request.point, RACE))
                class_id = digest((parent.class_id, request.point.shape))
                yield Candidate(plan, class_id, parent.round, parent.rank + PLAUSIBLE, request)
