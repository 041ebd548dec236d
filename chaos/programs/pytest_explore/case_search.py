"""The search for one test, which the suite advances one plan at a time."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Hashable
from itertools import dropwhile
from pathlib import Path

from tenfold.chaos.programs.explore.accepted import fault_family
from tenfold.chaos.programs.explore.candidate import Candidate, Round
from tenfold.chaos.programs.explore.evidence import CleanTraces
from tenfold.chaos.programs.explore.exploration import Exploration
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.page import Replay
from tenfold.chaos.programs.explore.planner import Planner
from tenfold.chaos.programs.explore.reports import Report
from tenfold.chaos.programs.explore.runs import Result, Run
from tenfold.chaos.programs.explore.search import Search, Settings
from tenfold.chaos.programs.explore.sentences import describe_failure, describe_plan
from tenfold.chaos.programs.explore.vocabulary import is_commit
from tenfold.chaos.programs.gating.trace import Request
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Case, CaseResult, CaseStatus, Layer, Origin
from tenfold.chaos.programs.pytest_explore.judged_runner import HANGS, JudgedRunner
from tenfold.chaos.programs.pytest_explore.options import Options
from tenfold.chaos.programs.pytest_explore.replay_file import write_replay
from tenfold.chaos.programs.pytest_explore.runner import Attempt
from tenfold.chaos.programs.pytest_explore.sharing import CodeUnderTest, Keys, Ledger, keys_of
from tenfold.chaos.programs.runtime.experiment import ExploreRules
from tenfold.chaos.programs.runtime.selection import parse_selection

NAME_CHARACTERS_MAX = 60
START_RANK = 1
"""A test that has not been rerun yet needs a clean run first, so another one with the same plan is cheaper."""

ROUND_RANK = 6
"""Puts the second call of a class behind the first call of every other."""

Priority = tuple[bool, bool, int]


class CaseSearch:
    """Explores a test whose ordinary run, `first`, has passed."""

    def __init__(self, case: Case, options: Options, runner: JudgedRunner, first: Attempt, ledger: Ledger) -> None:
        self.case = case
        self.rerun_s = first.end_s - first.start_s - first.shared_setup_s
        self._options = options
        self._runner = runner
        self._ledger = ledger
        self._is_started = False
        self._keys: dict[Candidate, Keys] = {}
        self.half_done: dict[str, str] = {}
        """A sentence for each site at which a failure has left work half done."""
        selection = CodeUnderTest.of(parse_selection(case.faults, (), ()), first.run.trace, runner.origin_of)
        rules = ExploreRules(strict=case.strict)
        settings = Settings(selection, rules, has_check=True, accepted=options.accepted, chains=False)
        self._search = Search([runner], settings, lambda _: None)
        self.exploration.is_of_test = True
        planned = Planner(CleanTraces([first.run.trace]), selection).single_faults()
        self._estimate = [candidate for candidate in planned if candidate.round is not Round.REST]
        self.sites = {self._keys_of(candidate).site: False for candidate in self._estimate}
        """Whether this test has disturbed each of its request sites."""
        writes = (request for request in first.run.trace.requests if request.message.is_write)
        self.hides_commits = any(request.message.id in first.recording.enclosed for request in writes)

    @property
    def exploration(self) -> Exploration:
        return self._search.exploration

    def _keys_of(self, candidate: Candidate) -> Keys:
        if candidate not in self._keys:
            origin = self._runner.origin_of(candidate.request) if candidate.request else Origin()
            self._keys[candidate] = keys_of(candidate.plan, origin, self.case.node_id)
        return self._keys[candidate]

    def _is_covered(self, candidate: Candidate) -> bool:
        return not self.case.is_marked and self._ledger.is_covered(self._keys_of(candidate))

    def _candidates(self) -> list[Candidate]:
        """Return the untried plans that no other test has covered."""
        candidates = self._search.candidates() if self._is_started else self._estimate
        return [candidate for candidate in candidates if not self._is_covered(candidate)]

    def _priority_of(self, candidate: Candidate) -> Priority:
        rank = candidate.rank + ROUND_RANK * (candidate.round - Round.FIRST) + (0 if self._is_started else START_RANK)
        return self._ledger.priority(self._keys_of(candidate), rank)

    def priority(self) -> Priority | None:
        """Return that of the best plan, or None if there is nothing left to try."""
        return min(map(self._priority_of, self._candidates()), default=None)

    async def step(self) -> None:
        """Try the best plan. The first step also repeats the test without faults."""
        if not self._is_started:
            self._is_started = True
            await self._search.start()
        candidate = min(self._candidates(), key=self._priority_of, default=None)
        if candidate is None:
            return
        totals = self.exploration.coverage.totals
        violation_count, gave_up_count = totals[Result.VIOLATION], totals[Result.GAVE_UP]
        await self._search.step(candidate)
        run = self._runner.take_run_of(candidate.plan)
        if run is None:  # The search has assumed its result.
            return
        keys = self._keys_of(candidate)
        has_hit = candidate.plan[-1] in run.trace.hits
        self.sites[keys.site] = has_hit or self.sites.get(keys.site, False)
        if totals[Result.GAVE_UP] > gave_up_count and candidate.plan in self._runner.half_done:
            self.exploration.coverage.judged += 1
        if half_done := self._runner.half_done.get(candidate.plan):
            self.half_done.setdefault(keys.site, f"after {candidate.plan[-1].label} of {keys.site}: {half_done}")
        is_finding = totals[Result.VIOLATION] > violation_count
        is_conclusive = is_finding or (has_hit and not self._may_have_missed_damage(run))
        self._ledger.record(keys, has_hit=has_hit, is_conclusive=is_conclusive, is_finding=is_finding)

    def _may_have_missed_damage(self, run: Run) -> bool:
        """Return whether another test, with other assertions, could still find something in this plan."""
        if run.gave_up:  # Another test may retry the call.
            return run.plan[-1].action.hides_success and run.trace.hits[run.plan[-1]].message.is_write
        baseline = self._search.knowledge.baseline
        if run.failure or run.data is None or baseline is None or not baseline.compare(run.data):
            return False
        for damage in self._runner.damage_of(run, self._runner.clean_dumps)[:1]:
            text = f"the test passes after {describe_plan(run.plan)}, although {damage.text}"
            self.exploration.add_note(damage.place, text)
        return True

    # -- the result ----------------------------------------------------------------------------------------------------

    def _last_hit(self, finding: Finding) -> Request:
        return finding.evidence.run.trace.hits[finding.plan[-1]]

    def defect_of(self, finding: Finding) -> str:
        return keys_of(finding.plan, self._runner.origin_of(self._last_hit(finding)), self.case.node_id).defect

    def call_path_of(self, finding: Finding) -> Hashable:
        """Return what findings share if one call has one bug, and only the arguments from their tests differ."""
        request = self._last_hit(finding)
        origin = self._runner.origin_of(request)
        if origin.layer is not Layer.APPLICATION or not origin.callers or is_commit(request):
            return self.defect_of(finding)
        return origin.callers, request.message.operation, fault_family(finding.plan[-1]), finding.cause

    def finish(self, counted: set[str]) -> CaseResult:
        """Write the test's report and return its result. `counted` has the untried plans that other results count."""
        test, left = self.case.node_id, self._candidates()
        if not self._is_started:
            calls = {self._keys_of(candidate).call for candidate in left}
            planned = len(calls if self.case.is_marked else calls - counted)
            counted |= calls
            result = CaseResult(
                test, CaseStatus.NO_TIME if left else CaseStatus.SHARED, planned=planned, complete=not left
            )
        else:
            for candidate in filter(self._is_covered, self._search.candidates()):
                self._search.skip(candidate)
            if self.exploration.clean:
                self._search.finish()
            result = self._report()
        if result.status is not CaseStatus.UNREPEATABLE:  # More time would not help such a test.
            result.first_round_complete = all(candidate.round is not Round.FIRST for candidate in left)
        result.runs, result.sites, result.hides_commits = self._runner.run_count, self.sites, self.hides_commits
        return result

    def _report(self) -> CaseResult:
        case, exploration = self.case, self.exploration
        if exploration.failed_clean_run and (failure := exploration.failed_clean_run.failure):
            advice = "look for global state, or for a database connection that is created on import"
            if failure.reason == HANGS:
                advice = f"reruns are slower, so raise --tenfold-timeout, or {advice}"
            exploration.unknown_reason = f"when it is run again without a fault, {describe_failure(failure)}; {advice}"
        if self._runner.needs_fresh_fixtures:
            exploration.add_note("fixtures", "all its fixtures were set up for each run, since it failed on used ones")
        name = re.sub(r"[^A-Za-z0-9_]+", "-", case.node_id.partition("::")[2])[:NAME_CHARACTERS_MAX].strip("-")
        directory = Path(case.directory, f"{name}-{hashlib.sha256(case.node_id.encode()).hexdigest()[:6]}")
        directory.mkdir(parents=True, exist_ok=True)
        replays = [self._write_replay(directory, number, each) for number, each in enumerate(exploration.findings, 1)]
        report = Report(case.node_id, exploration, directory, replays)
        report.write_files()
        document = report.document()
        for finding, entry in zip(exploration.findings, document["findings"], strict=True):
            entry |= {"defect": self.defect_of(finding), "also_in": []}
        coverage = exploration.coverage
        status = CaseStatus.NO_TIME if exploration.cut_short and not coverage.tried else CaseStatus.EXPLORED
        return CaseResult(
            case.node_id,
            CaseStatus.UNREPEATABLE if exploration.unknown_reason else status,
            planned=coverage.planned,
            tried=coverage.tried,
            gave_up=coverage.totals[Result.GAVE_UP],
            judged=coverage.judged,
            failure=self._describe_findings(report) if exploration.findings else "",
            **{
                key: document[key]
                for key in ("reason", "complete", "findings", "accepted", "excused", "notes", "report")
            },
        )

    def _write_replay(self, directory: Path, number: int, finding: Finding) -> Replay:
        path = directory / f"finding-{number}.yaml"
        write_replay(path, self.case, finding.plan, standard_ports=self._options.standard_ports)
        return Replay(path, shlex.join(self._options.replay_command(path)))

    def _describe_findings(self, report: Report) -> str:
        # pytest shows the first line in its list of failures, and the suite's summary says what is incomplete.
        lines = list(dropwhile(lambda line: not line.startswith("finding"), report.summary().splitlines()))
        for number, finding in enumerate(report.exploration.findings, 1):
            if callers := self._runner.origin_of(self._last_hit(finding)).callers:
                lines += ["", f"The request of finding {number} was sent from:"]
                lines += [f"  {site.path}:{site.line} in {site.function}" for site in reversed(callers)]
            output = finding.evidence.run.commands[0].output
            lines += ["", f"The failure of finding {number}:", output.rpartition("\n")[0]]
        return "\n".join(lines)
