"""Present the entries of all tests as one list: in pytest's failures, and on one page.

Each test fails with a text that numbers only its own entries, since a worker of xdist knows no others. Once the
`Summary` has put all entries in order, the terminal gets those numbers instead, and the worst failure first.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from typing import Any

from .messages import CaseResult, Launch
from .summary import Summary

PAGE_MODULE = "tenfold.extensions.explorer.pytest_explore.suite_page"
ENTRY_LABEL = re.compile(r"^(Failed: |The request of |The failure of |)((?:finding|warning) \d+)", re.MULTILINE)
"""The places where `case_report.py` numbers an entry. pytest puts the first prefix before a failure's short form."""


def write_page(summary: Summary, launch: Launch) -> Path | str:
    """Write the suite's page from its report.json. Return its path, or why it could not be written."""
    process = subprocess.run(
        [launch.python, "-Pm", PAGE_MODULE, str(summary.path)],
        env={**os.environ, "PYTHONPATH": launch.python_path},
        stdin=subprocess.DEVNULL,
        capture_output=True,
    )
    if process.returncode:
        error = process.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        return f"not written: {error or f'exit code {process.returncode}'}"
    return summary.path.with_suffix(".html")


def order_failures(summary: Summary, failed_reports: list[Any]) -> None:
    """Renumber the entries in pytest's reports of failed tests, and sort them. Other failures stay in front."""
    results = {result.test: result for result in summary.results if result.failure}
    numbered = [("finding", summary.findings), ("warning", summary.warnings)]
    labels = {
        entry["defect"]: f"{level} {number}" for level, entries in numbered for number, entry in enumerate(entries, 1)
    }
    places = {defect: place for place, defect in enumerate(labels)}

    def worst_place(report: Any) -> int:
        result = results.get(report.nodeid)
        entries = [*result.findings, *result.warnings] if result else []
        return min((places[entry["defect"]] for entry in entries), default=-1)

    for report in failed_reports:
        if report.nodeid in results and report.when == "call":
            _renumber_report(report, results[report.nodeid], labels)
    failed_reports.sort(key=worst_place)


def _renumber_report(report: Any, result: CaseResult, labels: dict[str, str]) -> None:
    own_labels = {
        f"{level} {number}": labels[entry["defect"]]
        for level, entries in (("finding", result.findings), ("warning", result.warnings))
        for number, entry in enumerate(entries, 1)
    }

    def renumber(text: str) -> str:
        return ENTRY_LABEL.sub(lambda match: match[1] + own_labels.get(match[2], match[2]), text)

    failure = report.longrepr
    if not hasattr(failure, "reprtraceback"):  # Another plugin has replaced it.
        return
    if failure.reprcrash is not None:
        failure.reprcrash.message = renumber(failure.reprcrash.message)
    for entry in failure.reprtraceback.reprentries:
        entry.lines = [renumber(line) for line in entry.lines]
