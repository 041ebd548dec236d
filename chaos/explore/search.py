"""The search: record clean runs, run the plans in order, and repeat each failure before it becomes a finding."""

from __future__ import annotations

import asyncio
import heapq
import itertools
import time
from collections.abc import Callable, Coroutine, Hashable, Iterable, Sequence
from dataclasses import dataclass, field, replace

from tenfold.chaos.explore.accepted import finding_id
from tenfold.chaos.explore.comparison import Baseline, Dump
from tenfold.chaos.explore.exploration import EXAMPLES_MAX, Exploration
from tenfold.chaos.explore.findings import Finding, describe_damage, describe_failure, describe_plan
from tenfold.chaos.explore.planner import MIDDLE, Candidate, Planner, generic_operations, serial_orders
from tenfold.chaos.explore.runs import FINDINGS, TRIED, Assessment, Result, Run, Runner, assess, is_inconclusive
from tenfold.chaos.explore.selection import DEFAULT, Selection
from tenfold.chaos.gating.housekeeping import CELERY_HANDOVER_NOTE, is_celery_handover
from tenfold.chaos.gating.plan import Plan, Shape
from tenfold.chaos.gating.scheduler import HOLD_S_MAX, Pacing
from tenfold.chaos.gating.trace import ANY_RESOURCE, CALLS_MAX
from tenfold.chaos.gating.waiting_work import describe_wait
from tenfold.chaos.user_test.experiment import ExploreRules
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ports import ChannelBroken

DEFAULT_BUDGET_S = 300.0
CLEAN_RUNS = 3
CLEAN_RUNS_WITH_CHECK = 2
REPEATS_MAX = 3
FIRST_QUIET_S = 2.5
QUIET_S_MIN = 0.3
QUIET_MARGIN = 1.5
PATIENT_QUIET_S = 4.0
"""A repeat waits this much longer for background processes, so that slow work is not reported as lost."""
IDLE_POLL_S = 0.02


@dataclass(frozen=True)
class Settings:
    selection: Selection = field(default_factory=Selection)
    rules: ExploreRules = field(default_factory=ExploreRules)
    has_check: bool = False
    budget_s: float = DEFAULT_BUDGET_S
    fail_fast: bool = False
    accepted: frozenset[str] = frozenset()
    """The ids of the findings that do not count."""


