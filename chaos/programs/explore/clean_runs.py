"""Run a program without faults, to learn its requests, its pace, its data, and which shortcuts leave it unchanged."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import replace

from tenfold.chaos.programs.explore.evidence import CleanTraces, find_interleaving
from tenfold.chaos.programs.explore.excuses import Excuse, Rule
from tenfold.chaos.programs.explore.exploration import Ending, Exploration
from tenfold.chaos.programs.explore.judge import Criteria, Knowledge, find_premature_check
from tenfold.chaos.programs.explore.planner import generic_operations, serial_orders
from tenfold.chaos.programs.explore.runs import Run, Runner
from tenfold.chaos.programs.explore.samples import Samples
from tenfold.chaos.programs.explore.sentences import describe_failure, describe_shape
from tenfold.chaos.programs.gating.holds import HOLD_S_MAX
from tenfold.chaos.programs.gating.pacing import PATIENCE_S, Pacing, Shortcut
from tenfold.chaos.programs.gating.plan import Plan
from tenfold.chaos.programs.gating.trace import Operation
from tenfold.cluster.ports import Clock

RUNS = 3
"""Two runs that agree on a value may do so by chance, which would make it a false alarm later."""
RUNS_WITH_CHECK = 2
"""The data then only explains a finding. Two runs show which requests come every time."""
RACES_MAX = 3
"""After this many clean runs have failed in a race, no plan can show that its own fault makes a difference."""
FIRST_QUIET_S = 2.5
"""Before any pause of the program is known, this covers a worker that sleeps for two seconds between its polls."""
QUIET_S_MIN = 0.3
"""Covers the time that a busy host takes to wake a process."""
QUIET_MARGIN = 1.5
"""Multiplies the longest pause of a clean run. Less reports slow work as lost, and more lengthens every run."""
EXACT_SHORTCUTS = frozenset({Shortcut.PRELOAD})
"""The run that confirms a finding takes only these. It has the real setup and the real back-off."""
NO_SHORTCUTS = frozenset[Shortcut]()

Perform = Callable[[Runner, Plan, Pacing], Awaitable[Run]]


class CleanRuns:
    """Fills `exploration.clean`, and sets its obstacle if the program fails by itself."""

    def __init__(
        self,
        perform: Perform,
        exploration: Exploration,
        clock: Clock,
        criteria: Criteria,
        ignored: Sequence[str],
        shortcuts: frozenset[Shortcut],
    ) -> None:
        self.pacing = Pacing(quiet_s=FIRST_QUIET_S, shortcuts=shortcuts)
        self.compensated: set[Hashable] = set()
        self._perform = perform
        self._exploration = exploration
        self._criteria = criteria
        self._samples = Samples(ignored, clock)
        self._has_tried_variations = False
        self._failure_count = 0
        self._knowledge: Knowledge | None = None

    @property
    def knowledge(self) -> Knowledge:
        if self._knowledge is None:
            traces = CleanTraces([run.trace for run in self._exploration.clean])
            self._knowledge = Knowledge(traces, self._samples.baseline(), self.compensated)
        return self._knowledge

    @property
    def exact_pacing(self) -> Pacing:
        return replace(self.pacing, shortcuts=self.pacing.shortcuts & EXACT_SHORTCUTS)

    async def run(self, runner: Runner, plan: Plan, pacing: Pacing) -> Run:
        """Perform a run. If its check came while a process was still at work, perform it again with more patience."""
        run = await self._perform(runner, plan, pacing)
        if not pacing.is_patient and (excuse := find_premature_check(run, self._exploration.clean)):
            self._exploration.add_excuses([excuse], tuple(run.trace.hits))
            quiet_s = max(pacing.quiet_s, QUIET_MARGIN * run.trace.longest_pause_s) + PATIENCE_S
            run = await self._perform(runner, plan, replace(pacing, quiet_s=quiet_s, is_patient=True))
        return run

    # -- before the plans ----------------------------------------------------------------------------------------------

    async def record(self, runners: Sequence[Runner], generic: frozenset[Operation] | None = None) -> bool:
        """Return False if there is nothing to explore. A replay gives the `generic` operations of its plan."""
        self.pacing = replace(self.pacing, generic=generic or ())
        plain = []
        for runner in runners:  # Each runner learns what its shortcuts need from a run without them.
            if (run := await self._run_first(runner)) is None:
                return False
            plain.append(run)
        count = (RUNS_WITH_CHECK if self._criteria.has_check else RUNS) - 1
        later = await self._choose_shortcuts(runners[0], plain, count)
        if later is None:
            return False
        runs = [*plain, *later]
        for run in runs:
            self._learn(run)
        self._exploration.clean = runs
        if generic is None and (learned := generic_operations([run.trace for run in runs])):
            self.pacing = replace(self.pacing, generic=learned)
            if (run := await self._run_or_stop(runners[0], self.pacing)) is None:
                return False
            self._learn(run)
            self._exploration.clean = [run]  # The others have the shapes with resources.
        return self._criteria.has_check or await self._seek_runs_without_race(runners[0])

    async def _seek_runs_without_race(self, runner: Runner) -> bool:
        """Add clean runs while a race among them hides what the right data is."""
        for _ in range(RACES_MAX):
            if not self._samples.describe_race():
                break
            if not await self.recheck(runner):
                return False
        return True

    async def _run_first(self, runner: Runner) -> Run | None:
        run = await self._run_or_stop(runner, replace(self.pacing, shortcuts=NO_SHORTCUTS))
        # The first request to a service is slow, and so may have put the result of a race into the data.
        if run is not None and run.was_cold and run.trace.is_concurrent and not self._criteria.has_check:
            return await self._run_or_stop(runner, replace(self.pacing, shortcuts=NO_SHORTCUTS))
        return run

    async def _run_or_stop(self, runner: Runner, pacing: Pacing) -> Run | None:
        """Return a clean run that has passed, or None if the search must end."""
        while True:
            run = await self.run(runner, (), pacing)
            self._samples.initial = run.initial_data or self._samples.initial
            if self._accept(run):
                return run
            if not run.failure or self._exploration.cut_short:
                return None

    def _accept(self, run: Run) -> bool:
        if run.failure:
            self.note_failure(run)
        elif not run.trace.shapes:
            self._exploration.obstacle = (
                "the program sent no request to the cluster; it must use the variables of `tenfold env`"
            )
        else:
            self._learn_habits(run)
            return True
        return False

    async def _choose_shortcuts(self, runner: Runner, plain: list[Run], count: int) -> list[Run] | None:
        """Return `count` further clean runs, with as many shortcuts as leave them like the `plain` ones."""
        wanted = self.pacing.shortcuts
        self._learn_pace(plain)
        for dropped in (set(), {Shortcut.SNAPSHOT}, {Shortcut.PRELOAD}, {Shortcut.SNAPSHOT, Shortcut.PRELOAD}, wanted):
            if dropped and dropped.isdisjoint(wanted):
                continue
            pacing = replace(self.pacing, shortcuts=wanted - dropped)
            runs: list[Run] = []
            while len(runs) < count and not any(run.failure for run in runs):
                runs.append(await self.run(runner, (), pacing))
            change = await self._describe_change(runner, plain, runs, pacing)
            if self._exploration.cut_short:
                return None
            if not change:
                self.pacing = replace(self.pacing, shortcuts=pacing.shortcuts)
                return [run for run in runs if not run.failure]
            if not dropped:
                names = " and ".join(sorted(runs[-1].shortcuts - {Shortcut.SHORT_BACKOFF} or runs[-1].shortcuts))
                evidence = f"that happens only when {names}, so the search does without what causes it"
                self._exploration.add_excuses([Excuse(Rule.SHORTCUT, f"without a fault, {change}", evidence)])
        raise AssertionError("a run without shortcuts is never blamed on them")

    async def _describe_change(self, runner: Runner, plain: list[Run], runs: list[Run], pacing: Pacing) -> str:
        """Return what the shortcuts have changed, if anything. End the search if the program fails without them."""
        last = runs[-1]
        if last.failure and (len(runs) > 1 or not last.shortcuts):
            self.note_failure(last)
            return ""
        if not last.failure and (not last.shortcuts or (last.trace.shapes and not self._differs(plain[-1], runs))):
            return ""
        # A value may vary only between runs that are further apart in time, so a second plain run decides.
        if (again := await self._run_or_stop(runner, replace(pacing, shortcuts=NO_SHORTCUTS))) is None:
            return ""
        plain.append(again)
        if not last.failure:
            return self._differs(last, plain) or (self._differs(again, runs) if self._criteria.has_check else "")
        # A failure is that of the shortcuts only if it went away without them, and now comes back with them.
        if (await self.run(runner, (), pacing)).failure:
            return describe_failure(last.failure)
        self.note_failure(last)
        return ""

    def _differs(self, run: Run, others: Sequence[Run]) -> str:
        """Return how a run differs from what the others agree on, or ""."""
        if not run.trace.shapes:
            return "the program sent no request"
        if self._criteria.has_check:  # It has passed, and so vouches for the data.
            known = {shape[:3] for other in others for shape in other.trace.shapes}
            new = [shape for shape in run.trace.shapes if shape[:3] not in known and not run.trace.is_concurrent]
            return f"only some runs send {describe_shape(new[0])}" if new else ""
        dumps = [other.data for other in others if other.data is not None]
        if run.data is None or not dumps:
            return ""
        differences = self._samples.baseline_of(dumps).compare(run.data)
        # Processes that are forked start closer together, which may legally change who gets which job.
        is_order = run.trace.is_concurrent
        return next((entry.text for entry in differences if entry.is_whole_record or not is_order), "")

    def _learn_habits(self, run: Run) -> None:
        trace = run.trace
        heartbeats = {*self.pacing.heartbeats, *trace.heartbeats}
        self.pacing = replace(self.pacing, heartbeats=heartbeats, job_queues=tuple(trace.job_queues))
        for shape in trace.heartbeats:
            text = f"{shape.process} repeats {describe_shape(shape)} for ever, so that does not count as work"
            self._exploration.add_note(text, text)

    def _learn_pace(self, runs: Sequence[Run]) -> None:
        pause_s = max(run.trace.longest_pause_s for run in (*self._exploration.clean, *runs))
        self.pacing = replace(
            self.pacing, pause_s=min(pause_s, HOLD_S_MAX), quiet_s=QUIET_S_MIN + QUIET_MARGIN * pause_s
        )

    def _learn(self, run: Run) -> None:
        self._exploration.clean.append(run)
        self._learn_pace([run])
        self._learn_data(run)

    def _learn_data(self, run: Run) -> None:
        self._samples.add_clean(run)
        self._knowledge = None

    # -- during the search ---------------------------------------------------------------------------------------------

    def note_failure(self, run: Run) -> None:
        """Rule out `ok`, and end the search unless a race may be the cause, which a plan could then show."""
        assert run.failure is not None
        exploration = self._exploration
        exploration.failed_clean_run = run
        self._failure_count += 1
        is_racy = run.trace.is_concurrent and (run.was_cold or find_interleaving(run.trace) is not None)
        if run.violation is None or not is_racy or self._failure_count > RACES_MAX:
            exploration.cut_short = Ending.FAILS_BY_ITSELF
        exploration.obstacle = f"the program fails by itself, without any fault: {describe_failure(run.failure)}"
        if exploration.runs > self._failure_count:
            exploration.obstacle += "; another run passed, so look for a race, or for files or ports that runs share"
        for finding in [finding for finding in exploration.findings if finding.is_intermittent]:
            exploration.findings.remove(finding)
            exploration.add_note(finding.summary, f"this happened once, perhaps by itself too: {finding.summary}")

    async def recheck(self, runner: Runner) -> bool:
        """Return whether the program still passes without faults, and learn from its data which values vary."""
        run = await self._run_or_stop(runner, self.exact_pacing)
        if run is not None:
            self._learn_data(run)
        return run is not None

    def rule_out_ok_after_race(self) -> None:
        """Without a check, nothing says which of the results that a race has left in the clean runs is right."""
        if not self._criteria.has_check and not self._exploration.obstacle:
            self._exploration.obstacle = self._samples.describe_race()

    def drop_shortcuts(self, shortcuts: frozenset[Shortcut]) -> None:
        self.pacing = replace(self.pacing, shortcuts=self.pacing.shortcuts - shortcuts)

    async def learn_variations(self, runner: Runner) -> list[Run]:
        """Learn once how legal changes of timing and numbering show in the data. Return the runs that failed.

        Most searches have no difference to explain, so this waits until one has.
        """
        if self._has_tried_variations:
            return []
        self._has_tried_variations = True
        clean = self.knowledge.clean.latest
        if any(shape.protocol == "postgres" for shape in clean.shapes):
            run = await self.run(runner, (), replace(self.pacing, shifts_sequences=True))
            # A program that assumes particular ids takes another course, and its data then shows nothing.
            if not run.failure and _course_of(run) in map(_course_of, self._exploration.clean):
                self._learn_data(run)
        failed = []
        for plan in serial_orders(clean):
            run = await self.run(runner, plan, self.pacing)
            if run.violation:
                failed.append(run)
            elif run.data is not None and not run.failure and not find_interleaving(run.trace):
                self._samples.add_reordered(run.data)
                self._knowledge = None
        return failed


def _course_of(run: Run) -> list[tuple[object, ...]]:
    """Return the writes of a run and whether each changed anything, without their values and their order."""
    writes = (request for request in run.trace.requests if request.message.is_write)
    return sorted((request.point.shape, request.outcome, request.is_miss) for request in writes if not request.is_empty)
