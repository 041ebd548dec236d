"""The search: record clean runs, run the plans in order, and have each failure investigated."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass, field, replace

from tenfold.chaos.programs.explore.agenda import Agenda, Scope
from tenfold.chaos.programs.explore.candidate import Candidate, Round, digest
from tenfold.chaos.programs.explore.clean_runs import CleanRuns
from tenfold.chaos.programs.explore.excuses import MAY_BE_INTENDED, Rule
from tenfold.chaos.programs.explore.exploration import EXAMPLES_MAX, Ending, Exploration
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.investigation import REPEATS_MAX, Investigation
from tenfold.chaos.programs.explore.journal import Entry, Journal
from tenfold.chaos.programs.explore.judge import Assessment, Criteria, Knowledge
from tenfold.chaos.programs.explore.planner import Planner
from tenfold.chaos.programs.explore.runs import FINDINGS, TRIED, Result, Run, Runner
from tenfold.chaos.programs.explore.sentences import describe_failure, describe_plan
from tenfold.chaos.programs.gating.pacing import Pacing, Shortcut
from tenfold.chaos.programs.gating.plan import HOLDS, Plan
from tenfold.chaos.programs.gating.trace import ANY_RESOURCE, CALLS_MAX
from tenfold.chaos.programs.gating.waiting_work import describe_wait
from tenfold.chaos.programs.runtime.experiment import ExploreRules
from tenfold.chaos.programs.runtime.selection import DEFAULT, Selection
from tenfold.client.core.tasks import LoopClock
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ports import ChannelBroken, Clock

DEFAULT_BUDGET_S = 300.0
"""As long as a developer waits for a test suite."""


@dataclass(frozen=True)
class Settings:
    selection: Selection = field(default_factory=Selection)
    rules: ExploreRules = field(default_factory=ExploreRules)
    has_check: bool = False
    budget_s: float = DEFAULT_BUDGET_S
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


class Search:
    """Fills `exploration`. The runners work in parallel, and `on_progress` is called after each run.

    `explore` does all of it. To interleave several searches, call `start`, then `step` for each plan, and `finish`.
    """

    def __init__(
        self,
        runners: Sequence[Runner],
        settings: Settings,
        on_progress: Callable[[Exploration], None],
        *,
        clock: Clock | None = None,
        journal: Journal | None = None,
    ) -> None:
        self.exploration = exploration = Exploration(requires_complete=settings.requires_complete)
        self._runners = runners
        self._settings = settings
        self._on_progress = on_progress
        self._clock = clock or LoopClock()
        self._journal = journal or Journal()
        self._start_s = self._clock.monotonic()
        self._agenda = Agenda(exploration.coverage, settings.scope)
        criteria = settings.criteria
        self._clean = CleanRuns(
            self._perform, exploration, self._clock, criteria, settings.rules.ignore, settings.shortcuts
        )
        self._investigation = Investigation(
            self._clean, exploration, criteria, settings.accepted, self._agenda.note_finding
        )
        self._planner: Planner | None = None
        self._untried_choices = {choice for choice in settings.selection.choices if choice.name != DEFAULT}
        self._busy_runners = 0
        self._step_ended = asyncio.Event()
        self._planned_s = 0.0  # when the clean runs had ended

    @property
    def knowledge(self) -> Knowledge:
        """What the clean runs have shown. It exists once `start` has returned True."""
        return self._clean.knowledge

    async def explore(self) -> None:
        """Run plans until none is left or the budget has ended. A run that has begun is finished."""
        try:
            if await self.start():
                await _together(map(self._work, self._runners))
                self.finish()
        except (TenfoldError, ChannelBroken) as error:
            self.exploration.obstacle = f"the search could not go on: {error}"

    async def replay(self, plan: Plan) -> Assessment | None:
        """Run one plan, again if a concurrent program passes it. Return None if the program fails without faults."""
        shapes = [point.shape for fault in plan for point in (fault.point, *fault.order)]
        generic = frozenset((shape.protocol, shape.operation) for shape in shapes if shape.resource == ANY_RESOURCE)
        if not await self._clean.record(self._runners, generic):
            return None
        runner, investigation = self._runners[0], self._investigation
        for runs in range(1, REPEATS_MAX + 1):
            assessment = await investigation.repeat(runner, plan, is_patient=True)
            if assessment.result is Result.DIFFERS:
                assessment = await investigation.explain_difference(runner, assessment)
            if assessment.result in FINDINGS:
                self.exploration.findings.append(Finding(assessment, self.knowledge.clean, runs, failures=1))
            if assessment.result in FINDINGS or not self.knowledge.clean.is_concurrent or self.exploration.cut_short:
                break
        self._record(Candidate(plan, digest(plan), Round.FIRST, 0), assessment)
        return assessment

    async def _perform(self, runner: Runner, plan: Plan, pacing: Pacing) -> Run:
        run = await runner.run(plan, pacing)
        exploration = self.exploration
        exploration.runs += 1
        exploration.own_cost_s += run.own_cost_s
        exploration.elapsed_s = self._clock.monotonic() - self._start_s
        for text in run.notes:
            exploration.add_note(text, text)
        self._on_progress(exploration)
        return run

    async def _work(self, runner: Runner) -> None:
        exploration = self.exploration
        while (self._agenda or self._busy_runners) and not exploration.cut_short:
            candidate = next(iter(self.candidates()), None) if exploration.failed_clean_run else self._agenda.best()
            if candidate is None and exploration.failed_clean_run:
                exploration.cut_short = Ending.FAILS_BY_ITSELF
            elif candidate is None:  # Another runner's plan may lead to more.
                self._step_ended.clear()
                await self._step_ended.wait()
            elif self._settings.fail_fast and any(not finding.doubt for finding in exploration.findings):
                exploration.cut_short = Ending.FIRST_FINDING
            elif self._settle_without_run(candidate):
                continue
            elif self._clock.monotonic() - self._start_s > self._settings.budget_s:
                exploration.cut_short = Ending.BUDGET
            else:
                self._busy_runners += 1
                await self._run_plan(runner, candidate)
                self._busy_runners -= 1
                self._step_ended.set()

    # -- the steps of a search -----------------------------------------------------------------------------------------

    async def start(self) -> bool:
        """Record the clean runs and plan. Return False if there is nothing to explore."""
        if not await self._clean.record(self._runners):
            return False
        self._planner = Planner(self.knowledge.clean, self._settings.selection)
        self._agenda.add(self._planner.single_faults())
        self._planned_s = self._clock.monotonic()
        return True

    def candidates(self) -> list[Candidate]:
        """Return the plans that are left, best first. There are none once the search has had to stop."""
        exploration = self.exploration
        if exploration.cut_short or (exploration.failed_clean_run and exploration.findings):
            return []
        waiting = self._agenda.candidates()
        if exploration.failed_clean_run:  # Only a hold can explain that, and any other fault might be blamed for it.
            return [candidate for candidate in waiting if candidate.plan[0].action.kind in HOLDS]
        return waiting

    async def step(self, candidate: Candidate) -> None:
        """Give one of the `candidates` its result, by a run if it needs one."""
        if not self._settle_without_run(candidate):
            await self._run_plan(self._runners[0], candidate)

    def skip(self, candidate: Candidate) -> None:
        """Assume the result of one of the `candidates`, because another search has covered it."""
        self._agenda.take(candidate)
        self.exploration.coverage.record(candidate, Result.ASSUMED)

    def finish(self) -> None:
        """Say what the verdict does not cover."""
        exploration, coverage = self.exploration, self.exploration.coverage
        if self._agenda and not exploration.cut_short:
            exploration.cut_short = Ending.FAILS_BY_ITSELF if exploration.failed_clean_run else Ending.BUDGET
        if tried := coverage.tried - coverage.reused:
            exploration.remaining_s = len(self._agenda) * (self._clock.monotonic() - self._planned_s) / tried
        self._clean.rule_out_ok_after_race()
        if self._untried_choices:
            names = ", ".join(sorted(map(str, self._untried_choices)))
            exploration.add_note("choices", f"these faults of --faults were not tried on any request: {names}")
        if exploration.call_count > CALLS_MAX:
            text = f"after the first {CALLS_MAX:,} requests, only the first, second and last of each shape have plans"
            exploration.add_note("calls", text)
        clean, baseline = self.knowledge.clean, self.knowledge.baseline
        if not self._settings.has_check and baseline is not None:
            exploration.add_excuses(baseline.masked)
        if any(request.is_handover for request in clean.requests):
            for queue in clean.latest.job_queues:
                if queue.handover_note:
                    exploration.add_note(queue.name, queue.handover_note)
        has_written = any(request.message.is_write for request in clean.requests)
        if not self._settings.has_check and not self._settings.rules.strict and not has_written:
            text = "the program only reads, so a wrong result shows only with --check or --strict"
            exploration.add_note("reads", text)

    # -- one plan ------------------------------------------------------------------------------------------------------

    def _settle_without_run(self, candidate: Candidate) -> bool:
        """Give a plan its result if what is known suffices, and return whether it did."""
        agenda = self._agenda
        if entry := self._journal.reusable(candidate):
            agenda.take(candidate)
            self._apply(candidate, entry)
            self.exploration.coverage.reused += entry.result in TRIED
        elif agenda.repeats_finding(candidate):
            agenda.take(candidate)
            agenda.finish(candidate, Result.SKIPPED)
        elif agenda.has_equivalent(candidate):
            assert self._planner is not None and candidate.request is not None
            agenda.take(candidate)
            # The two faults differ again once the retries are used up.
            outage = self._planner.outage(candidate, candidate.request)
            self._apply(candidate, Entry.of(candidate, Result.ASSUMED, follow_ups=outage))
        else:
            return False
        return True

    async def _run_plan(self, runner: Runner, candidate: Candidate) -> None:
        self._agenda.take(candidate)
        chain = self._agenda.take_chain(candidate) if self._settings.chains else []
        pacing = replace(self._clean.pacing, chain=tuple(member.plan[0] for member in chain))
        run = await self._clean.run(runner, candidate.plan, pacing)
        members = {member.plan[-1]: member for member in (candidate, *chain)}
        hit = [members.pop(fault) for fault in run.trace.hits if fault in members] if chain else []
        if not hit:
            hit = [members.pop(candidate.plan[-1])]
        for member in members.values():
            self._agenda.put_back(member)
        if chain and run.trace.hits:
            run.plan = tuple(run.trace.hits)
        assessment = self._investigation.assess(run)
        if len(hit) == 1:
            self._record(hit[0], await self._conclude(runner, hit[0].plan, assessment))
        else:
            await self._conclude_chain(runner, hit, assessment)
        self._on_progress(self.exploration)

    async def _conclude(self, runner: Runner, plan: Plan, assessment: Assessment) -> Assessment:
        """Return the final assessment of a plan, after the further runs that its first one calls for."""
        investigation = self._investigation
        if assessment.result is Result.INCONCLUSIVE:  # That may depend on timing.
            self.exploration.add_excuses(assessment.excuses, plan)
            assessment = investigation.assess(await self._clean.run(runner, plan, self._clean.pacing))
        if assessment.result is Result.DELAYED:  # A short timeout can be waited out.
            first, assessment = assessment, await investigation.repeat(runner, plan, is_patient=True)
            if assessment.result is Result.PASSED:
                self.exploration.add_excuses(first.excuses, plan)
        if assessment.result in FINDINGS:
            assessment = await investigation.investigate(runner, assessment)
        return assessment

    async def _conclude_chain(self, runner: Runner, hit: Sequence[Candidate], assessment: Assessment) -> None:
        """Share the result of a run among the plans whose faults it carried. Only a pass can be shared."""
        has_other_outcome = any(excuse.rule in MAY_BE_INTENDED for excuse in assessment.excuses)
        if assessment.result is Result.PASSED and not has_other_outcome:
            # The run does not show which of its faults has called for an excuse.
            self.exploration.add_excuses(assessment.excuses, assessment.run.plan)
            for member in hit:
                self._record(member, assessment, is_listed=True)
            self.exploration.coverage.absorbed += sum(member.plan[0] in assessment.run.trace.absorbed for member in hit)
        elif assessment.result not in FINDINGS:
            *absorbed, suspect = hit
            self._agenda.run_alone(suspect)
            for member in absorbed:
                self._agenda.put_back(member)
        elif not await self._has_single_culprit(runner, hit):
            await self._investigation.investigate(runner, assessment)  # The client remembers its failures.

    async def _has_single_culprit(self, runner: Runner, hit: Sequence[Candidate]) -> bool:
        """Run the faults of a failed chain alone, the last one first, until one fails."""
        untried = list(hit)
        has_failed = False
        while untried and not has_failed and not self.exploration.cut_short:
            member = untried.pop()
            first = self._investigation.assess(await self._clean.run(runner, member.plan, self._clean.pacing))
            assessment = await self._conclude(runner, member.plan, first)
            self._record(member, assessment)
            has_failed = assessment.result in (*FINDINGS, Result.ACCEPTED)
        for member in untried:
            self._agenda.put_back(member)
        return has_failed

    def _record(self, candidate: Candidate, assessment: Assessment, *, is_listed: bool = False) -> None:
        """Learn from the final assessment of a plan, and count it. `is_listed` says that its excuses are already."""
        run, result = assessment.run, assessment.result
        if len(run.trace.hits) == 1:
            compensated = (entry for entry, excuse in assessment.excused if excuse.rule == Rule.COMPENSATED)
            self._clean.compensated.update(difference.signature for difference in compensated if difference)
        self._agenda.learn(candidate, assessment)
        is_worth_extending = result in (Result.PASSED, Result.GAVE_UP, Result.DELAYED, Result.UNCONFIRMED)
        follow_ups = self._planner.follow_ups(candidate, run.trace) if self._planner and is_worth_extending else ()
        entry = Entry.of(candidate, result, assessment.is_judged, assessment.excuses, follow_ups)
        if run.gave_up and result is Result.GAVE_UP:
            entry.gave_up = describe_failure(run.gave_up)
        if result is Result.DELAYED:
            wait = describe_wait(run.awaited_keys)
            advice = "what happens then was not tested, so shorten that timeout or wait for it in a `drain`"
            self.exploration.add_note(wait, f"after {describe_plan(candidate.plan)}, {wait}; {advice}")
        self._apply(candidate, entry, is_listed=is_listed)

    def _apply(self, candidate: Candidate, entry: Entry, *, is_listed: bool = False) -> None:
        exploration = self.exploration
        self._agenda.finish(candidate, entry.result)
        self._agenda.add(entry.follow_ups)
        self._journal.append(entry)
        exploration.coverage.judged += entry.is_judged and entry.result in TRIED
        exploration.add_excuses(() if is_listed else entry.excuses, candidate.plan)
        if entry.result in TRIED:
            last = candidate.plan[-1]
            self._untried_choices = {choice for choice in self._untried_choices if not choice.names(last)}
        if entry.gave_up and len(exploration.gave_up) < EXAMPLES_MAX:
            exploration.gave_up[candidate.plan] = entry.gave_up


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
