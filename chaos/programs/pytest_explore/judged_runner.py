"""Turn the attempts at one test into the runs of a search: find out what each failure is due to.

An `Attempt` says only that the test has failed. The search needs to know whether that shows a bug. These questions are
asked in order, and some need a further attempt:

1. Is a used shared fixture to blame, and not the fault? Then the plan runs again with fresh fixtures.
2. Does a rule of `excuses.py` apply, because the code has honestly reported the fault? If not, it is a *violation*.
   After a hold, a *control* run shows whether the delay alone fails the test.
3. An excused run has *given up*. Has the failed call left its work half done? Two clean runs show the data around it.

For example, `transfer()` gets an error at its second write and raises it. The test fails, but that is excused. The data
is neither that before the call nor that after it, so the summary says "half done".

A write that was applied twice and left a surplus is a violation in any case, even if the test passes or is excused.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from tenfold.chaos.programs.explore.comparison import Baseline, Difference, Dump
from tenfold.chaos.programs.explore.evidence import CleanTraces, count_write_calls
from tenfold.chaos.programs.explore.excuses import Excuse
from tenfold.chaos.programs.explore.judge import Criteria, Knowledge, assess
from tenfold.chaos.programs.explore.runs import Run
from tenfold.chaos.programs.explore.surplus import find_surplus
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.gating.plan import GateFault, Lane, Plan
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Case, Failed
from tenfold.chaos.programs.pytest_explore.code_under_test import CodeUnderTest
from tenfold.chaos.programs.pytest_explore.excuses import (
    DelayControl,
    describe_ending,
    find_excuse,
    is_only_held,
    same_delay,
)
from tenfold.chaos.programs.pytest_explore.half_done import InterruptedCall, Leftovers, find_leftovers
from tenfold.chaos.programs.pytest_explore.recording import PROCESS, Recording, is_request_race
from tenfold.chaos.programs.pytest_explore.runner import Attempt, CaseRunner, Pause, Resources
from tenfold.chaos.programs.pytest_explore.units import Unit
from tenfold.chaos.programs.runtime.process_run import Failure, ProcessRun

HANGS = "the test hangs"
PASSES_ANYWAY = "the test passes without noticing that"
PAUSE_MARGIN = 1.2
"""The control of a hold waits a little longer, so that it also fails a test that the hold failed narrowly."""
FRESH_RETRIES_MAX = 3
"""A test that has failed this often on used fixtures gets fresh ones for every run."""
OBSERVED_RUNS = 2
"""The data around a call is taken from two clean runs, which shows the values that vary."""


@dataclass
class _DataAroundStep:
    """The data before and after one step of the test, from each of several clean runs."""

    before: list[Dump] = field(default_factory=list)
    after: list[Dump] = field(default_factory=list)


class JudgedRunner(CaseRunner):
    """The `Runner` of a test's search. Its first run is the test's ordinary one, which has already happened."""

    def __init__(self, case: Case, resources: Resources) -> None:
        super().__init__(case, resources)
        self.leftovers: dict[Plan, Leftovers] = {}
        """For each excused failure that could have left work half done, and whose run shows whether it has."""
        self._recent_runs: dict[Plan, Run] = {}
        self._unused_first: Run | None = None  # until the search has taken it as its first clean run
        self._fresh_count = 0
        self._clean: list[Attempt] = []  # the first, and the latest rerun without faults
        self._delay_excuses: dict[Plan, Excuse | None] = {}
        self._data_around: dict[int, _DataAroundStep] = {}

    async def run_first(self, pacing: Pacing) -> Attempt:
        """Give the test its ordinary run. It is repeated if a restore may have broken a fixture's connection."""
        first = await self.attempt((), pacing, is_rerun=False)
        raised = first.recording.ending.raised
        if raised and raised.client_errors and self._resources.fixtures.may_have_broken_fixtures():
            first = await self.attempt((), pacing, is_rerun=False, is_fresh=True)
            self._resources.fixtures.note_retry(has_helped=first.has_passed)
        self._unused_first = first.run
        self._clean.append(first)
        return first

    async def try_committing(self, pacing: Pacing) -> Attempt | None:
        """Let a Django TestCase commit from now on, and return the clean run that replaces its ordinary one.

        Returns None, and changes nothing, if the test passes only within its transaction.
        """
        self.set_commits(True)
        attempt = await self.attempt((), pacing)
        if not attempt.has_passed:
            self.set_commits(False)
            return None
        self._unused_first = attempt.run
        self._clean = [attempt]
        return attempt

    async def run(self, plan: Plan, pacing: Pacing) -> Run:
        if is_request_race(plan):
            return await self._run_race(plan, pacing)
        if self._unused_first is not None and not plan:
            run, self._unused_first = self._unused_first, None
            return run
        attempt = await self._attempt_plan(plan, pacing)
        if not attempt.has_passed and attempt.had_old_fixtures:
            attempt = await self._rule_out_old_fixtures(attempt, pacing)
        if not attempt.has_passed:
            await self._judge(attempt, pacing)
        elif not plan:
            self._clean[1:] = [attempt]
        elif self._find_surplus(attempt.run):
            passed = ProcessRun(PROCESS, self._case.node_id, attempt.start_s, attempt.end_s, "exited", 0)
            attempt.run.violation = Failure(passed, PASSES_ANYWAY)
        self._recent_runs.setdefault(plan, attempt.run)
        return attempt.run

    async def _attempt_plan(self, plan: Plan, pacing: Pacing, *, is_fresh: bool = False) -> Attempt:
        pause = CodeUnderTest(self._clean[-1].run.trace, self.origin_of).pause_before(plan) if plan else None
        return await self.attempt(plan, pacing, is_fresh=is_fresh, pause=pause)

    async def _run_race(self, plan: Plan, pacing: Pacing) -> Run:
        """The body is stopped after the pair, so the test's own failure means nothing. The search judges the pair."""
        attempt = await self.attempt(plan, pacing)
        has_failed_before_pair = attempt.run.trace.pair is None and not attempt.has_passed
        if has_failed_before_pair and attempt.had_old_fixtures:
            attempt = await self.attempt(plan, pacing, is_fresh=True)
        if _has_resent_in_vain(attempt.run):
            attempt.run.trace.pair = None  # The plan then counts as not reached.
        self._recent_runs.setdefault(plan, attempt.run)
        return attempt.run

    def take_run_of(self, plan: Plan) -> Run | None:
        """Return the first run of a plan since the last call, if the search needed one."""
        runs, self._recent_runs = self._recent_runs, {}
        return runs.get(plan)

    @property
    def clean_dumps(self) -> list[Dump]:
        return [clean.run.data for clean in self._clean if clean.run.data is not None]

    async def _rule_out_old_fixtures(self, failed: Attempt, pacing: Pacing) -> Attempt:
        """Return the attempt that counts. A shared fixture may keep state, or a connection that has been closed."""
        if not await self._may_be_due_to_fixtures(failed, pacing):
            return failed
        self._fresh_count += 1
        self.needs_fresh_fixtures = self._fresh_count >= FRESH_RETRIES_MAX
        return await self._attempt_plan(failed.run.plan, pacing, is_fresh=True)

    async def _may_be_due_to_fixtures(self, failed: Attempt, pacing: Pacing) -> bool:
        has_unusual_error = self._has_unusual_error_before_fault(failed.recording)
        if failed.run.trace.hits:
            return has_unusual_error and self._find_excuse(failed) is None
        if has_unusual_error:
            return True
        # No fault took effect. If the same fixtures now pass, they are as good as ever, and the test fails by itself.
        repetition = await self.attempt((), pacing)
        return not repetition.has_passed

    def _has_unusual_error_before_fault(self, recording: Recording) -> bool:
        """Return whether a client raised an error that no fault of this run explains, and that clean runs lack."""
        ending = recording.ending
        first_hit = min((recording.origin_of(hit).number for hit in recording.trace.hits.values()), default=None)
        if first_hit is None:
            return ending.raised is not None and bool(ending.raised.client_errors)
        usual = {error.site for error in self._clean[-1].recording.ending.client_errors}
        return any(error.after_request < first_hit and error.site not in usual for error in ending.client_errors)

    def _find_excuse(self, failed: Attempt) -> Excuse | None:
        return find_excuse(failed.recording, self._clean[-1].recording)

    async def _judge(self, failed: Attempt, pacing: Pacing) -> None:
        """Mark the run of a failed test as a violation, or as one that has given up."""
        run = failed.run
        failure = _failure_of(failed, self._case.node_id)
        run.commands = [failure.run]
        excuse = None
        if run.trace.hits:  # Only a fault can excuse a failure.
            excuse = self._find_excuse(failed) or await self._excuse_delay(failed, pacing)
        if excuse is not None and (surplus := self._find_surplus(run)):
            excuse = None
            failure = Failure(failure.run, f"a write is applied twice ({surplus.text}), and {failure.reason}")
        if excuse is None:
            run.violation = failure
            if count_write_calls(run.trace).total() < count_write_calls(self._clean[-1].run.trace).total():
                run.data = None  # The test stopped early, so its data differs whatever the fault has done.
            return
        if (leftovers := await self._find_leftovers(failed, pacing)) is not None:
            self.leftovers[run.plan] = leftovers
            if leftovers.half_done:
                reason = f"the call leaves its work half done ({leftovers.half_done}), and {failure.reason}"
                failure = Failure(failure.run, reason)
        run.data = None
        run.gave_up = failure
        run.excuses.append(excuse)

    def _find_surplus(self, run: Run) -> Difference | None:
        """Return what a write that was applied twice has left in the final data, unless a rule excuses that."""
        dumps = self.clean_dumps
        if run.data is None or len(dumps) < OBSERVED_RUNS or not run.trace.hits:
            return None
        clean = CleanTraces([attempt.run.trace for attempt in self._clean])
        baseline = Baseline(dumps, now_s=time.time())
        surplus = {difference.text for difference in find_surplus(run.trace, run.data, clean, baseline)}
        if not surplus:
            return None
        damage = assess(Run(run.plan, run.trace, data=run.data), Knowledge(clean, baseline), Criteria()).damage
        return next((difference for difference in damage if difference.text in surplus), None)

    # -- holds ---------------------------------------------------------------------------------------------------------

    async def _excuse_delay(self, held: Attempt, pacing: Pacing) -> Excuse | None:
        """Excuse a test that fails in the same way if the time of a hold passes, but no request overtakes another."""
        raised, plan = held.recording.ending.raised, tuple(held.run.trace.hits)
        if not is_only_held(held.recording) or raised is None or raised.how is Failed.TIMEOUT:
            return None
        if plan not in self._delay_excuses:
            pause = Pause(plan[0].point, PAUSE_MARGIN * held.delay_s)
            paused = await self.attempt((), pacing, pause=pause)
            control = DelayControl(paused.run, paused.recording.ending, pause.duration_s)
            baseline = Baseline(self.clean_dumps, now_s=time.time()) if self.clean_dumps else None
            subject = describe_ending(held.recording.ending)
            self._delay_excuses[plan] = same_delay.apply(subject, raised, control, self._clean[-1].run, baseline)
        return self._delay_excuses[plan]

    # -- half-done work ------------------------------------------------------------------------------------------------

    async def _find_leftovers(self, failed: Attempt, pacing: Pacing) -> Leftovers | None:
        """Return what the interrupted call has left behind, or None if the run cannot tell."""
        call = InterruptedCall(failed.recording, self._clean[-1].recording)
        if not call.can_be_judged or is_only_held(failed.recording):
            return None
        if call.is_hidden:  # No dump shows the writes within a fixture's transaction.
            return call.find_hidden_leftovers()
        if not call.has_partly_written:
            return Leftovers()
        if failed.run.data is None:
            return None
        usual = await self._observe_step(call.step, pacing)
        if len(usual.before) < OBSERVED_RUNS:
            return None
        return find_leftovers(self.damage_of(failed.run, usual.before), self.damage_of(failed.run, usual.after))

    async def _observe_step(self, step: int, pacing: Pacing) -> _DataAroundStep:
        """Return the data around a step. The clean runs that this needs are made once for each step."""
        if step not in self._data_around:
            usual = self._data_around[step] = _DataAroundStep()
            for _ in range(OBSERVED_RUNS):
                unit = Unit(is_http=False, number=step)
                clean = await self.attempt((), pacing, checkpoints=(unit.start, unit.end))
                before, after = clean.checkpoints.values()
                if clean.has_passed and before is not None and clean.run.data is not None:
                    usual.before.append(before)
                    usual.after.append(clean.run.data if after is None else after)  # The last step has no next.
        return self._data_around[step]

    def damage_of(self, run: Run, dumps: Sequence[Dump]) -> Sequence[Difference]:
        """Return how the data of a run with a fault differs from `dumps`, apart from what the services allow."""
        knowledge = Knowledge(CleanTraces([self._clean[-1].run.trace]), Baseline(dumps, now_s=time.time()))
        return assess(Run(run.plan, run.trace, data=run.data), knowledge, Criteria(strict=True)).damage


def _has_resent_in_vain(run: Run) -> bool:
    """Return whether the first request of a `resend` wrote nothing, although it does in a clean run.

    A copy runs in another thread, where it may lack the test's login. Two refusals would pass, and prove nothing.
    """
    pair = run.trace.pair
    if pair is None or run.plan[-1].action.kind != GateFault.RESEND or Lane.A not in pair.requests:
        return False
    return not any(request.message.is_write for request in pair.requests[Lane.A].requests)


def _failure_of(failed: Attempt, test: str) -> Failure:
    """Describe a failed test as a failed command, which is what the search and its reports know."""
    ending = failed.recording.ending
    if ending.raised is None:
        reason, output = "the test is skipped", ""
    elif ending.raised.how is Failed.TIMEOUT:
        reason, output = HANGS, f"{ending.output}\nit was interrupted after --tenfold-timeout"
    else:
        reason, output = "the test fails", f"{ending.output}\n{ending.raised.message}"
    return Failure(ProcessRun(PROCESS, test, failed.start_s, failed.end_s, "exited", 1, output), reason)
