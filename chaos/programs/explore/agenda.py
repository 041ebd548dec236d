"""The plans that a search has left, in order, and the reductions that let it assume the results of others."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from tenfold.chaos.programs.explore.candidate import Candidate, Round, digest
from tenfold.chaos.programs.explore.coverage import Coverage
from tenfold.chaos.programs.explore.judge import Assessment
from tenfold.chaos.programs.explore.planner import FAILURES, UNLIKELY
from tenfold.chaos.programs.explore.runs import TRIED, Result
from tenfold.chaos.programs.gating.chain import can_be_absorbed
from tenfold.chaos.programs.gating.plan import HOLDS, Action, Plan, PlannedFault, Point, Shape
from tenfold.chaos.programs.gating.trace import Request, Trace
from tenfold.chaos.programs.runtime.selection import name_of

CHAIN_LENGTH_MAX = 10
"""Clients remember failures: botocore's retry quota and circuit breakers would end a much longer chain."""
STAND_INS_MAX = 3
"""If a fault has no effect at a call, it is tried at this many further calls of the class."""
POSTPONED = 2 * UNLIKELY
"""Puts a plan behind all others of its round, apart from those for calls that may not come."""
GAVE_UP_BEFORE = 2
"""A fault at which the program has given up is seldom judged elsewhere, so the other likely ones go first."""


class Shard(NamedTuple):
    """One of `total` disjoint parts of a search, from 1."""

    number: int = 1
    total: int = 1

    def includes(self, fault: PlannedFault) -> bool:
        # Faults that may turn out to be equivalent stay together. The context is left out, because it can vary.
        family = fault.action.hides_success if fault.action.kind in FAILURES else str(fault.action)
        return int(digest((fault.point.shape, family)), 16) % self.total == self.number - 1


@dataclass(frozen=True)
class Scope:
    """Which plans a search runs, and in which order."""

    is_thorough: bool = False
    shard: Shard = field(default_factory=Shard)
    last_tried: Mapping[str, float] = field(default_factory=dict)
    """By plan id, when an earlier search passed it. It is negative for one that failed there, so that it runs first."""


