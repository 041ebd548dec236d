"""Explore a suite breadth first: run every test once, and then always try the best plan of any test.

A suite has far more plans than its budget allows. Finishing one test after another would spend it all on the first
file. So there are two phases:

1. pytest calls `run_once` for each test, in its usual order. A test that passes and has plans gets a `CaseSearch`.
2. pytest calls `explore`. It takes the search with the best plan from a priority queue, runs that one plan, and puts
   the search back, until the budget ends. Findings of several tests that show one defect are then merged.

With two tests that write at the sites A and B, and B and C, the first three plans are one each at A, B and C. Only then
does any site get its second fault. `Priority` in `sharing.py` defines that order.
"""

from __future__ import annotations

import heapq
import math
import time
from collections.abc import Hashable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple, TypeVar

from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.chaos.programs.explore.clean_runs import FIRST_QUIET_S
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.races.finding import RaceFinding
from tenfold.chaos.programs.explore.races.logs import LogUse
from tenfold.chaos.programs.explore.sentences import describe_plan
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.gating.trace import ANY_RESOURCE
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Case, CaseResult, CaseStatus, Progress
from tenfold.chaos.programs.pytest_explore.case_search import CaseSearch, SharedKnowledge
from tenfold.chaos.programs.pytest_explore.half_done_finding import HalfDoneFinding
from tenfold.chaos.programs.pytest_explore.judged_runner import JudgedRunner
from tenfold.chaos.programs.pytest_explore.options import Options
from tenfold.chaos.programs.pytest_explore.pytest_process import Stopped
from tenfold.chaos.programs.pytest_explore.recording import is_request_race
from tenfold.chaos.programs.pytest_explore.replay_file import ReplayFile
from tenfold.chaos.programs.pytest_explore.runner import Attempt, CaseRunner, Resources
from tenfold.chaos.programs.pytest_explore.sharing import BEST_PRIORITY, Ledger, Priority
from tenfold.chaos.programs.pytest_explore.sites import Sites

REPLAY_QUIET_S = 3600.0
"""A test that waits in a debugger has not abandoned its locks."""
PROGRESS_INTERVAL_S = 20.0
REASON_CHARACTERS_MAX = 160
OVERHEAD_SHARE_MAX = 0.5
"""Restoring the data between the ordinary runs counts against the budget, but never takes more than this of it."""

GradedEntry = TypeVar("GradedEntry", RaceFinding, HalfDoneFinding)


class _QueueEntry(NamedTuple):
    """A search in the priority queue. The smallest entry is taken first."""

    priority: Priority
    """That of its best plan when it was queued. The true one may have become worse since."""
    slowness: int
    """Of equal plans, that of a quicker test is better. Tests within a factor of two count as equally quick."""
    number: int
    """Its place among the searches, which is pytest's order."""


class _Defect(NamedTuple):
    """A defect, and the finding that is reported for it."""

    key: str
    finding: Finding


