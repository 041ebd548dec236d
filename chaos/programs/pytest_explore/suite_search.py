"""Explore a suite breadth first: run every test once, and then always try the best plan of any test."""

from __future__ import annotations

import heapq
import math
import time
from collections.abc import Hashable
from contextlib import suppress
from functools import cache
from pathlib import Path

from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.chaos.programs.explore.clean_runs import FIRST_QUIET_S
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.sentences import describe_plan
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.gating.trace import ANY_RESOURCE
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Case, CaseResult, CaseStatus, Progress
from tenfold.chaos.programs.pytest_explore.case_search import CaseSearch
from tenfold.chaos.programs.pytest_explore.judged_runner import JudgedRunner
from tenfold.chaos.programs.pytest_explore.options import Options
from tenfold.chaos.programs.pytest_explore.pytest_process import Stopped
from tenfold.chaos.programs.pytest_explore.runner import Bench, CaseRunner
from tenfold.chaos.programs.pytest_explore.sharing import Ledger

REPLAY_QUIET_S = 3600.0
"""A test that waits in a debugger has not abandoned its locks."""
PROGRESS_INTERVAL_S = 20.0
REASON_CHARACTERS_MAX = 160
OVERHEAD_SHARE_MAX = 0.5
"""Restoring the data between the ordinary runs counts against the budget, but never takes more than this of it."""


class SuiteSearch:
    def __init__(self, options: Options, bench: Bench) -> None:
        self._options = options
        self._bench = bench
        self._searches: list[CaseSearch] = []
        self._ledger_in = cache(Ledger)
        self._overhead_s = 0.0
        self._shown_s = time.monotonic()

    async def run_once(self, case: Case) -> CaseResult | None:
        """Give a test its ordinary run. Return its result, or None if it has plans."""
        if self._options.replay:
            return await self._replay(case)
        start_s = time.monotonic()
        runner = JudgedRunner(case, self._bench)
        first = await runner.run_first(Pacing(quiet_s=FIRST_QUIET_S))
        self._overhead_s += time.monotonic() - start_s - (first.end_s - first.start_s)
        if not case.is_enabled:
            return CaseResult(case.node_id, CaseStatus.EXCLUDED)
        if not first.has_passed:
            raised = first.recording.ending.raised
            return CaseResult(
                case.node_id, CaseStatus.NOT_PASSED, shorten(raised.message, REASON_CHARACTERS_MAX) if raised else ""
            )
        if not first.run.trace.shapes:
            return CaseResult(case.node_id, CaseStatus.NO_REQUESTS)
        search = CaseSearch(case, self._options, runner, first, self._ledger_in(Path(case.directory)))
        if not search.sites:
            return CaseResult(case.node_id, CaseStatus.SPARED, hides_commits=search.hides_commits)
        self._searches.append(search)
        self._show(f"{format_count(len(self._searches), 'test')} passed so far that will be explored")
        return None

    async def _replay(self, case: Case) -> CaseResult:
        assert self._options.replay is not None
        plan = self._options.replay.plan
        shapes = [fault.point.shape for fault in plan]
        generic = {(shape.protocol, shape.operation) for shape in shapes if shape.resource == ANY_RESOURCE}
        pacing = Pacing(generic, quiet_s=REPLAY_QUIET_S)
        attempt = await CaseRunner(case, self._bench).attempt(plan, pacing, is_rerun=False)
        hits = attempt.run.trace.hits
        notes = [
            f"injected {describe_plan((fault,))}, sent from {request.call_site or 'an unknown place'}"
            for fault, request in hits.items()
        ]
        if len(hits) < len(plan):
            reason = f"the plan did not take effect ({describe_plan(plan)}); if the code has changed, explore again"
            return CaseResult(case.node_id, CaseStatus.UNREPEATABLE, reason, planned=1, notes=notes)
        return CaseResult(
            case.node_id,
            CaseStatus.EXPLORED if attempt.has_passed else CaseStatus.REPRODUCED,
            planned=1,
            tried=1,
            judged=1,
            notes=notes,
        )

    async def explore(self, *, has_time: bool) -> list[CaseResult]:
        """Spend the budget, and return the result of every test that has plans."""
        budget_s = self._options.budget_s
        if has_time:
            with suppress(Stopped):
                await self._try_plans(
                    time.monotonic() + budget_s - min(self._overhead_s, OVERHEAD_SHARE_MAX * budget_s)
                )
        return self._results()

    async def _try_plans(self, deadline_s: float) -> None:
        """The queue is updated lazily: another test's step can only make a test's priority worse."""
        # Of equal plans, that of a quicker test is better. Tests within a factor of two keep their order.
        queue = [
            ((False, False, 0), int(math.log2(1 + search.rerun_s)), number)
            for number, search in enumerate(self._searches)
        ]
        heapq.heapify(queue)
        while queue and time.monotonic() < deadline_s:
            queued_priority, slowness, number = heapq.heappop(queue)
            search = self._searches[number]
            if time.monotonic() + search.rerun_s > deadline_s:
                continue
            self._ledger_in(Path(search.case.directory)).refresh()
            priority = search.priority()
            if priority is not None and priority <= queued_priority:
                await search.step()
                priority = search.priority()
                self._show_progress(deadline_s)
            if priority is not None:
                heapq.heappush(queue, (priority, slowness, number))

    def _show_progress(self, deadline_s: float) -> None:
        if time.monotonic() < self._shown_s + PROGRESS_INTERVAL_S:
            return
        searches = self._searches
        sites = {site for search in searches for site in search.sites}
        tried = {site for search in searches for site, is_tried in search.sites.items() if is_tried}
        defects = {search.defect_of(finding) for search in searches for finding in search.exploration.findings}
        self._show(
            f"{format_count(sum(search.exploration.coverage.tried for search in searches), 'plan')} tried at "
            f"{len(tried):,} of {format_count(len(sites), 'request site')}, {format_count(len(defects), 'finding')}, "
            f"at most {max(0.0, deadline_s - time.monotonic()):.0f} s left"
        )

    def _show(self, text: str) -> None:
        if time.monotonic() >= self._shown_s + PROGRESS_INTERVAL_S:
            self._shown_s = time.monotonic()
            self._bench.process.send(Progress(text))

    def _results(self) -> list[CaseResult]:
        also_in = self._merge_findings()
        counted: set[str] = set()
        half_done_sites: set[str] = set()
        results = []
        for search in self._searches:
            result = search.finish(counted)
            for finding in result.findings:
                finding["also_in"] = also_in.get(finding["defect"], [])
            half_done = search.half_done
            result.half_done = [text for site, text in half_done.items() if site not in half_done_sites]
            half_done_sites |= half_done.keys()
            results.append(result)
        if results and (refusal := self._bench.fixtures.refusal):
            results[0].notes.append(f"shared fixtures ran again, because their data could not be saved: {refusal}")
        return results

    def _merge_findings(self) -> dict[str, list[str]]:
        """Leave each defect with the first test that shows it, and return the others. Marked tests keep theirs."""
        first: dict[Hashable, tuple[str, Finding]] = {}
        also_in: dict[str, list[str]] = {}
        for search in self._searches:
            findings = search.exploration.findings
            for finding in list(findings):
                defect, call_path = search.defect_of(finding), search.call_path_of(finding)
                entry = first.setdefault(defect, first.get(call_path, (defect, finding)))
                first.setdefault(call_path, entry)
                defect, known = entry
                if known is not finding and not search.case.is_marked:
                    known.variant_ids.update(finding.ids)
                    also_in.setdefault(defect, []).append(search.case.node_id)
                    findings[:] = [other for other in findings if other is not finding]
        return also_in