class Agenda:
    """Every plan is in `coverage` from the moment it is added, and has a result there once it has left the agenda."""

    def __init__(self, coverage: Coverage, scope: Scope) -> None:
        self._coverage = coverage
        self._scope = scope
        self._waiting: dict[Candidate, None] = {}
        self._known: set[Hashable] = set()
        self._turns: Counter[Hashable] = Counter()
        self._assumed: dict[str, list[Candidate]] = defaultdict(list)  # by class
        self._class_results: dict[str, Counter[Result]] = defaultdict(Counter)
        self._failing: dict[Shape, set[str]] = {}  # the labels of the faults that have a finding
        self._sequential: set[str] = set()  # the processes that sent nothing while one of their requests was held
        self._concurrent: set[str] = set()
        self._unhandled: set[tuple[str, str, str]] = set()  # by process and protocol, faults that made it give up
        self._is_retried: dict[tuple[Hashable, Action], bool] = {}  # by the code that handles the fault
        self._is_absorbed: dict[tuple[str, str, Action], bool] = {}  # by process and protocol, at any call so far
        self._passed: dict[Point, list[Action]] = defaultdict(list)  # the faults that were retried there, and passed
        self._unchained: set[Candidate] = set()

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, candidates: Iterable[Candidate]) -> None:
        """Add the plans that are new. Of those with two faults, only the first of each class is."""
        for candidate in candidates:
            identity = candidate.plan if len(candidate.plan) == 1 else candidate.class_id
            if identity in self._known:
                continue
            if not self._scope.shard.includes(candidate.plan[0]):
                self._coverage.in_other_shards += 1
                continue
            self._known.add(identity)
            if candidate.round is Round.REST and not self._scope.is_thorough:
                self._assumed[candidate.class_id].append(candidate)
                self._coverage.record(candidate, Result.ASSUMED)
            else:
                self._schedule(candidate)

    def _schedule(self, candidate: Candidate) -> None:
        # Processes and kinds of fault take turns within a rank, so that the first few plans are all different.
        last = candidate.plan[-1]
        group = candidate.class_id if candidate.round is Round.REST else (last.point.shape.process, name_of(last))
        self._turns[candidate.round, candidate.rank, group] += 1
        turn = self._turns[candidate.round, candidate.rank, group]
        last_tried = self._scope.last_tried.get(candidate.plan_id, 0.0) if self._scope.last_tried else 0.0
        candidate.priority = (last_tried, candidate.round, candidate.rank, turn)
        self.put_back(candidate)

    def put_back(self, candidate: Candidate) -> None:
        self._waiting[candidate] = None
        self._coverage.record(candidate, Result.WAITING)

    def candidates(self) -> list[Candidate]:
        """Return the waiting plans, best first."""
        return sorted(self._waiting, key=self._sort_key)

    def best(self) -> Candidate | None:
        return min(self._waiting, key=self._sort_key, default=None)

    def _sort_key(self, candidate: Candidate) -> tuple[float, ...]:
        last_tried, round_, rank, turn = candidate.priority
        fault = candidate.plan[-1]
        shape = fault.point.shape
        if (shape.process, shape.protocol, fault.label) in self._unhandled:
            rank += GAVE_UP_BEFORE
        is_futile = candidate.is_speculative and shape.process in self._sequential
        return last_tried, round_, rank + (POSTPONED if is_futile or shape in self._failing else 0), turn

    def take(self, candidate: Candidate) -> None:
        del self._waiting[candidate]

    # -- results -------------------------------------------------------------------------------------------------------

    def finish(self, candidate: Candidate, result: Result) -> None:
        """Record a result, and schedule the assumed plans of the class if it casts doubt on the assumption."""
        self._coverage.record(candidate, result)
        results = self._class_results[candidate.class_id]
        results[result] += 1
        assumed = self._assumed[candidate.class_id]
        if sum(results[tried] > 0 for tried in TRIED) > 1:  # Its calls do not behave alike.
            count = len(assumed)
        elif result in (Result.NO_EFFECT, Result.NOT_REACHED) and not any(results[tried] for tried in TRIED):
            count = 1 if results.total() <= STAND_INS_MAX else 0
        else:
            count = 0
        for member in assumed[:count]:
            member.round = Round.SECOND
            self._schedule(member)
        del assumed[:count]

    def note_finding(self, plan: Plan) -> None:
        self._failing.setdefault(plan[-1].point.shape, set()).add(plan[-1].label)

    def repeats_finding(self, candidate: Candidate) -> bool:
        fault = candidate.plan[-1]
        return fault.label in self._failing.get(fault.point.shape, ())

    def learn(self, candidate: Candidate, assessment: Assessment) -> None:
        """Note how the program treated the single fault of a plan."""
        (fault, *others), request, trace = candidate.plan, candidate.request, assessment.run.trace
        shape, result = fault.point.shape, assessment.result
        if not others and result is Result.GAVE_UP and not assessment.is_judged:
            self._unhandled.add((shape.process, shape.protocol, fault.label))
        if others or request is None or fault not in trace.hits or fault.fails_retries:
            return
        if fault.action.kind in HOLDS:
            held = trace.hits[fault]
            if trace.requests_overtaking(held):
                self._concurrent.add(shape.process)
            elif trace.requests_after(held):  # A hold of the last request shows nothing.
                self._sequential.add(shape.process)
            self._sequential -= self._concurrent
            return
        if can_be_absorbed(fault, request):
            client = (shape.process, shape.protocol, fault.action)
            self._is_absorbed[client] = self._is_absorbed.get(client, False) or fault in trace.absorbed
        handler = (_handler_of(request), fault.action)
        is_retried = _is_retried_at_once(fault, trace)
        self._is_retried[handler] = self._is_retried.get(handler, True) and is_retried
        if is_retried and result is Result.PASSED:
            self._passed[fault.point].append(fault.action)

    # -- reductions ----------------------------------------------------------------------------------------------------

    def has_equivalent(self, candidate: Candidate) -> bool:
        """Return whether another fault has passed at this call, which has the same effect and is retried alike."""
        (fault, *others), request = candidate.plan, candidate.request
        if self._scope.is_thorough or others or request is None or fault.fails_retries or fault.action.mode:
            return False
        if fault.action.kind not in FAILURES or not self._is_retried.get((_handler_of(request), fault.action)):
            return False
        return any(
            other.kind in FAILURES and other.hides_success == fault.action.hides_success
            for other in self._passed.get(fault.point, ())
        )

    def take_chain(self, first: Candidate) -> list[Candidate]:
        """Take the plans that can share the run of `first`, since retries will probably absorb them all."""
        if self._scope.is_thorough or not self._may_chain(first, first):
            return []
        chain: dict[Point, Candidate] = {first.plan[0].point: first}
        for candidate in self.candidates():
            is_needed = not self.has_equivalent(candidate) and not self.repeats_finding(candidate)
            if len(chain) < CHAIN_LENGTH_MAX and self._may_chain(candidate, first) and is_needed:
                chain.setdefault(candidate.plan[0].point, candidate)
        _, *others = chain.values()
        for candidate in others:
            self.take(candidate)
        return others

    def _may_chain(self, candidate: Candidate, first: Candidate) -> bool:
        (fault, *others), request = candidate.plan, candidate.request
        if others or request is None or candidate in self._unchained or not can_be_absorbed(fault, request):
            return False
        # A fault that may not be absorbed would take the run from `first`, so it must be as urgent.
        is_as_urgent = self._sort_key(candidate)[:3] <= self._sort_key(first)[:3]
        return self._is_absorbed.get(
            (fault.point.shape.process, fault.point.shape.protocol, fault.action), is_as_urgent
        )

    def run_alone(self, candidate: Candidate) -> None:
        """Put a plan back, and keep it out of chains."""
        self._unchained.add(candidate)
        self.put_back(candidate)


def _handler_of(request: Request) -> Hashable:
    """A library that numbers its attempts retries all its calls alike. Otherwise the retry may be the caller's own."""
    shape = request.point.shape
    return (shape.process, shape.protocol) if request.message.call_id else (shape, request.previous)


def _is_retried_at_once(fault: PlannedFault, trace: Trace) -> bool:
    """Return whether the next request of the client was the retry, so that the application saw no error."""
    hit, *retries = trace.attempts(fault)
    if not retries or hit.message.call_id:
        return bool(retries)
    following = next((later for later in trace.requests_after(hit) if later.actor == hit.actor), retries[0])
    return following is retries[0]
