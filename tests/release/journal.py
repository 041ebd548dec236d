"""A pytest plugin that records each test's outcome in a *journal*, and leaves out the tests that have passed in it.

A journal has one JSON object a line. A line is written once the test's fixtures have been torn down, so a test that was
interrupted has none, and runs again. The report of a failure goes to `failures.log` beside the journal at once, because
pytest prints it only at the end of a run, which may be hours later or never.
"""

import json
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

PASSED, UNDECIDED, FAILED = OUTCOMES = ("passed", "undecided", "failed")
"""From best to worst. A test is undecided if it was skipped, or ended as an expected failure."""


class Entry(NamedTuple):
    name: str
    outcome: str
    commit: str
    seconds: float


def current_commit():
    """Return the short hash of the checkout, with `+` if tracked files have changed since."""
    command = ["git", "describe", "--always", "--dirty=+", "--exclude=*"]
    return subprocess.check_output(command, cwd=Path(__file__).parent, text=True).strip()


def read_journal(path):
    """Return the entries of a journal, without a last line that a crash has cut short."""
    text = path.read_text() if path.exists() else ""
    *complete_lines, _rest = text.split("\n")
    return [Entry(**json.loads(line)) for line in complete_lines]


def write_journal(path, entries, mode="w"):
    with path.open(mode) as file:
        file.writelines(json.dumps(entry._asdict()) + "\n" for entry in entries)


def pytest_addoption(parser):
    parser.addoption("--journal", type=Path, required=True, help="Record outcomes in this file, and resume from it.")


def pytest_configure(config):
    is_worker = hasattr(config, "workerinput")
    if not is_worker:  # xdist passes the workers' reports on to the main process.
        config.pluginmanager.register(Recorder(config.option.journal.resolve()))


def pytest_collection_modifyitems(config, items):
    passed = {entry.name for entry in read_journal(config.option.journal) if entry.outcome == PASSED}
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
    items[:] = [item for item in items if item.nodeid not in passed]


class Recorder:
    def __init__(self, path):
        self._path = path
        self._commit = current_commit()
        self._reports_by_test = {}
        # Earlier failures run again. If they stayed, one whose test has been renamed would never go away.
        self._passed_earlier = [entry for entry in read_journal(path) if entry.outcome == PASSED]
        write_journal(path, self._passed_earlier)

    def pytest_runtest_logreport(self, report):
        reports = self._reports_by_test.setdefault(report.nodeid, [])
        reports.append(report)
        if report.failed:
            self._log_failure(report)
        if report.when in ("setup", "call"):
            return
        outcomes = [UNDECIDED if phase.skipped else phase.outcome for phase in reports]
        seconds = sum(phase.duration for phase in reports)
        entry = Entry(report.nodeid, max(outcomes, key=OUTCOMES.index), self._commit, seconds)
        write_journal(self._path, [entry], mode="a")

    def _log_failure(self, report):
        with self._path.with_name("failures.log").open("a") as log:
            print(f"=== {report.nodeid} at {self._commit}", report.longreprtext, sep="\n", file=log)
            for title, output in report.sections:
                print(f"--- {title}", output, sep="\n", file=log)

    def pytest_sessionfinish(self, session):
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._passed_earlier:
            session.exitstatus = pytest.ExitCode.OK
