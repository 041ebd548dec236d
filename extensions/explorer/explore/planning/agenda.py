"""The agenda is the priority queue of the plans that a search has left.

A *candidate* is a plan with the round, the rank and the class that the planner has given it. A *class* has the plans
that put one fault at calls from the same code. Candidates are ordered by these keys, of which the first decides:

1. when an earlier search last tried the plan, so that short searches rotate through a large agenda;
2. the round: the first call of every class comes before the second call of any;
3. the rank, with a penalty if the runs so far suggest that the plan will show nothing (`reactions.py`), and a bonus
   for the first race of each HTTP route, and of each pair of routes;
4. the turn, which makes processes and kinds of fault alternate.

With two lost replies and two crashes of equal rank, for example, the order is lost reply, crash, lost reply, crash.

A plan for a call in the middle of its class is not queued. It is *assumed* to behave like the first, second and last
call. If their results then differ, the assumption is wrong, and the agenda queues the whole class after all.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from tenfold.extensions.explorer.explore.judging.judge import Assessment
from tenfold.extensions.explorer.explore.planning.candidate import Candidate, Round, digest
from tenfold.extensions.explorer.explore.planning.coverage import Coverage
from tenfold.extensions.explorer.explore.planning.fault_options import FAILURES, UNLIKELY
from tenfold.extensions.explorer.explore.planning.reactions import Reactions
from tenfold.extensions.explorer.explore.runs import TRIED, Result
from tenfold.extensions.explorer.gating.chain import can_be_absorbed
from tenfold.extensions.explorer.gating.plan import Plan, PlannedFault, Point, Shape
from tenfold.extensions.explorer.runtime.selection import name_of

CHAIN_LENGTH_MAX = 10
"""Clients remember failures: botocore's retry quota and circuit breakers would end a much longer chain."""
STAND_INS_MAX = 3
"""If a fault has no effect at a call, it is tried at this many further calls of the class."""
POSTPONED = 2 * UNLIKELY
"""A penalty that puts a plan behind all others of its round, apart from those for calls that may not come."""
UNMET_PAIR = -6
"""Puts any race of two routes that have not met before the other races and faults, whose ranks begin at -2."""
UNRACED_ROUTE = 2 * UNMET_PAIR
GAVE_UP_BEFORE = 2
"""A fault at which the program has given up is seldom judged elsewhere, so the other likely ones go first."""


class Shard(NamedTuple):
    """One of `total` disjoint parts of a search, from 1. Separate machines can each run one."""

    number: int = 1
    total: int = 1

    def includes(self, fault: PlannedFault) -> bool:
        """Return whether the plans that begin with this fault belong to the shard."""
        if fault.pairing is not None:  # The plans of a pair share its serial runs, and one leads to others.
            return int(digest(fault.pairing.routes), 16) % self.total == self.number - 1
        # Faults that may turn out to be equivalent stay together. The class is left out, because it can vary.
        family = fault.action.hides_success if fault.action.kind in FAILURES else str(fault.action)
        return int(digest((fault.point.shape, family)), 16) % self.total == self.number - 1


@dataclass(frozen=True)
class Scope:
    """Which plans a search runs, and in which order."""

    is_thorough: bool = False
    """Whether every plan gets a run of its own, and none is assumed."""
    shard: Shard = field(default_factory=Shard)
    last_tried: Mapping[str, float] = field(default_factory=dict)
    """By plan id, when an earlier search passed it. It is negative for one that failed there, so that it runs first."""


class _Priority(NamedTuple):
    """The sort key of a candidate. The lowest runs first."""

    can_wait: bool
    """False for the first round, without which no verdict is `ok`, and for a plan that failed in an earlier search."""
    last_tried_s: float
    round: Round
    rank: int
    turn: int


