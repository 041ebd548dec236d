"""Derive plans from traces, with the most promising first. Nothing here does I/O or reads a clock."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import replace
from enum import Enum, auto
from itertools import zip_longest
from typing import NamedTuple

from tenfold.chaos.explore.selection import Selection
from tenfold.chaos.gating.plan import HOLDS, Action, GateFault, Plan, PlannedFault, Point, Shape
from tenfold.chaos.gating.trace import Operation, Request, Trace
from tenfold.cluster.faults.kinds import Kind

# A plan's rank is the sum of these costs. Plans run in the order of their ranks.
LIKELY = 0
PLAUSIBLE = 1
UNLIKELY = 5
"""A fault that mostly does what another one at the same request does."""
SECOND_OR_LAST = 2
MIDDLE = 10
SECOND_FAULT = 4
UNSTABLE = 20
"""A call that not every clean run made, so that it may not come again."""

RESOURCES_PER_OPERATION_MAX = 30
RIVALS_MAX = 200
"""A request is tested for a conflict with at most this many calls of each shape and key."""
FAILURES = (Kind.ERROR, Kind.THROTTLE, Kind.LOSE_REPLY, GateFault.LOSE_REQUEST)
PLAIN_ERROR = Action(Kind.ERROR.value)
THROTTLE = Action(Kind.THROTTLE.value)
LOST_REPLY = Action(Kind.LOSE_REPLY.value)
RACE = Action(GateFault.RACE.value)


class Candidate(NamedTuple):
    rank: int
    plan: Plan
    purpose: Hashable
    """Of the candidates with the same purpose, only the first is run."""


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


class Planner:
    """Plans the selected faults for a program with these clean traces."""

    def __init__(self, clean: Sequence[Trace], selection: Selection) -> None:
        self._clean = clean
        self._selection = selection
        self._is_concurrent = any(trace.is_concurrent for trace in clean)
        self._concurrent_actors = {actor for trace in clean for actor in trace.concurrent_actors}
        self.calls = {shape: calls.kept for trace in clean for shape, calls in trace.shapes.items() if calls.kept}
        """The kept calls of each shape, from the last clean run that has it."""
        self._rivals = _index_by_key(self.calls.values())

    def single_faults(self) -> Iterator[Candidate]:
        """Yield the plans with one fault. The processes take turns in each rank, so a short budget reaches them all."""
        by_rank: dict[int, dict[str, list[Candidate]]] = defaultdict(lambda: defaultdict(list))
        for candidate in self._single_faults_by_shape():
            by_rank[candidate.rank][candidate.plan[0].point.shape.process].append(candidate)
        for by_process in by_rank.values():
            for turn in zip_longest(*by_process.values()):
                yield from filter(None, turn)

    def _single_faults_by_shape(self) -> Iterator[Candidate]:
        for shape in sorted(self.calls, key=lambda shape: not self.calls[shape][0].changes_data):
            calls = self.calls[shape]
            stable_count = min(trace.count_of(shape) for trace in self._clean)
            working = [request for request in calls if not request.is_startup]
            for position, request in enumerate(working):
                if request.point.occurrence > stable_count:
                    cost = UNSTABLE
                elif position == 0:
                    cost = LIKELY
                elif position == 1 or request.point.occurrence == stable_count:
                    cost = SECOND_OR_LAST
                else:
                    cost = MIDDLE
                for fault_cost, action in [*_failures(request), *self._holds(request, is_first=position == 0)]:
                    yield from self._candidates(cost + fault_cost, PlannedFault(request.point, action), request)

    def _candidates(self, rank: int, fault: PlannedFault, request: Request) -> Iterator[Candidate]:
        """Yield a fault if it is selected. If only its variant that fails all retries is, yield that."""
        outage = replace(fault, fails_retries=True)
        if self._selection.includes(fault, request):
            yield Candidate(rank, (fault,), fault)
        elif fault.action in (_usual_error(request), LOST_REPLY) and self._selection.includes(outage, request):
            yield Candidate(rank, (outage,), outage)

    def _holds(self, request: Request, *, is_first: bool) -> Iterator[tuple[int, Action]]:
        """Yield the race and the stall at a request, if another client could make use of the delay."""
        if not self._is_concurrent or request.message.may_block:
            return
        is_write = request.message.is_write
        # A delay may bring about requests that no clean run has, so the first write of a shape is always held.
        has_rival = self._has_rival(request)
        if has_rival or (is_write and is_first):
            if has_rival:
                yield (LIKELY if is_write else UNLIKELY), RACE
            else:  # The other threads of a lone process are mostly those of its client library.
                yield (PLAUSIBLE if len(self._clean[-1].actors) > 1 else UNLIKELY + PLAUSIBLE), RACE
            if is_write and request.may_hold_lease:
                yield PLAUSIBLE, Action(GateFault.STALL.value)

    def _has_rival(self, request: Request) -> bool:
        """Return whether another actor, or another connection of a concurrent one, sent a conflicting request."""
        is_concurrent = request.actor in self._concurrent_actors
        keys = [*request.message.keys, _Keys.UNKNOWN] if request.message.keys else [_Keys.ANY]
        return any(
            (other.actor != request.actor or (is_concurrent and _connection(other) != _connection(request)))
            and request.conflicts_with(other)
            for key in keys
            for other in self._rivals.get((request.message.protocol, key), ())
        )

    def follow_ups(self, parent: Candidate, trace: Trace) -> Iterator[Candidate]:
        """Yield the plans that the trace of a run with one fault suggests."""
        fault, *others = parent.plan
        if others or fault not in trace.hits:
            return
        hit = trace.hits[fault]
        is_retried = fault in trace.retries and not fault.fails_retries
        if is_retried and (fault.action == _usual_error(hit) or (fault.action == LOST_REPLY and hit.changes_data)):
            outage = replace(fault, fails_retries=True)
            if self._selection.includes(outage, hit):
                yield Candidate(parent.rank + PLAUSIBLE, (outage,), outage)
        if fault.action.kind not in HOLDS:
            yield from self._second_faults(parent, trace.requests_after(hit))
        elif fault.action == RACE and hit.message.is_write:
            yield from _second_holds(parent, hit, trace.requests_overtaking(hit))

    def _second_faults(self, parent: Candidate, later: Sequence[Request]) -> Iterator[Candidate]:
        """Yield faults for the calls that only the first fault brought about, such as those of an error handler."""
        (first,) = parent.plan
        for request in later:
            if request.attempt > 1 or request.is_empty or not self._is_new(request):
                continue
            usual_error = _usual_error(request)
            for cost, action in _failures(request):
                fault = PlannedFault(request.point, action)
                if (cost < UNLIKELY or action == usual_error) and self._selection.includes(fault, request):
                    # An error handler has to cope with a write that took effect, and with one that did not.
                    purpose = (first.point.shape, first.action.hides_success, request.point.shape, action)
                    if action == usual_error and self._selection.includes(replace(fault, fails_retries=True), request):
                        fault = replace(fault, fails_retries=True)
                    yield Candidate(parent.rank + SECOND_FAULT + cost, (first, fault), purpose)

    def _is_new(self, request: Request) -> bool:
        """Return whether no clean run has such a call: by its shape, or by the values of a write that never vary."""
        shape = request.point.shape
        if shape not in self.calls:
            return True
        if not request.message.is_write or len(self.calls[shape]) > RIVALS_MAX:
            return False
        first, *others = (
            {call.message.digest for call in trace.shapes[shape].kept} for trace in self._clean if shape in trace.shapes
        )
        return request.message.digest not in first and all(digests == first for digests in others)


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


def _connection(request: Request) -> tuple[str, int]:
    return request.message.client, request.message.pid


def _usual_error(request: Request) -> Action:
    """Return the fault that stands for a rejection. Not every Postgres statement has an error that is legal."""
    if PLAIN_ERROR in request.offered:
        return PLAIN_ERROR
    errors = (action for action in request.offered if action.kind == Kind.ERROR)
    return next((error for error in errors if request.rule_for(error).is_explored_by_default), THROTTLE)


def _failures(request: Request) -> Iterator[tuple[int, Action]]:
    """Yield the endpoint faults and crashes that can happen at a request, each with its cost."""
    is_durable = request.changes_data and not request.message.in_transaction
    for action in request.offered:
        if action.kind not in FAILURES or (action == LOST_REPLY and is_durable):
            yield LIKELY, action
        else:
            yield (PLAUSIBLE if action == _usual_error(request) and request.changes_data else UNLIKELY), action
    if is_durable:
        yield LIKELY, Action(GateFault.CRASH_AFTER.value)
    if request.message.is_write and not request.message.may_block:
        yield UNLIKELY, Action(GateFault.CRASH_BEFORE.value)
        # A client that numbers its attempts is an SDK that treats a lost request like a server error.
        if not request.message.call_id or request.point.occurrence == 1:
            yield UNLIKELY, Action(GateFault.LOSE_REQUEST.value)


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
                yield Candidate(parent.rank + SECOND_OR_LAST, plan, (held.point, request.point.shape))