class SuiteSearch:
    def __init__(self, options: Options, resources: Resources) -> None:
        self._options = options
        self._resources = resources
        self._searches: list[CaseSearch] = []
        self._ledger_in = cache(Ledger)  # The directory is known only once pytest sends a test.
        self._logs = LogUse()
        self._sites = Sites()
        self._overhead_s = 0.0  # what the ordinary runs took beyond the tests' own time
        self._shown_s = time.monotonic()

    async def run_once(self, case: Case) -> CaseResult | None:
        """Give a test its ordinary run. Return its result, or None if it has plans."""
        if replay := self._options.replay:
            if is_request_race(replay.plan) or replay.test_passes:
                return await self._replay_and_compare(case, replay)
            return await self._replay(case, replay)
        start_s = time.monotonic()
        runner = JudgedRunner(case, self._resources, self._logs)
        first = await runner.run_first(Pacing(quiet_s=FIRST_QUIET_S))
        self._overhead_s += time.monotonic() - start_s - (first.end_s - first.start_s)
        if not case.is_enabled:
            return CaseResult(case.node_id, CaseStatus.EXCLUDED)
        if not first.has_passed:
            return _not_passed(case, first)
        self._logs.observe(first.run.trace)
        if not (first.run.trace.shapes or first.run.trace.http or first.recording.ending.unraced_requests):
            return CaseResult(case.node_id, CaseStatus.NO_REQUESTS)
        search = self._create_search(case, runner, first)
        if not search.has_plans:
            result = search.finish(counted_calls=set())
            result.status = CaseStatus.SPARED if first.run.trace.shapes else CaseStatus.NO_REQUESTS
            return result
        self._searches.append(search)
        self._show(f"{format_count(len(self._searches), 'test')} passed so far that will be explored")
        return None

    def _create_search(self, case: Case, runner: JudgedRunner, first: Attempt) -> CaseSearch:
        shared = SharedKnowledge(self._ledger_in(Path(case.directory)), self._logs, self._sites)
        return CaseSearch(case, self._options, runner, first, shared)

    async def _replay_and_compare(self, case: Case, replay: ReplayFile) -> CaseResult:
        """Replay a finding that does not fail its test. The test runs as usual, and then the plan is judged again."""
        runner = JudgedRunner(case, self._resources, self._logs)
        runner.set_commits(replay.commits)
        first = await runner.run_first(Pacing(quiet_s=FIRST_QUIET_S))
        if not first.has_passed:
            return _not_passed(case, first)
        return await self._create_search(case, runner, first).replay(replay.plan)

    async def _replay(self, case: Case, replay: ReplayFile) -> CaseResult:
        """Run a test under the plan of a finding. That is its ordinary run, so pytest reports it and --pdb works."""
        plan = replay.plan
        shapes = [fault.point.shape for fault in plan]
        generic = {(shape.protocol, shape.operation) for shape in shapes if shape.resource == ANY_RESOURCE}
        pacing = Pacing(generic, quiet_s=REPLAY_QUIET_S)
        runner = CaseRunner(case, self._resources)
        runner.set_commits(replay.commits)
        attempt = await runner.attempt(plan, pacing, is_rerun=False)
        hits = attempt.run.trace.hits
        notes = [
            f"injected {describe_plan((fault,))}, sent from {request.call_site or 'an unknown place'}"
            for fault, request in hits.items()
        ]
        if len(hits) < len(plan):
            reason = f"the plan did not take effect ({describe_plan(plan)}); if the code has changed, explore again"
            return CaseResult(case.node_id, CaseStatus.UNREPEATABLE, reason, planned=1, notes=notes)
        status = CaseStatus.EXPLORED if attempt.has_passed else CaseStatus.REPRODUCED
        return CaseResult(case.node_id, status, planned=1, tried=1, judged=1, notes=notes)

    async def explore(self, *, has_time: bool) -> list[CaseResult]:
        """Spend the budget, and return the result of every test that has plans. `has_time` is False after -x."""
        if has_time:
            budget_s = self._options.budget_s
            remaining_s = budget_s - min(self._overhead_s, OVERHEAD_SHARE_MAX * budget_s)
            with suppress(Stopped):
                await self._try_plans(time.monotonic() + remaining_s)
        return self._results()

    async def _try_plans(self, deadline_s: float) -> None:
        """Run the best plan of any test until none is left or the deadline has come.

        Each step changes the priorities of other tests too, but only for the worse. So the queue is updated lazily: a
        search whose priority is still as good as its entry says is the best one, and any other is queued again.
        """
        queue = [
            _QueueEntry(BEST_PRIORITY, int(math.log2(1 + search.rerun_s)), number)
            for number, search in enumerate(self._searches)
        ]
        heapq.heapify(queue)
        while queue and time.monotonic() < deadline_s:
            entry = heapq.heappop(queue)
            search = self._searches[entry.number]
            if time.monotonic() + search.rerun_s > deadline_s:  # A quicker test may still fit.
                continue
            self._ledger_in(Path(search.case.directory)).refresh()
            priority = search.priority()
            if priority is not None and priority <= entry.priority:
                await search.step()
                priority = search.priority()
                self._show_progress(deadline_s)
            if priority is not None:
                heapq.heappush(queue, entry._replace(priority=priority))

    @property
    def _is_progress_due(self) -> bool:
        return time.monotonic() >= self._shown_s + PROGRESS_INTERVAL_S

    def _show_progress(self, deadline_s: float) -> None:
        if not self._is_progress_due:  # Counting is slow in a large suite.
            return
        searches = self._searches
        plan_count = sum(search.exploration.coverage.tried for search in searches)
        sites = {site for search in searches for site in search.sites}
        disturbed = {site for search in searches for site, is_disturbed in search.sites.items() if is_disturbed}
        defects = {search.defect_of(finding) for search in searches for finding in search.exploration.findings}
        self._show(
            f"{format_count(plan_count, 'plan')} tried at "
            f"{len(disturbed):,} of {format_count(len(sites), 'request site')}, "
            f"{format_count(len(defects), 'finding')}, at most {max(0.0, deadline_s - time.monotonic()):.0f} s left"
        )

    def _show(self, text: str) -> None:
        if self._is_progress_due:
            self._shown_s = time.monotonic()
            self._resources.process.send(Progress(text))

    def _results(self) -> list[CaseResult]:
        """Finish every search. What several tests have in common is counted for the first of them."""
        other_tests = self._merge_findings() | self._merge_by_cause(RaceFinding) | self._merge_by_cause(HalfDoneFinding)
        counted_calls: set[str] = set()
        results = []
        for search in self._searches:
            result = search.finish(counted_calls)
            for finding in (*result.findings, *result.warnings):
                finding["also_in"] = other_tests.get(finding["defect"], [])
            results.append(result)
        refusal = self._resources.fixtures.refusal
        if results and refusal:
            results[0].notes.append(f"shared fixtures ran again, because their data could not be saved: {refusal}")
        return results

    def _merge_findings(self) -> dict[str, list[str]]:
        """Leave each defect with the first test that shows it, and return the other tests by the defect's key.

        Two findings show one defect if they share either of two keys. A marked test keeps all its findings.
        """
        defects: dict[Hashable, _Defect] = {}  # by both keys
        other_tests: dict[str, list[str]] = {}
        for search in self._searches:
            kept: list[Finding] = []
            for finding in search.exploration.findings:
                if isinstance(finding, RaceFinding | HalfDoneFinding):
                    kept.append(finding)
                    continue
                key, call_path = search.defect_of(finding), search.call_path_of(finding)
                defect = defects.get(key) or defects.get(call_path) or _Defect(key, finding)
                defects.setdefault(key, defect)
                defects.setdefault(call_path, defect)
                if defect.finding is finding or search.case.is_marked:
                    kept.append(finding)
                else:
                    defect.finding.variant_ids.update(finding.ids)
                    other_tests.setdefault(defect.key, []).append(search.case.node_id)
            search.exploration.findings[:] = kept
        return other_tests

    def _merge_by_cause(self, kind: type[GradedEntry]) -> dict[str, list[str]]:
        """Do the same for the entries that have levels. Each cause stays with the test that shows its worst harm."""
        entries = [
            (search, entry)
            for search in self._searches
            for entry in search.exploration.entries
            if isinstance(entry, kind)
        ]
        kept: list[tuple[CaseSearch, GradedEntry]] = []
        other_tests: dict[str, list[str]] = {}
        for search, entry in sorted(entries, key=lambda pair: pair[1].severity):
            owner, worst = next((pair for pair in kept if pair[1].shares_cause_with(entry)), (None, None))
            if owner is None or worst is None or search.case.is_marked:
                kept.append((search, entry))
                continue
            worst.absorb(entry)
            search.exploration.remove_entry(entry)
            if search is not owner:
                other_tests.setdefault(owner.defect_of(worst), []).append(search.case.node_id)
        return other_tests


def _not_passed(case: Case, first: Attempt) -> CaseResult:
    raised = first.recording.ending.raised
    error = shorten(raised.message, REASON_CHARACTERS_MAX) if raised else ""
    return CaseResult(case.node_id, CaseStatus.NOT_PASSED, error)