class Agenda:
    """Every plan is in `coverage` from the moment it is added, and has a result there once it has left the agenda."""

    def __init__(self, coverage: Coverage, scope: Scope) -> None:
        self._coverage = coverage
        self._scope = scope
        self._reactions = Reactions()
        self._waiting: dict[Candidate, None] = {}  # an ordered set, so that ties keep the order of the requests
        self._priorities: dict[Candidate, _Priority] = {}  # without penalties, which change as the search learns
        self._known: set[Hashable] = set()
        self._turns: Counter[Hashable] = Counter()
        self._assumed: dict[str, list[Candidate]] = defaultdict(list)  # by class
        self._class_results: dict[str, Counter[Result]] = defaultdict(Counter)
        self._faults_with_findings: dict[Shape, set[str]] = {}  # their labels
        self._raced_routes: set[str] = set()
        self._met_routes: set[tuple[str, ...]] = set()
        self._unchained: set[Candidate] = set()

    def __len__(self) -> int:
        return len(self._waiting)

    def count_without_http_races(self) -> int:
        return sum(candidate.plan[0].pairing is None for candidate in self._waiting)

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

    def withdraw(self, candidates: Iterable[Candidate]) -> None:
        """Remove those of these plans with one fault that have not run, so that they can be planned again."""
        for candidate in candidates:
            if candidate in self._waiting:
                self.take(candidate)
            elif candidate in self._assumed[candidate.class_id]:
                self._assumed[candidate.class_id].remove(candidate)
            else:
                continue
            self._known.remove(candidate.plan)
            self._coverage.remove(candidate)

    def _schedule(self, candidate: Candidate) -> None:
        # Processes and kinds of fault take turns within a rank, so that the first few plans are all different.
        # In the last round, classes take turns, so that one long loop does not use up the budget.
        last = candidate.plan[-1]
        group = candidate.class_id if candidate.round is Round.REST else (last.point.shape.process, name_of(last))
        self._turns[candidate.round, candidate.rank, group] += 1
        turn = self._turns[candidate.round, candidate.rank, group]
        last_tried_s = self._scope.last_tried.get(candidate.plan_id, 0.0) if self._scope.last_tried else 0.0
        can_wait = candidate.round is not Round.FIRST and last_tried_s >= 0
        self._priorities[candidate] = _Priority(can_wait, last_tried_s, candidate.round, candidate.rank, turn)
        self.put_back(candidate)

    def take(self, candidate: Candidate) -> None:
        """Remove a waiting plan. The caller must `finish` it or put it back."""
        del self._waiting[candidate]

    def put_back(self, candidate: Candidate) -> None:
        self._waiting[candidate] = None
        self._coverage.record(candidate, Result.WAITING)

    def candidates(self) -> list[Candidate]:
        """Return the waiting plans, best first."""
        return sorted(self._waiting, key=self._current_priority)

    def best(self) -> Candidate | None:
        return min(self._waiting, key=self._current_priority, default=None)

    def _current_priority(self, candidate: Candidate) -> _Priority:
        can_wait, last_tried_s, round_, rank, turn = self._priorities[candidate]
        fault = candidate.plan[-1]
        shape = fault.point.shape
        if self._reactions.has_given_up_at(fault):
            rank += GAVE_UP_BEFORE
        if fault.pairing is not None and fault.pairing.a.route not in self._raced_routes:
            rank += UNRACED_ROUTE
        elif fault.pairing is not None and fault.pairing.routes not in self._met_routes:
            rank += UNMET_PAIR
        is_futile_hold = candidate.is_speculative and self._reactions.is_sequential(shape.process)
        # Another fault at a request with a finding mostly shows the same bug again.
        if is_futile_hold or shape in self._faults_with_findings:
            rank += POSTPONED
        return _Priority(can_wait, last_tried_s, round_, rank, turn)

    # -- results -------------------------------------------------------------------------------------------------------

    def finish(self, candidate: Candidate, result: Result) -> None:
        """Record a result, and schedule the assumed plans of the class that can no longer be assumed."""
        self._coverage.record(candidate, result)
        self._class_results[candidate.class_id][result] += 1
        pairing = candidate.plan[0].pairing
        if pairing is not None and result is not Result.NO_EFFECT:
            self._raced_routes.add(pairing.a.route)
            self._met_routes.add(pairing.routes)
        count = self._count_wrongly_assumed(candidate.class_id, result)
        assumed = self._assumed[candidate.class_id]
        for member in assumed[:count]:
            member.round = Round.SECOND
            self._schedule(member)
        del assumed[:count]

    def _count_wrongly_assumed(self, class_id: str, latest: Result) -> int:
        """Return how many assumed plans of a class have to run, given its results so far."""
        results = self._class_results[class_id]
        distinct_outcomes = sum(results[result] > 0 for result in TRIED)
        if distinct_outcomes > 1:  # Its calls do not behave alike.
            return len(self._assumed[class_id])
        is_still_untested = distinct_outcomes == 0 and latest in (Result.NO_EFFECT, Result.NOT_REACHED)
        return 1 if is_still_untested and results.total() <= STAND_INS_MAX else 0

    def learn(self, candidate: Candidate, assessment: Assessment) -> None:
        """Note how the program treated the fault of a plan, which may change the order of the others."""
        self._reactions.learn(candidate, assessment)

    def note_finding(self, plan: Plan) -> None:
        last = plan[-1]
        self._faults_with_findings.setdefault(last.point.shape, set()).add(last.label)

    # -- plans that need no run of their own ---------------------------------------------------------------------------

    def repeats_finding(self, candidate: Candidate) -> bool:
        """Return whether a finding already has this fault at a call of the same shape."""
        fault = candidate.plan[-1]
        return fault.label in self._faults_with_findings.get(fault.point.shape, ())

    def has_equivalent(self, candidate: Candidate) -> bool:
        """Return whether another fault has passed at this call, which has the same effect and is retried alike."""
        if self._scope.is_thorough or len(candidate.plan) > 1 or candidate.request is None:
            return False
        return self._reactions.has_passed_equivalent(candidate.plan[0], candidate.request)

    def take_chain(self, first: Candidate) -> list[Candidate]:
        """Take the plans that can share the run of `first`, since retries will probably absorb them all."""
        if self._scope.is_thorough or not self._may_chain(first, first):
            return []
        chain: dict[Point, Candidate] = {first.plan[0].point: first}  # A call can get only one fault.
        for candidate in self.candidates():
            if len(chain) == CHAIN_LENGTH_MAX:
                break
            needs_run = not self.has_equivalent(candidate) and not self.repeats_finding(candidate)
            if needs_run and self._may_chain(candidate, first):
                chain.setdefault(candidate.plan[0].point, candidate)
        _, *others = chain.values()
        for candidate in others:
            self.take(candidate)
        return others

    def _may_chain(self, candidate: Candidate, first: Candidate) -> bool:
        if len(candidate.plan) > 1 or candidate.request is None or candidate in self._unchained:
            return False
        fault = candidate.plan[0]
        if not can_be_absorbed(fault, candidate.request):
            return False
        is_absorbed = self._reactions.is_absorbed(fault)
        if is_absorbed is not None:
            return is_absorbed
        # A fault that is not absorbed ends the chain, and so takes the run from `first`. It must be as urgent then.
        return self._current_priority(candidate)._replace(turn=0) <= self._current_priority(first)._replace(turn=0)

    def run_alone(self, candidate: Candidate) -> None:
        """Put a plan back, and keep it out of chains."""
        self._unchained.add(candidate)
        self.put_back(candidate)