class Search:
    """Fills `exploration`. The runners work in parallel, and `on_progress` is called after each run."""

    def __init__(
        self, runners: Sequence[Runner], settings: Settings, on_progress: Callable[[Exploration], None]
    ) -> None:
        self.exploration = Exploration()
        self._runners = runners
        self._settings = settings
        self._on_progress = on_progress
        self._start_s = time.monotonic()
        self._pacing = Pacing(quiet_s=FIRST_QUIET_S)
        self._clean_data: list[Dump] = []
        self._queue: list[tuple[int, int, Candidate]] = []
        self._sequence = itertools.count()
        self._purposes: set[Hashable] = set()
        self._failing: dict[Shape, set[str]] = {}  # the labels of the faults that have a finding
        self._untried_choices = {choice for choice in settings.selection.choices if choice.name != DEFAULT}
        self._busy_runners = 0
        self._warm_runners: list[Runner] = []

    async def explore(self) -> None:
        """Run plans until none is left or the budget has ended. A run that has begun is finished."""
        try:
            if await self._record_clean_runs(CLEAN_RUNS_WITH_CHECK if self._settings.has_check else CLEAN_RUNS):
                planner = Planner([run.trace for run in self.exploration.clean], self._settings.selection)
                self._enqueue(planner.single_faults())
                await _together(self._work(runner, planner) for runner in self._runners)
                self._note_gaps()
        except (TenfoldError, ChannelBroken) as error:
            self.exploration.obstacle = f"the search could not go on: {error}"

    async def replay(self, plan: Plan) -> Assessment | None:
        """Run one plan, again if it misses its request. Return None if the program fails without faults."""
        shapes = [fault.point.shape for fault in plan]
        generic = {(shape.protocol, shape.operation) for shape in shapes if shape.resource == ANY_RESOURCE}
        self._pacing = replace(self._pacing, generic=generic)
        if not await self._record_clean_runs(CLEAN_RUNS_WITH_CHECK if self._settings.has_check else CLEAN_RUNS):
            return None
        self._pacing = replace(self._pacing, generic=generic)
        clean = self.exploration.clean[-1].trace
        for _ in range(REPEATS_MAX if clean.is_concurrent else 1):
            assessment = await self._run_patiently(self._runners[0], plan)
            if assessment.result in FINDINGS:
                self.exploration.findings.append(Finding(assessment, clean, runs=1))
                break
        self.exploration.coverage.add(plan)
        self.exploration.coverage.finish(plan, assessment.result)
        return assessment

    async def _run(self, runner: Runner, plan: Plan, extra_quiet_s: float = 0.0) -> Run:
        run = await runner.run(plan, replace(self._pacing, quiet_s=self._pacing.quiet_s + extra_quiet_s))
        self.exploration.runs += 1
        self.exploration.own_cost_s += run.own_cost_s
        self.exploration.elapsed_s = time.monotonic() - self._start_s
        self._on_progress(self.exploration)
        return run

    async def _run_patiently(self, runner: Runner, plan: Plan) -> Assessment:
        assessment = self._assess(await self._run(runner, plan, PATIENT_QUIET_S))
        if assessment.result is Result.DELAYED:
            wait = describe_wait(assessment.run.awaited_keys)
            advice = "what happens then was not tested, so shorten that timeout or wait for it in a `drain`"
            self.exploration.add_note(wait, f"after {describe_plan(plan)}, {wait}; {advice}")
        return assessment

    def _assess(self, run: Run) -> Assessment:
        settings = self._settings
        assessment = assess(run, self.exploration.baseline, has_check=settings.has_check, strict=settings.rules.strict)
        if is_inconclusive(assessment, self.exploration.clean):
            return replace(assessment, result=Result.INCONCLUSIVE)
        return assessment

    # -- clean runs ----------------------------------------------------------------------------------------------------

    async def _record_clean_runs(self, count: int) -> bool:
        """Learn the program's requests, its pace and its data. Return False if there is nothing to explore."""
        exploration = self.exploration
        await self._run_clean(self._runners[0])
        while len(exploration.clean) < count and not exploration.obstacle:
            await _together(map(self._run_clean, self._runners))
        if not exploration.obstacle and (generic := generic_operations([run.trace for run in exploration.clean])):
            self._pacing = replace(self._pacing, generic={*self._pacing.generic, *generic})
            exploration.clean.clear()
            await self._run_clean(self._runners[0])
        if exploration.obstacle:
            return False
        if not self._settings.has_check:
            for plan in serial_orders(exploration.clean[-1].trace):
                self._learn_data(await self._run(self._runners[0], plan))
        self._update_baseline()
        return True

    async def _run_clean(self, runner: Runner) -> None:
        exploration = self.exploration
        run = await self._run(runner, ())
        is_cold = all(runner is not other for other in self._warm_runners)
        self._warm_runners.append(runner)
        if is_cold and run.trace.is_concurrent and (run.violation or not self._settings.has_check):
            # The first request to a service is slow, and so can cause the very race that a plan is to show.
            if run.violation:
                exploration.add_note("cold", f"in the first run, on a cold cluster, {describe_failure(run.violation)}")
            run = await self._run(runner, ())
        if run.failure:
            self._note_failure_without_fault(run)
        elif not run.trace.shapes:
            exploration.obstacle = (
                "the program sent no request to the cluster; it must use the variables of `tenfold env`"
            )
        else:
            exploration.clean.append(run)
            self._learn_data(run)
            pause_s = max(clean.trace.longest_pause_s for clean in exploration.clean)
            self._pacing = replace(
                self._pacing, pause_s=min(pause_s, HOLD_S_MAX), quiet_s=QUIET_S_MIN + QUIET_MARGIN * pause_s
            )

    def _note_failure_without_fault(self, run: Run) -> None:
        assert run.failure is not None
        exploration = self.exploration
        exploration.failed_clean_run = run
        exploration.obstacle = f"the program fails without any fault: {describe_failure(run.failure)}"
        if exploration.clean:
            shared = "files or ports that parallel --jobs share" if len(self._runners) > 1 else "files that it leaves"
            exploration.obstacle += f"; an earlier run passed, so look for a race, or for {shared}"

    def _learn_data(self, run: Run) -> None:
        if run.data is not None and not run.failure:
            self._clean_data.append(run.data)

    def _update_baseline(self) -> None:
        if self._clean_data:
            is_concurrent = any(run.trace.is_concurrent for run in self.exploration.clean)
            ignored = self._settings.rules.ignore
            self.exploration.baseline = Baseline(self._clean_data, ignored, is_concurrent=is_concurrent)

    # -- plans ---------------------------------------------------------------------------------------------------------

    def _enqueue(self, candidates: Iterable[Candidate]) -> None:
        for candidate in candidates:
            if candidate.purpose not in self._purposes:
                self._purposes.add(candidate.purpose)
                self.exploration.coverage.add(candidate.plan)
                heapq.heappush(self._queue, (candidate.rank, next(self._sequence), candidate))

    def _next_candidate(self) -> Candidate | None:
        """Return the best plan. Those for a shape that has a finding are postponed, or skipped if they repeat it."""
        while self._queue:
            rank, _, candidate = heapq.heappop(self._queue)
            fault = candidate.plan[-1]
            if fault.label in self._failing.get(fault.point.shape, ()):
                self.exploration.coverage.finish(candidate.plan, Result.SKIPPED)
            elif fault.point.shape in self._failing and rank == candidate.rank:
                heapq.heappush(self._queue, (rank + MIDDLE, next(self._sequence), candidate))
            else:
                return candidate
        return None

    async def _work(self, runner: Runner, planner: Planner) -> None:
        exploration = self.exploration
        while (self._queue or self._busy_runners) and not exploration.cut_short:
            candidate = self._next_candidate()
            if candidate is None:  # Another runner's plan may lead to more.
                await asyncio.sleep(IDLE_POLL_S)
            elif self._settings.fail_fast and exploration.findings:
                exploration.cut_short = "the search stopped at its first finding"
            elif time.monotonic() - self._start_s > self._settings.budget_s:
                exploration.cut_short = "the budget ended first"
            else:
                self._busy_runners += 1
                exploration.coverage.finish(candidate.plan, await self._try(runner, planner, candidate))
                self._busy_runners -= 1
                self._on_progress(exploration)

    async def _try(self, runner: Runner, planner: Planner, candidate: Candidate) -> Result:
        exploration = self.exploration
        run = await self._run(runner, candidate.plan)
        if run.failure and not run.trace.hits:
            run = await self._run(runner, candidate.plan, PATIENT_QUIET_S)
            if run.failure and not run.trace.hits:
                self._note_failure_without_fault(run)
        assessment = self._assess(run)
        if assessment.result is Result.INCONCLUSIVE:  # That may depend on timing.
            run = await self._run(runner, candidate.plan)
            assessment = self._assess(run)
        if assessment.result is Result.DELAYED:  # A short timeout can be waited out.
            assessment = await self._run_patiently(runner, candidate.plan)
            run = assessment.run
        if assessment.result in TRIED:
            self._untried_choices = {choice for choice in self._untried_choices if not choice.names(run.plan[-1])}
        if assessment.result in FINDINGS:
            return await self._investigate(runner, assessment)
        for difference in assessment.allowed:
            text = f"after {describe_plan(run.plan)}, {difference.text}; {difference.allowed_because}"
            exploration.add_note(difference.place, text)
        if run.gave_up and assessment.result is Result.GAVE_UP and len(exploration.gave_up) < EXAMPLES_MAX:
            exploration.gave_up[run.plan] = describe_failure(run.gave_up)
        if assessment.result is not Result.INCONCLUSIVE:
            self._enqueue(planner.follow_ups(candidate, run.trace))
        return assessment.result

    async def _investigate(self, runner: Runner, first: Assessment) -> Result:
        """Add a failed run to the finding with its cause, or repeat it to make a new finding."""
        exploration = self.exploration
        if (identifier := finding_id(first.run.trace)) in self._settings.accepted:
            exploration.accepted.setdefault(identifier, Finding(first, exploration.clean[-1].trace).summary)
            return Result.ACCEPTED
        if self._join_finding(first):
            return first.result
        if first.result is Result.DIFFERS:  # A value that varies only rarely may not have done so yet.
            self._learn_data(await self._run(runner, ()))
            self._update_baseline()
            if self._assess(first.run).result is not Result.DIFFERS:
                return Result.PASSED
        plan = tuple(first.run.trace.hits)
        clean = exploration.clean[-1].trace
        if len(plan) > 1 and clean.request_at(plan[-1].point):
            alone = await self._run_patiently(runner, plan[-1:])
            plan = plan[-1:] if alone.result in FINDINGS else plan
        for repeat in range(1, REPEATS_MAX + 1):
            again = await self._run_patiently(runner, plan)
            if again.result in FINDINGS:
                if again.result is Result.VIOLATION and not await self._still_passes_without_fault(runner):
                    return Result.WAITING
                if not self._join_finding(again):
                    exploration.findings.append(Finding(again, clean, runs=1 + repeat))
                    self._mark_failing(plan)
                return again.result
            if again.result is Result.DELAYED:
                return again.result
            if first.run.was_stopped and again.run.trace.longest_pause_s > self._pacing.quiet_s:
                return again.result  # The first run was assessed before the program had finished.
        text = f"{describe_plan(plan)} failed once, but not in {REPEATS_MAX} repeats: {describe_damage(first)}"
        exploration.add_note(text, text)
        return Result.UNCONFIRMED

    async def _still_passes_without_fault(self, runner: Runner) -> bool:
        """End the search unless a clean run passes. State outside the cluster may be failing every run by now."""
        for repeat in range(REPEATS_MAX):
            run = await self._run(runner, (), PATIENT_QUIET_S if repeat else 0.0)
            if not run.failure:
                return True
        self._note_failure_without_fault(run)
        self.exploration.cut_short = "the search stopped early"
        return False

    def _join_finding(self, assessment: Assessment) -> bool:
        finding = next((finding for finding in self.exploration.findings if finding.has_same_cause(assessment)), None)
        if finding is not None:
            finding.variants.append(tuple(assessment.run.trace.hits))
            finding.variant_ids.add(finding_id(assessment.run.trace))
            self._mark_failing(finding.variants[-1])
        return finding is not None

    def _mark_failing(self, plan: Plan) -> None:
        self._failing.setdefault(plan[-1].point.shape, set()).add(plan[-1].label)

    def _note_gaps(self) -> None:
        """Say what the verdict does not cover."""
        exploration = self.exploration
        if self._untried_choices:
            names = ", ".join(sorted(map(str, self._untried_choices)))
            exploration.add_note("choices", f"these faults of --faults were not tried on any request: {names}")
        if exploration.call_count > CALLS_MAX:
            text = f"after the first {CALLS_MAX:,} requests, only the first, second and last of each shape have plans"
            exploration.add_note("calls", text)
        baseline = exploration.baseline
        if not self._settings.has_check and baseline is not None and baseline.masked:
            text = f"not compared, because it varies without faults: {', '.join(baseline.masked)}"
            exploration.add_note("masked", text)
        messages = [calls.kept[0].message for calls in exploration.clean[-1].trace.shapes.values() if calls.kept]
        if any(map(is_celery_handover, messages)):
            exploration.add_note("celery", CELERY_HANDOVER_NOTE)
        has_written = any(message.is_write for message in messages)
        if not self._settings.has_check and not self._settings.rules.strict and not has_written:
            exploration.add_note(
                "reads", "the program only reads, so a wrong result shows only with --check or --strict"
            )


async def _together(work: Iterable[Coroutine[object, object, None]]) -> None:
    """Run coroutines at once. All have ended when this returns, raises or is cancelled."""
    tasks = [asyncio.create_task(coroutine) for coroutine in work]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            if not task.cancelling():
                task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
