"""Report the finished search of one test: its folder of files, and its result for pytest.

build/chaos/pytest-20260101-120000-4711/
    report.json, report.html    of the whole suite; pytest's process writes these
    test_deposit-93c1d2/
        report.json, report.html
        finding-1.yaml          and warning-1.yaml, for --tenfold-replay
        finding-1.part          its markup, for `suite_page.py`
"""

import hashlib
import re
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from tenfold.chaos.base.report.page import render
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.exploration import Exploration
from tenfold.extensions.explorer.explore.reporting.page import Replay, finding_content
from tenfold.extensions.explorer.explore.reporting.reports import Report
from tenfold.extensions.explorer.explore.runs import Result
from tenfold.extensions.explorer.explore.sentences import describe_failure
from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Case, CaseResult, CaseStatus, Origin
from tenfold.extensions.explorer.pytest_explore.half_done_finding import HalfDoneFinding
from tenfold.extensions.explorer.pytest_explore.judged_runner import HANGS, PASSES_ANYWAY
from tenfold.extensions.explorer.pytest_explore.options import Options
from tenfold.extensions.explorer.pytest_explore.replay_file import lending_test, write_replay
from tenfold.extensions.explorer.pytest_explore.suite_page import PART_SUFFIX

NAME_CHARACTERS_MAX = 60
"""Parameters can make the name of a test longer than that of a file may be."""
NAME_DIGEST_DIGITS = 6
"""Tell apart the tests whose shortened names are equal."""
COPIED_FIELDS = (
    "reason",
    "complete",
    "findings",
    "warnings",
    "harmless_races",
    "accepted",
    "excused",
    "notes",
    "report",
)
"""What a `CaseResult` takes unchanged from the test's report.json."""


@dataclass(frozen=True)
class CaseReport:
    case: Case
    options: Options
    exploration: Exploration
    defect_of: Callable[[Finding], str]
    origin_of: Callable[[Finding], Origin]
    """Returns where the request of a finding's last fault was sent from."""
    commits: bool
    """Whether the reruns have left out the transactions of Django's TestCase."""
    cases: Mapping[str, Case]
    """The tests that can lend a request, by their node ids."""

    def write(self) -> CaseResult:
        """Write the test's folder, and return its result."""
        exploration, coverage = self.exploration, self.exploration.coverage
        self._explain_failed_clean_run()
        directory = self._directory()
        directory.mkdir(parents=True, exist_ok=True)
        replays = self._write_replays(directory, "finding", exploration.findings)
        warning_replays = self._write_replays(directory, "warning", exploration.warnings)
        report = Report(self.case.node_id, exploration, directory, replays, warning_replays)
        report.write_files()
        document = report.document()
        entries = zip(
            [*exploration.findings, *exploration.warnings],
            [*document["findings"], *document["warnings"]],
            [*replays, *warning_replays],
            strict=True,
        )
        for entry, fields, replay in entries:
            replay.path.with_suffix(PART_SUFFIX).write_text(render(finding_content(entry, replay)), encoding="utf-8")
            fields |= {"defect": self.defect_of(entry), "also_in": [], "replay_command": replay.command}
            fields |= {"headline": entry.headline, "severity": list(entry.severity)}
        fails_test = bool(exploration.findings) or (self.case.strict and bool(exploration.warnings))
        return CaseResult(
            self.case.node_id,
            self._status(),
            planned=coverage.planned,
            tried=coverage.tried,
            gave_up=coverage.totals[Result.GAVE_UP],
            judged=coverage.judged,
            failure=self._failure_text(report) if fails_test else "",
            **{name: document[name] for name in COPIED_FIELDS},
        )

    def _explain_failed_clean_run(self) -> None:
        """Replace the search's general reason. This test has passed once, so it is the repetition that breaks it."""
        run = self.exploration.failed_clean_run
        if run is None or run.failure is None:
            return
        advice = "look for global state, or for a database connection that is created on import"
        if run.failure.reason == HANGS:
            advice = f"reruns are slower, so raise --tenfold-timeout, or {advice}"
        failure = describe_failure(run.failure)
        self.exploration.unknown_reason = f"when it is run again without a fault, {failure}; {advice}"

    def _status(self) -> CaseStatus:
        if self.exploration.unknown_reason:
            return CaseStatus.UNREPEATABLE
        if self.exploration.cut_short and not self.exploration.coverage.tried:
            return CaseStatus.NO_TIME
        return CaseStatus.EXPLORED

    def _directory(self) -> Path:
        node_id = self.case.node_id
        name = re.sub(r"[^A-Za-z0-9_]+", "-", node_id.partition("::")[2])[:NAME_CHARACTERS_MAX].strip("-")
        digest = hashlib.sha256(node_id.encode()).hexdigest()[:NAME_DIGEST_DIGITS]
        return Path(self.case.directory, f"{name}-{digest}")

    def _write_replays(self, directory: Path, level: str, entries: list[Finding]) -> list[Replay]:
        replays = []
        for number, entry in enumerate(entries, 1):
            path = directory / f"{level}-{number}.yaml"
            failure = entry.evidence.run.failure
            is_unnoticed = failure is not None and failure.reason == PASSES_ANYWAY
            write_replay(
                path,
                self.case,
                entry.plan,
                standard_ports=self.options.standard_ports,
                commits=self.commits,
                test_passes=is_unnoticed or isinstance(entry, HalfDoneFinding),
                lender=self.cases.get(lending_test(entry.plan) or ""),
            )
            replays.append(Replay(path, shlex.join(self.options.replay_command(path, self.case.path))))
        return replays

    def _failure_text(self, report: Report) -> str:
        """Return the text with which the test fails: each finding, its stack, and the traceback of its run."""
        lines = [report.entries()]  # The verdict, the excuses and the notes come once, in the suite's summary.
        for number, finding in enumerate(self.exploration.findings, 1):
            callers = self.origin_of(finding).own_callers
            if len(callers) > 1:  # The finding itself names the innermost.
                lines += ["", f"The request of finding {number} was sent from:"]
                lines += [f"  {site.path}:{site.line} in {site.function}" for site in reversed(callers)]
            for failed_test in finding.evidence.run.commands:  # There is none for a race, or if the test passes.
                # The runner has appended the exception's message, which the traceback already ends with.
                lines += ["", f"The failure of finding {number}:", failed_test.output.rpartition("\n")[0]]
        return "\n".join(lines)
