"""The search for faults that a program handles wrongly. This is the top of the explorer.

A *plan* is a fault at one request of the program, or sometimes two. A *runner* runs the program once under a plan,
always from the same data. A search has three phases:

1. It makes *clean runs*, which have no faults, to learn the program's requests and its right data (`clean_runs.py`).
2. It derives plans from those requests (`planner.py`, and `races/planner.py` for a web application), and puts them on
   the *agenda*, best first (`agenda.py`).
3. It takes one plan after another and gives it a result (`executor.py`), until none is left or the time *budget* ends.
   A run may add further plans. A run that fails is repeated until it is a *finding* (`investigation.py`).

For a program that sends only `INCR n`, the plans include an error, a lost reply, and a crash at that request. The lost
reply ranks first. The client retries, `n` ends as 2 where every clean run had 1, a repeat shows the same, and the
search reports that the increment is applied twice.

This module decides which plan is next, and when to stop. All results go into an `Exploration`.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace

from tenfold.client.core.tasks import LoopClock
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ports import ChannelBroken, Clock
from tenfold.extensions.explorer.explore.excuses.allowed import excuse_variation
from tenfold.extensions.explorer.explore.executor import Executor
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.exploration import Exploration, StopReason
from tenfold.extensions.explorer.explore.judging.judge import Assessment, Criteria, Knowledge
from tenfold.extensions.explorer.explore.planning.agenda import Agenda, Scope
from tenfold.extensions.explorer.explore.planning.candidate import Candidate, Round, digest
from tenfold.extensions.explorer.explore.planning.planner import Planner
from tenfold.extensions.explorer.explore.races.examiner import RaceExaminer, TimeLimits
from tenfold.extensions.explorer.explore.races.finding import RaceFinding
from tenfold.extensions.explorer.explore.races.logs import LogUse
from tenfold.extensions.explorer.explore.races.pair_judge import RaceContext
from tenfold.extensions.explorer.explore.races.partners import Borrower
from tenfold.extensions.explorer.explore.races.planner import race_candidates
from tenfold.extensions.explorer.explore.running.budget import Budget, OutOfTime
from tenfold.extensions.explorer.explore.running.clean_runs import CleanRuns
from tenfold.extensions.explorer.explore.running.concurrency import run_concurrently
from tenfold.extensions.explorer.explore.running.investigation import REPEATS_MAX, Investigation
from tenfold.extensions.explorer.explore.running.journal import Journal
from tenfold.extensions.explorer.explore.running.side_by_side import Host, SideBySide, Superseded
from tenfold.extensions.explorer.explore.running.stuck_workers import judge_loops
from tenfold.extensions.explorer.explore.runs import FINDINGS, Result, Run, Runner
from tenfold.extensions.explorer.gating.pacing import Pacing, Shortcut
from tenfold.extensions.explorer.gating.plan import HOLDS, Plan
from tenfold.extensions.explorer.gating.trace import ANY_RESOURCE, CALLS_MAX, Operation
from tenfold.extensions.explorer.in_process.one_user_note import one_user_note
from tenfold.extensions.explorer.in_process.redelivery_notes import redelivery_notes
from tenfold.extensions.explorer.runtime.experiment import ExploreRules
from tenfold.extensions.explorer.runtime.selection import DEFAULT, Choice, Selection

DEFAULT_BUDGET_S = 300.0
"""As long as a developer waits for a test suite."""
NO_TIME_FOR_PLANS = "no plan was tried, because the budget ended during the runs without faults; raise --budget"


@dataclass(frozen=True)
class Settings:
    """What the user has chosen for a search."""

    selection: Selection = field(default_factory=Selection)
    """The faults to try."""
    rules: ExploreRules = field(default_factory=ExploreRules)
    has_check: bool = False
    budget_s: float = DEFAULT_BUDGET_S
    judged_plans_max: int | None = None
    """The size of a benchmark's sample, which does not depend on the host's speed."""
    fail_fast: bool = False
    accepted: frozenset[str] = frozenset()
    """The ids of the findings that do not count."""
    has_invariant: bool = False
    scope: Scope = field(default_factory=Scope)
    shortcuts: frozenset[Shortcut] = frozenset(Shortcut)
    chains: bool = True
    """Whether a run may go on to further plans once a retry has absorbed its fault."""
    requires_complete: bool = False

    @property
    def criteria(self) -> Criteria:
        return Criteria(self.has_check, self.has_invariant, self.rules.strict)


@dataclass(frozen=True)
class SharedLearning:
    """What a search learns that also holds for others. The searches of a suite share it, and all add to it."""

    logs: LogUse = field(default_factory=LogUse)
    """Which data is only a log."""
    confirmed_races: list[RaceFinding] = field(default_factory=list)
    """Each cause is repeated in only one test."""
    tried_choices: set[Choice] = field(default_factory=set)
    """The selected faults that some plan has tried."""
    random_places: set[str] = field(default_factory=set)
    """The fields that get new values in each run."""


class Search:
    """Fills `exploration`. The runners work in parallel, and `on_progress` is called after each run.

    With one runner and a `host`, `explore` adds further runners if the program allows it (`side_by_side.py`).

    `explore` does all of it. To interleave several searches, as `tenfold pytest` does for the tests of a suite, call
    `start`, then `step` for each plan, and `finish`. Their `borrower` provides the requests of other tests.
    """

    def __init__(
        self,
        runners: Sequence[Runner],
        settings: Settings,
        on_progress: Callable[[Exploration], None],
        *,
        clock: Clock | None = None,
        journal: Journal | None = None,
        host: Host | None = None,
        learning: SharedLearning | None = None,
        borrower: Borrower | None = None,
    ) -> None:
        self.exploration = exploration = Exploration(
            requires_complete=settings.requires_complete, is_strict=settings.rules.strict
        )
        self._runners = runners
        self._host = host
        self._learning = learning = learning or SharedLearning()
        self._borrower = borrower = borrower or Borrower()
        self._side_by_side: SideBySide | None = None  # It exists while `explore` runs plans on a `host`.
        self._settings = settings
        self._on_progress = on_progress
        self._clock = clock or LoopClock()
        self._start_s = self._clock.monotonic()
        self._plans_start_s = 0.0  # when the clean runs had ended
        self._budget: Budget | None = None  # Only `explore` has one. A caller of `step` keeps its own time.
        self._agenda = Agenda(exploration.coverage, settings.scope)
        criteria = settings.criteria
        self._clean = CleanRuns(
            self._perform, exploration, self._clock, criteria, settings.rules.ignore, settings.shortcuts
        )
        self._investigation = Investigation(
            self._clean, exploration, criteria, settings.accepted, self._agenda.note_finding
        )
        self._clean.pacing = replace(self._clean.pacing, bind=borrower.bind)
        context = RaceContext(
            self._clean, self._clock, learning.logs, settings.rules.ignore, borrower, learning.random_places
        )
        races = self._races = RaceExaminer(context, exploration, settings.accepted, learning.confirmed_races)
        self._executor = Executor(
            exploration,
            self._agenda,
            self._clean,
            self._investigation,
            races,
            journal or Journal(),
            settings.selection,
            learning.tried_choices,
        )
        self._estimate: Sequence[Candidate] = ()
        self._busy_runners = 0
        self._has_runner_left = False  # The others then follow, even if its reason has passed meanwhile.
        self._plan_ended = asyncio.Event()

    @property
    def knowledge(self) -> Knowledge:
        """What the clean runs have shown. It exists once `start` has returned True."""
        return self._clean.knowledge

    async def explore(self) -> None:
        """Run plans until none is left or the budget has ended."""
        self._budget = Budget(self._settings.budget_s, self._clock)
        try:
            if await self.start():
                await self._run_plans(self._budget)
                self.finish()
                self._note_untried_requests()
        except OutOfTime:
            self.exploration.cut_short = StopReason.BUDGET
            self.exploration.unknown_reason = self.exploration.unknown_reason or NO_TIME_FOR_PLANS
        except (TenfoldError, ChannelBroken) as error:
            self.exploration.unknown_reason = f"the search could not go on: {error}"

    async def replay(self, plan: Plan) -> Assessment | None:
        """Run the plan of a finding instead of searching. Return None if the program fails without faults."""
        if not await self._clean.record(self._runners, _generic_operations_of(plan)):
            return None
        runner, investigation = self._runners[0], self._investigation
        candidate = Candidate(plan, digest(plan), Round.FIRST, 0)
        if plan[0].pairing is not None:
            self._learning.logs.observe(self.knowledge.clean.latest)
            return await self._executor.replay_race(runner, candidate)
        for runs in range(1, REPEATS_MAX + 1):
            assessment = await investigation.repeat(runner, plan, extra_wait=True)
            if assessment.result is Result.DIFFERS:
                assessment = await investigation.explain_difference(runner, assessment)
            if assessment.result in FINDINGS:
                self.exploration.findings.append(Finding(assessment, self.knowledge.clean, runs, failures=1))
                break
            may_end_differently = self.knowledge.clean.is_concurrent
            if not may_end_differently or self.exploration.cut_short:
                break
        self._executor.record(candidate, assessment)
        return assessment

    # -- the steps of a search -----------------------------------------------------------------------------------------

    def start_from(self, run: Run, estimate: Sequence[Candidate]) -> None:
        """Begin with the plans that one passed run suggests. Call `start` before any that `needs_clean_runs`."""
        self._clean.adopt(run)
        self._estimate = estimate
        self._agenda.add(estimate)
        self._plans_start_s = self._clock.monotonic()

    def needs_clean_runs(self, candidate: Candidate) -> bool:
        return self._clean.is_provisional and not self._races.may_branch(candidate.plan[0])

    async def start(self) -> bool:
        """Record the clean runs and plan. Return False if there is nothing to explore."""
        if not await self._clean.record(self._runners):
            self._agenda.withdraw(self._agenda.candidates())
            return False
        self._learning.logs.observe(self.knowledge.clean.latest)
        self._agenda.withdraw(self._estimate)
        self._agenda.add(self._clean.plans_for_own_races())
        self._agenda.add(race_candidates(self.knowledge.clean, self._settings.selection))
        self._agenda.add(self._borrower.candidates(self.knowledge.clean.latest, self._settings.selection))
        self._agenda.add(Planner(self.knowledge.clean, self._settings.selection).single_faults())
        self._executor.enable_follow_ups(self.knowledge.clean)
        self._plans_start_s = self._clock.monotonic()
        return True

    def candidates(self) -> list[Candidate]:
        """Return the plans that are left, best first. There are none once the search has had to stop."""
        exploration = self.exploration
        if exploration.cut_short:
            return []
        if exploration.failed_clean_run is None:
            return self._agenda.candidates()
        # The program has failed by itself, perhaps in a race. A hold can show that race, whereas any other fault might
        # be blamed for it. One such finding explains the failure.
        if exploration.findings:
            return []
        return [candidate for candidate in self._agenda.candidates() if candidate.plan[0].action.kind in HOLDS]

    async def step(self, candidate: Candidate, others: TimeLimits | None = None) -> None:
        """Give one of the `candidates` its result. Those `others` that can share its run may get theirs too.

        A race stays without a result if it turns out that it `needs_clean_runs`.
        """
        if not self._executor.settle_without_run(candidate):
            await self._run_plan(self._runners[0], candidate, others or {})

    def skip(self, candidate: Candidate) -> None:
        """Assume the result of one of the `candidates`, because another search has covered it."""
        self._agenda.take(candidate)
        self.exploration.coverage.record(candidate, Result.ASSUMED)

    def finish(self) -> None:
        """Record why the search has ended, and what its verdict does not cover."""
        exploration, coverage = self.exploration, self.exploration.coverage
        if coverage.totals[Result.WAITING] and not exploration.cut_short:
            exploration.cut_short = StopReason.FAILS_BY_ITSELF if exploration.failed_clean_run else StopReason.BUDGET
        if tried_now := coverage.tried - coverage.reused:
            seconds_per_plan = (self._clock.monotonic() - self._plans_start_s) / tried_now
            exploration.remaining_s = coverage.totals[Result.WAITING] * seconds_per_plan
        self._clean.rule_out_ok_after_race()
        self._note_untried_faults()
        self._note_unchecked_results()

    # -- the main loop -------------------------------------------------------------------------------------------------

    async def _run_plans(self, budget: Budget) -> None:
        if self._host is None:
            await run_concurrently(self._work(runner, budget) for runner in self._runners)
            return
        (first,), settings, exploration = self._runners, self._settings, self.exploration
        jobs = self._side_by_side = SideBySide(
            self._host,
            first,
            self._perform_once,
            self._clean,
            exploration,
            settings.criteria,
            self._clock,
            fail_fast=settings.fail_fast,
        )
        while self._agenda and not exploration.cut_short:
            try:
                if jobs.wants_runners:
                    await jobs.add_runners()
            except OutOfTime:
                exploration.cut_short = StopReason.BUDGET
            self._has_runner_left = False
            await run_concurrently(self._work(runner, budget) for runner in jobs.runners)

    async def _work(self, runner: Runner, budget: Budget) -> None:
        """Give one runner the best plan, again and again. Each runner has such a task, and they share the agenda."""
        exploration, jobs = self.exploration, self._side_by_side
        while self._may_have_plans() and not exploration.cut_short and not self._has_runner_left:
            if jobs and jobs.wants_runners:
                break
            candidate = self._next_candidate()
            if jobs and not jobs.admits(runner):
                await self._wait_for_plan_to_end()
            elif candidate is None and exploration.failed_clean_run:
                exploration.cut_short = StopReason.FAILS_BY_ITSELF
            elif candidate is None:
                await self._wait_for_plan_to_end()
            elif self._settings.fail_fast and exploration.has_certain_finding:
                exploration.cut_short = StopReason.FIRST_FINDING
            elif self._executor.settle_without_run(candidate):
                continue
            elif self._has_judged_enough():
                exploration.cut_short = StopReason.ENOUGH_PLANS
            elif budget.is_spent:
                exploration.cut_short = StopReason.BUDGET
            else:
                self._busy_runners += 1
                with jobs.at_plan(runner) if jobs else nullcontext():
                    await self._run_plan(runner, candidate, self._possible_companions(candidate))
                self._busy_runners -= 1
                if jobs:
                    jobs.adjust(self._agenda.count_without_http_races(), budget.left_s)
                self._plan_ended.set()
        self._has_runner_left = True
        self._plan_ended.set()  # A runner that was not admitted has to see the end too.

    async def _wait_for_plan_to_end(self) -> None:
        self._plan_ended.clear()
        await self._plan_ended.wait()

    def _may_have_plans(self) -> bool:
        """Return whether a plan is waiting, or another runner is at a plan that may lead to more."""
        return bool(self._agenda) or self._busy_runners > 0

    def _has_judged_enough(self) -> bool:
        limit = self._settings.judged_plans_max
        return limit is not None and self.exploration.coverage.judged >= limit

    def _next_candidate(self) -> Candidate | None:
        if self.exploration.failed_clean_run is None:
            return self._agenda.best()  # This spares sorting them all.
        return next(iter(self.candidates()), None)

    def _possible_companions(self, candidate: Candidate) -> TimeLimits:
        """Return the plans that may share the run of a race. There are none if the search may stop after any plan."""
        stops_early = self._settings.fail_fast or self._settings.judged_plans_max is not None
        return {} if stops_early or candidate.plan[0].pairing is None else dict.fromkeys(self.candidates(), 0.0)

    async def _run_plan(self, runner: Runner, candidate: Candidate, others: TimeLimits) -> None:
        try:
            if candidate.plan[0].pairing is None:
                await self._executor.run(runner, candidate, may_chain=self._settings.chains)
            else:
                await self._executor.run_races(runner, candidate, others)
        except OutOfTime:  # The plan has no result, and so counts as not run.
            self.exploration.cut_short = self.exploration.cut_short or StopReason.BUDGET
        except Superseded:
            self.exploration.cut_short = self.exploration.cut_short or StopReason.FIRST_FINDING
        self._on_progress(self.exploration)

    async def _perform(self, runner: Runner, plan: Plan, pacing: Pacing) -> Run:
        """Return a run that may be judged. One that has failed beside others is repeated alone first."""
        perform = self._side_by_side.perform if self._side_by_side else self._perform_once
        return await perform(runner, plan, pacing)

    async def _perform_once(self, runner: Runner, plan: Plan, pacing: Pacing) -> Run:
        """Run the program once, and count that. Every run of the search goes through here. Raises OutOfTime."""
        async with self._budget.limiting() if self._budget else nullcontext():
            run = await runner.run(plan, pacing)
        exploration = self.exploration
        judge_loops(run, exploration)
        exploration.runs += 1
        exploration.own_cost_s += run.own_cost_s
        exploration.elapsed_s = self._clock.monotonic() - self._start_s
        for trace in (run.trace, *run.trace.branches):
            exploration.has_overtaken |= any(map(trace.requests_overtaking, trace.hits.values()))
        for text in run.notes:
            exploration.add_note(text, text)
        self._on_progress(exploration)
        return run

    # -- the limits of the verdict -------------------------------------------------------------------------------------

    def _note_untried_faults(self) -> None:
        """Add a note for each kind of fault that the user may wrongly believe to have been tried."""
        exploration, clean = self.exploration, self.knowledge.clean
        named = {choice for choice in self._settings.selection.choices if choice.name != DEFAULT}
        if choices := named - self._learning.tried_choices:
            names = ", ".join(sorted(map(str, choices)))
            exploration.add_note("choices", f"these faults of --faults were not tried on any request: {names}")
        if exploration.call_count > CALLS_MAX:
            text = f"after the first {CALLS_MAX:,} requests, only the first, second and last of each shape have plans"
            exploration.add_note("calls", text)
        if any(request.is_handover for request in clean.requests):
            for queue in clean.latest.job_queues:
                if queue.handover_note:
                    exploration.add_note(queue.name, queue.handover_note)

    def _note_untried_requests(self) -> None:
        """A suite gets these notes from its summary instead, which knows the routes of all tests."""
        redelivery, trace = self._settings.selection.redelivery, self.knowledge.clean.latest
        unmatched = sorted(set(redelivery.patterns).difference(redelivery.matched_patterns(trace)))
        for text in redelivery_notes(unmatched, redelivery.signed_routes(trace), "--redelivered"):
            self.exploration.add_note(text, text)
        if routes := [route for route, has_met in self.exploration.has_met_other_user.items() if not has_met]:
            self.exploration.add_note("one user", one_user_note(routes))

    def _note_unchecked_results(self) -> None:
        """Without a check, list the data that was not compared, and say so if there was none to compare."""
        if self._settings.has_check:
            return
        if baseline := self.knowledge.baseline:
            self.exploration.add_excuses(map(excuse_variation, baseline.variations))
        has_written = any(request.message.is_write for request in self.knowledge.clean.requests)
        if not has_written and not self._settings.rules.strict:
            text = "the program only reads, so a wrong result shows only with --check or --strict"
            self.exploration.add_note("reads", text)


def _generic_operations_of(plan: Plan) -> frozenset[Operation]:
    """Return the operations whose shapes had no resource when the plan was made. Its points need the same shapes."""
    shapes = [point.shape for fault in plan for point in (fault.point, *fault.order)]
    return frozenset((shape.protocol, shape.operation) for shape in shapes if shape.resource == ANY_RESOURCE)
