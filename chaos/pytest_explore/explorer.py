"""The explorer's process, which runs a search for each test that pytest names.

It is a process of its own because tests freeze the clock, patch modules and call clients that keep the GIL.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import shlex
import sys
from contextlib import suppress
from multiprocessing.connection import Connection

from tenfold.chaos.explore.clean_runs import FIRST_QUIET_S
from tenfold.chaos.explore.evidence import CleanTraces
from tenfold.chaos.explore.exploration import Exploration
from tenfold.chaos.explore.page import Replay
from tenfold.chaos.explore.planner import Planner
from tenfold.chaos.explore.reports import Report
from tenfold.chaos.explore.runs import Result, Run
from tenfold.chaos.explore.search import Search, Settings
from tenfold.chaos.explore.sentences import describe_failure, describe_plan
from tenfold.chaos.gating.pacing import Pacing
from tenfold.chaos.gating.plan import Plan, PlannedFault
from tenfold.chaos.gating.trace import ANY_RESOURCE, Request
from tenfold.chaos.pytest_explore.messages import Case, CaseResult
from tenfold.chaos.pytest_explore.replay_file import write_replay
from tenfold.chaos.pytest_explore.runner import CaseRunner, PytestProcess
from tenfold.chaos.pytest_explore.sharing import Ledger, NarrowedSelection, code_under_test, fault_key
from tenfold.chaos.user_test.experiment import ExploreRules
from tenfold.chaos.user_test.selection import parse_selection
from tenfold.client.clusters import create_client
from tenfold.cluster.local.local_cluster import LocalCluster

NAME_CHARACTERS_MAX = 60
REPLAY_QUIET_S = 3600.0
"""A test that waits in a debugger has not abandoned its locks."""


class CaseSearch:
    """Explores a test whose ordinary run, `first`, has passed. It is the search's runner, and so sees every run."""

    def __init__(self, case: Case, process: PytestProcess, runner: CaseRunner, first: Run) -> None:
        self._case = case
        self._process = process
        self._runner = runner
        self._first = first
        self._is_first_used = False
        self._is_under_test = code_under_test(first.trace, process.origin_of)
        self._ledger = Ledger(case.directory)
        self._has_shared = False
        self._keys: dict[PlannedFault, str] = {}
        self._is_conclusive: dict[str, bool] = {}
        self._selection = NarrowedSelection(parse_selection(case.faults, (), ()).choices, is_wanted=self._is_wanted)
        rules = ExploreRules(strict=case.strict)
        settings = Settings(
            self._selection, rules, has_check=True, budget_s=case.budget_s, accepted=case.accepted, chains=False
        )
        self._search = Search([self], settings, lambda _: None)

    def _is_wanted(self, fault: PlannedFault, request: Request) -> bool:
        if not self._is_under_test(request):
            return False
        origin = self._process.origin_of(request)
        key = fault_key(fault, origin, self._case.node_id)
        single = fault_key(PlannedFault(fault.point, fault.action), origin, self._case.node_id)
        # Without its single fault, the planner would put the variant that fails all retries in its place.
        is_replacement = self._ledger.is_covered(single) and key not in self._ledger
        if not self._case.is_marked and (self._ledger.is_covered(key) or is_replacement):
            self._has_shared = True
            return False
        self._keys[fault] = key
        return True

    async def explore(self) -> CaseResult:
        test = self._case.node_id
        planned = len(list(Planner(CleanTraces([self._first.trace]), self._selection).single_faults()))
        if not planned:
            return CaseResult(test, "shared" if self._has_shared else "spared")
        if self._case.budget_s <= 0:
            return CaseResult(test, "no_time", planned=planned, complete=False)
        await self._search.explore()
        exploration = self._search.exploration
        if exploration.is_complete:  # The plans that did not run would only have repeated a finding.
            self._ledger.record(dict.fromkeys(self._keys.values(), True) | self._is_conclusive)
        elif not exploration.obstacle:
            self._ledger.record(self._is_conclusive)
        return self._report(exploration)

    async def run(self, plan: Plan, pacing: Pacing) -> Run:
        if not self._is_first_used:
            self._is_first_used = True
            return self._first
        run = await self._runner.run(plan, pacing)
        if plan and (key := self._keys.get(plan[-1])):
            is_conclusive = plan[-1] in run.trace.hits and not self._note_unnoticed_damage(run)
            self._is_conclusive[key] = is_conclusive and self._is_conclusive.get(key, True)
        return run

    def _note_unnoticed_damage(self, run: Run) -> bool:
        """Return whether the test passed with other data than in its clean runs. Another test may check that data."""
        exploration = self._search.exploration
        baseline = self._search.knowledge.baseline
        if run.failure or run.data is None or baseline is None:
            return False
        differences = baseline.compare(run.data)
        if damage := next(iter(differences), None):
            text = f"the test passes after {describe_plan(run.plan)}, although {damage.text}"
            exploration.add_note(damage.place, text)
        return bool(differences)

    def _report(self, exploration: Exploration) -> CaseResult:
        case = self._case
        if exploration.failed_clean_run and (failure := exploration.failed_clean_run.failure):
            exploration.obstacle = (
                f"when it is run again without a fault, {describe_failure(failure)}; look for global state, "
                "or for data or a database connection that is created on import"
            )
        name = re.sub(r"[^A-Za-z0-9_]+", "-", case.node_id.partition("::")[2])[:NAME_CHARACTERS_MAX].strip("-")
        directory = case.directory / f"{name}-{hashlib.sha256(case.node_id.encode()).hexdigest()[:6]}"
        directory.mkdir(parents=True, exist_ok=True)
        replays = []
        for number, finding in enumerate(exploration.findings, 1):
            path = directory / f"finding-{number}.yaml"
            write_replay(path, case, finding.plan)
            replays.append(Replay(path, shlex.join(["pytest", "--tenfold-replay", str(path)])))
        report = Report(case.node_id, exploration, directory, replays)
        report.write_files()
        document = report.document()
        coverage = exploration.coverage
        status = "no_time" if exploration.cut_short and not coverage.tried else "explored"
        return CaseResult(
            case.node_id,
            "unrepeatable" if exploration.obstacle else status,
            runs=self._runner.run_count,
            planned=coverage.planned,
            tried=coverage.tried,
            gave_up=coverage.totals[Result.GAVE_UP],
            failure=self._describe_findings(report) if exploration.findings else "",
            **{key: document[key] for key in ("reason", "complete", "findings", "accepted", "notes", "report")},
        )

    def _describe_findings(self, report: Report) -> str:
        lines = [report.summary()]
        for number, finding in enumerate(report.exploration.findings, 1):
            run = finding.evidence.run
            if callers := self._process.origin_of(run.trace.hits[finding.plan[-1]]).callers:
                lines += ["", f"The request of finding {number} was sent from:"]
                lines += [f"  {site}" for site in reversed(callers)]
            lines += ["", f"The failure of finding {number}:", run.commands[0].output.rpartition("\n")[0]]
        return "\n".join(lines)


