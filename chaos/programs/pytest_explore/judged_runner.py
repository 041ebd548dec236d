"""Turn the attempts at one test into the runs of a search: find out what each failure is due to.

Some failures need a further experiment, such as the same run with fresh fixtures, or a delay without any reordering.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from tenfold.chaos.programs.explore.comparison import Baseline, Difference, Dump
from tenfold.chaos.programs.explore.evidence import CleanTraces, count_write_calls
from tenfold.chaos.programs.explore.excuses import Excuse
from tenfold.chaos.programs.explore.judge import Criteria, Knowledge, assess
from tenfold.chaos.programs.explore.runs import Run
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.gating.plan import Plan
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Case, Failed
from tenfold.chaos.programs.pytest_explore.excuses import (
    DelayControl,
    describe_ending,
    find_excuse,
    is_only_held,
    same_delay,
)
from tenfold.chaos.programs.pytest_explore.half_done import InterruptedCall, describe_half_done
from tenfold.chaos.programs.pytest_explore.recording import PROCESS, Recording
from tenfold.chaos.programs.pytest_explore.runner import Attempt, Bench, CaseRunner, Pause
from tenfold.chaos.programs.runtime.process_run import Failure, ProcessRun

HANGS = "the test hangs"
PAUSE_MARGIN = 1.2
"""The control of a hold waits a little longer, so that it also fails a test that the hold failed narrowly."""
FRESH_RETRIES_MAX = 3
"""A test that has failed this often on used fixtures gets fresh ones for every run."""
OBSERVED_RUNS = 2
"""The data around a call is taken from two clean runs, which shows the values that vary."""


class JudgedRunner(CaseRunner):
    """The `Runner` of a test's search. Its first run is the test's ordinary one, which has already happened."""

    def __init__(self, case: Case, bench: Bench) -> None:
        super().__init__(case, bench)
        self.half_done: dict[Plan, str] = {}
        """For each excused failure that could have left work half done, what it has left, or ""."""
        self._recent_runs: dict[Plan, Run] = {}
        self._unused_first: Run | None = None
        self._fresh_count = 0
        self._clean: list[Attempt] = []
        self._delay_excuses: dict[Plan, Excuse | None] = {}
        self._states: dict[int, tuple[list[Dump], list[Dump]]] = {}

    async def run_first(self, pacing: Pacing) -> Attempt:
        first = await self.attempt((), pacing, is_rerun=False)
        raised = first.recording.ending.raised
        if raised and raised.client_errors and self._bench.fixtures.may_have_broken_fixtures():
            first = await self.attempt((), pacing, is_rerun=False, is_fresh=True)
            self._bench.fixtures.note_retry(has_helped=first.has_passed)
        self._unused_first = first.run
        self._clean.append(first)
        return first

    async def run(self, plan: Plan, pacing: Pacing) -> Run:
        if self._unused_first is not None and not plan:
            run, self._unused_first = self._unused_first, None
            return run
        attempt = await self.attempt(plan, pacing)
        if not attempt.has_passed and attempt.had_old_fixtures:
            attempt = await self._rule_out_old_fixtures(attempt, pacing)
        if not attempt.has_passed:
            await self._judge(attempt, pacing)
        elif not plan:
            self._clean[1:] = [attempt]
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
        plan, recording = failed.run.plan, failed.recording
        if recording.trace.hits:
            if self._find_excuse(failed) or not self._has_unusual_error_before_fault(recording):
                return failed
        elif not self._has_unusual_error_before_fault(recording) and (await self.attempt((), pacing)).has_passed:
            return failed  # The fixtures are as good as ever, so the test fails by itself.
        self._fresh_count += 1
        self.needs_fresh_fixtures = self._fresh_count >= FRESH_RETRIES_MAX
        return await self.attempt(plan, pacing, is_fresh=True)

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
        run = failed.run
        failure = _failure_of(failed, self._case.node_id)
        run.commands = [failure.run]
        excuse = (self._find_excuse(failed) or await self._excuse_delay(failed, pacing)) if run.trace.hits else None
        if excuse is None:
            run.violation = failure
            if count_write_calls(run.trace).total() < count_write_calls(self._clean[-1].run.trace).total():
                run.data = None  # The test stopped early, so its data differs whatever the fault has done.
            return
        if (half_done := await self._find_half_done(failed, pacing)) is not None:
            self.half_done[run.plan] = half_done
        if half_done:
            failure = Failure(failure.run, f"the call leaves its work half done ({half_done}), and {failure.reason}")
        run.data = None
        run.gave_up = failure
        run.excuses.append(excuse)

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

    async def _find_half_done(self, failed: Attempt, pacing: Pacing) -> str | None:
        """Describe the work that was left half done. Return "" if there is none, and None if the run cannot tell."""
        call = InterruptedCall(failed.recording, self._clean[-1].recording)
        if not call.can_be_judged or is_only_held(failed.recording):
            return None
        if call.is_hidden:
            return call.describe_hidden_work()
        if not call.has_partly_written:
            return ""
        if failed.run.data is None:
            return None
        step = call.step
        if step not in self._states:
            before, after = self._states[step] = [], []
            for _ in range(OBSERVED_RUNS):
                clean = await self.attempt((), pacing, checkpoints=(step, step + 1))
                if clean.has_passed and step in clean.checkpoints and clean.run.data is not None:
                    before.append(clean.checkpoints[step])
                    after.append(clean.checkpoints.get(step + 1, clean.run.data))
        before, after = self._states[step]
        if len(before) < OBSERVED_RUNS:
            return None
        return describe_half_done(self.damage_of(failed.run, before), self.damage_of(failed.run, after))

    def damage_of(self, run: Run, dumps: Sequence[Dump]) -> Sequence[Difference]:
        """Return how the data of a run with a fault differs from `dumps`, apart from what the services allow."""
        knowledge = Knowledge(CleanTraces([self._clean[-1].run.trace]), Baseline(dumps, now_s=time.time()))
        return assess(Run(run.plan, run.trace, data=run.data), knowledge, Criteria(strict=True)).damage


def _failure_of(failed: Attempt, test: str) -> Failure:
    ending = failed.recording.ending
    if ending.raised is None:
        reason, output = "the test is skipped", ""
    elif ending.raised.how is Failed.TIMEOUT:
        reason, output = HANGS, f"{ending.output}\nit was interrupted after --tenfold-timeout"
    else:
        reason, output = "the test fails", f"{ending.output}\n{ending.raised.message}"
    return Failure(ProcessRun(PROCESS, test, failed.start_s, failed.end_s, "exited", 1, output), reason)
