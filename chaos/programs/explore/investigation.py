"""Turn a failed run into a finding: repeat it, simplify its plan, and make sure that the fault is to blame."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

from tenfold.chaos.programs.explore.accepted import finding_id
from tenfold.chaos.programs.explore.clean_runs import EXACT_SHORTCUTS, CleanRuns
from tenfold.chaos.programs.explore.excuses import Excuse, Rule
from tenfold.chaos.programs.explore.exploration import Exploration
from tenfold.chaos.programs.explore.findings import Finding, describe_damage
from tenfold.chaos.programs.explore.judge import Assessment, Criteria, assess
from tenfold.chaos.programs.explore.planner import RACE, plan_to_repeat
from tenfold.chaos.programs.explore.runs import FINDINGS, Result, Run, Runner
from tenfold.chaos.programs.gating.pacing import PATIENCE_S, Pacing, Shortcut
from tenfold.chaos.programs.gating.plan import Plan, PlannedFault

REPEATS_MAX = 3
"""A failure that comes in every second run shows again within three repeats seven times out of eight."""
SHORTCUT_REPEATS = 2
"""A shortcut is blamed only if three runs with it all fail and three without it all pass, which chance seldom gives."""


class Investigation:
    """Adds findings to `exploration`. `on_finding` is called with the plan of each failure that belongs to one."""

    def __init__(
        self,
        clean: CleanRuns,
        exploration: Exploration,
        criteria: Criteria,
        accepted: Collection[str],
        on_finding: Callable[[Plan], None],
    ) -> None:
        self._clean = clean
        self._exploration = exploration
        self._criteria = criteria
        self._accepted = accepted
        self._on_finding = on_finding

    def assess(self, run: Run) -> Assessment:
        """Judge a run. If it failed although no fault took effect, end the search."""
        if run.failure and not run.trace.hits:
            self._clean.note_failure(run)
        return assess(run, self._clean.knowledge, self._criteria)

    async def repeat(self, runner: Runner, plan: Plan, *, is_patient: bool) -> Assessment:
        """Run a plan with the real setup and the real back-off."""
        pacing = self._clean.exact_pacing
        if is_patient:
            pacing = replace(pacing, quiet_s=pacing.quiet_s + PATIENCE_S, is_patient=True)
        return await self._try(runner, plan, pacing)

    async def _try(self, runner: Runner, plan: Plan, pacing: Pacing) -> Assessment:
        return self.assess(await self._clean.run(runner, plan, pacing))

    async def explain_difference(self, runner: Runner, first: Assessment) -> Assessment:
        """Judge a run that differs again, after further runs have shown what else varies without faults."""
        if not await self._clean.recheck(runner):
            return replace(first, result=Result.WAITING, is_judged=False)
        assessment = self.assess(first.run)
        if assessment.result is Result.DIFFERS:
            for run in await self._clean.learn_variations(runner):
                await self._investigate_late_start(runner, run)
            assessment = self.assess(first.run)
        return assessment

    async def _investigate_late_start(self, runner: Runner, run: Run) -> None:
        """An invariant has failed because a process started late, which is a race at its first request."""
        run.trace.hits = {PlannedFault(hit.point, RACE): hit for hit in run.trace.hits.values()}
        run.plan = tuple(run.trace.hits)
        if (assessment := self.assess(run)).result in FINDINGS:
            await self.investigate(runner, assessment)

    async def investigate(self, runner: Runner, first: Assessment) -> Assessment:
        """Return what a failed run comes to. It may join a finding with its cause, or become a new one."""
        identifier = finding_id(first.run.trace)
        if identifier in self._accepted:
            self._exploration.accepted.setdefault(identifier, Finding(first, self._clean.knowledge.clean).summary)
            return replace(first, result=Result.ACCEPTED)
        if self._join_finding(first):
            return first
        if first.result is Result.DIFFERS:
            first = await self.explain_difference(runner, first)
            if first.result is not Result.DIFFERS:
                return first
        # After a failed check, the runner has already waited to see whether a process was still at work.
        is_patient = first.result is Result.DIFFERS and first.run.was_stopped
        first = await self._simplify(runner, first, is_patient)
        plan = plan_to_repeat(first.run.trace)
        for repeats in range(1, REPEATS_MAX + 1):
            again = await self.repeat(runner, plan, is_patient=is_patient)
            if self._exploration.failed_clean_run is again.run:
                return replace(again, result=Result.WAITING)
            if again.result in FINDINGS:
                return await self._report(runner, again, runs=1 + repeats, failures=2)
            if again.result is Result.DELAYED:
                return again
            if is_patient and again.run.trace.longest_pause_s > self._clean.pacing.quiet_s:
                pause = f"a repeat that waited longer passed, with a pause of {again.run.trace.longest_pause_s:.1f} s"
                return _excused(again, Excuse(Rule.TOO_EARLY, describe_damage(first), pause))
        return await self._conclude_unrepeated(runner, first, plan)

    async def _simplify(self, runner: Runner, first: Assessment, is_patient: bool) -> Assessment:
        """Return a failure of the last fault alone, if that fault can do without the others."""
        *earlier, last = plan_to_repeat(first.run.trace)
        if not earlier or not self._clean.knowledge.clean.latest.request_at(last.point):
            return first
        alone = await self.repeat(runner, (last,), is_patient=is_patient)
        return alone if alone.result in FINDINGS else first

    async def _conclude_unrepeated(self, runner: Runner, first: Assessment, plan: Plan) -> Assessment:
        trace = first.run.trace
        suspects = first.run.shortcuts - EXACT_SHORTCUTS - (set() if trace.retries else {Shortcut.SHORT_BACKOFF})
        runs, failures = 1 + REPEATS_MAX, 1
        pacing = replace(self._clean.pacing, shortcuts=first.run.shortcuts)
        for _ in range(SHORTCUT_REPEATS if suspects else 0):
            runs += 1
            if (await self._try(runner, plan, pacing)).result not in FINDINGS:
                break
            failures += 1
        if failures > SHORTCUT_REPEATS:
            self._clean.drop_shortcuts(suspects)
            observed = (
                f"that happened in all {failures} runs when {' and '.join(sorted(suspects))}, and in none without"
            )
            return _excused(
                replace(first, result=Result.PASSED), Excuse(Rule.SHORTCUT, describe_damage(first), observed)
            )
        if first.result is Result.DIFFERS and failures == 1:
            # Without a check, nothing says that the data is wrong, and a value may vary this rarely by itself.
            excuse = Excuse(
                Rule.NOT_REPEATED, describe_damage(first), f"that happened in 1 of {runs} runs of this plan"
            )
            return _excused(replace(first, result=Result.UNCONFIRMED), excuse)
        return await self._report(runner, first, runs=runs, failures=failures)

    async def _report(self, runner: Runner, evidence: Assessment, *, runs: int, failures: int) -> Assessment:
        """Add a finding, unless the program now fails without faults. State outside the cluster can cause that."""
        if evidence.result is Result.VIOLATION:
            # A failure that came once needs more runs to tell it from one that comes by itself now and then.
            for _ in range(1 if failures > 1 else REPEATS_MAX):
                if not await self._clean.recheck(runner):
                    return replace(evidence, result=Result.WAITING, is_judged=False)
            evidence = self.assess(evidence.run)  # The rechecks have shown more of what varies.
        if evidence.result not in FINDINGS or self._join_finding(evidence):
            return evidence
        finding = Finding(evidence, self._clean.knowledge.clean, runs, failures)
        if failures == 1 and self._exploration.failed_clean_run is not None:
            return replace(evidence, result=Result.INCONCLUSIVE, is_judged=False)
        self._exploration.findings.append(finding)
        self._on_finding(finding.plan)
        return evidence

    def _join_finding(self, assessment: Assessment) -> bool:
        finding = next((finding for finding in self._exploration.findings if finding.has_same_cause(assessment)), None)
        if finding is not None:
            finding.variants.append(tuple(assessment.run.trace.hits))
            finding.variant_ids.add(finding_id(assessment.run.trace))
            self._on_finding(finding.variants[-1])
        return finding is not None


def _excused(assessment: Assessment, excuse: Excuse) -> Assessment:
    return replace(assessment, excused=[(None, excuse), *assessment.excused])