async def _replay(case: Case, runner: CaseRunner) -> CaseResult:
    shapes = [fault.point.shape for fault in case.replay]
    generic = {(shape.protocol, shape.operation) for shape in shapes if shape.resource == ANY_RESOURCE}
    run = await runner.run(case.replay, Pacing(generic, quiet_s=REPLAY_QUIET_S))
    notes = [
        f"injected {describe_plan((fault,))}, sent from {request.call_site or 'an unknown place'}"
        for fault, request in run.trace.hits.items()
    ]
    if len(run.trace.hits) < len(case.replay):
        reason = f"the plan did not take effect ({describe_plan(case.replay)}); if the code has changed, explore again"
        return CaseResult(case.node_id, "unrepeatable", reason, planned=1, notes=notes)
    return CaseResult(case.node_id, "reproduced" if run.failure else "explored", planned=1, tried=1, notes=notes)


async def _explore(case: Case, process: PytestProcess, runner: CaseRunner) -> CaseResult:
    first = await runner.run((), Pacing(quiet_s=FIRST_QUIET_S))
    if first.failure:
        return CaseResult(case.node_id, "not_passed")
    if not first.trace.shapes:
        return CaseResult(case.node_id, "no_requests")
    return await CaseSearch(case, process, runner, first).explore()


async def serve(directory: str, process: PytestProcess) -> None:
    cluster = LocalCluster.at(directory)
    async with create_client(cluster) as client:
        process.control.send(None)
        while True:
            case: Case = await process.receive()
            process.origins.clear()
            runner = CaseRunner(case, process, cluster, client)
            process.control.send(await (_replay(case, runner) if case.replay else _explore(case, process, runner)))


if __name__ == "__main__":
    with suppress(EOFError, ConnectionError):  # pytest has ended.
        asyncio.run(serve(sys.argv[1], PytestProcess(Connection(int(sys.argv[2])), Connection(int(sys.argv[3])))))
