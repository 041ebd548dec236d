"""The verdict of a whole pytest session, for the terminal and for report.json."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path

import msgspec

from tenfold.chaos.pytest_explore.messages import CaseResult
from tenfold.chaos.report.markup import format_count
from tenfold.chaos.user_test.reports import CONTROL_CHARACTERS, TERMINAL_NOTES_MAX

STATUSES = {
    "explored": "explored",
    "reproduced": "failed in the replay",
    "shared": "had only call sites that other tests have covered",
    "spared": "had no request to which a fault applies",
    "no_requests": "sent no request",
    "not_passed": "skipped, or failed without faults",
    "excluded": "left out for a marker or for faults of their own",
    "no_time": "not explored, because the budget had ended",
    "unrepeatable": "could not be explored",
}


class Summary:
    """`results` has each `CaseResult` as JSON."""

    def __init__(self, results: Iterable[str], directory: Path, *, has_failures: bool, has_stopped_early: bool) -> None:
        self._results = [msgspec.json.decode(result, type=CaseResult) for result in results]
        self._path = directory / "report.json"
        self._has_failures = has_failures
        self._has_stopped_early = has_stopped_early
        self._statuses = Counter(result.status for result in self._results)
        self._findings = [{"test": result.test, **finding} for result in self._results for finding in result.findings]
        self._accepted = {key: text for result in self._results for key, text in result.accepted.items()}
        self._tried = sum(result.tried for result in self._results)
        self._planned = sum(result.planned for result in self._results)

    @property
    def verdict(self) -> str:
        if self._findings or self._statuses["reproduced"]:
            return "violation"
        return "unknown" if self._has_failures or self._statuses["unrepeatable"] or not self._tried else "ok"

    @property
    def reason(self) -> str:
        if self._statuses["reproduced"]:
            return "the test fails under the plan"
        if set(self._statuses) == {"no_requests"}:
            return "no test reached the cluster; use the variables of `tenfold env`, or --tenfold-standard-ports"
        outcome = format_count(len(self._findings), "finding") if self._findings else "nothing was found"
        clauses = [f"{outcome} in {self._tried:,} of {format_count(self._planned, 'plan')}"]
        if gave_up := sum(result.gave_up for result in self._results):
            clauses.append(f"an error reached the test in {gave_up:,}")
        if any(not result.complete and result.status != "unrepeatable" for result in self._results):
            clauses.append("the budget ended first")
        if self._statuses["unrepeatable"] or (self._has_failures and not self._findings):
            clauses.append("not every test could be explored")
        return "; ".join(clauses)

    def write(self) -> None:
        document = {
            "verdict": self.verdict,
            "reason": self.reason,
            "runs": sum(result.runs for result in self._results),
            "complete": not self._has_stopped_early and all(result.complete for result in self._results),
            "coverage": {"planned": self._planned, "tried": self._tried},
            "findings": self._findings,
            "accepted": self._accepted,
            "tests": list(map(asdict, self._results)),
        }
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")

    def lines(self) -> list[str]:
        results, statuses = self._results, self._statuses
        notes = [f"note: {result.test}: {text}" for result in results for text in result.notes]
        lines = [
            *(f"{format_count(statuses[name], 'test')} {text}" for name, text in STATUSES.items() if statuses[name]),
            *(f"  {result.test}: {result.reason}" for result in results if result.status == "unrepeatable"),
            *notes[:TERMINAL_NOTES_MAX],
            *(f"accepted {identifier}: {text}" for identifier, text in self._accepted.items()),
            f"verdict: {self.verdict}: {self.reason}",
            f"report:  {self._path}",
        ]
        return [CONTROL_CHARACTERS.sub("", line) for line in lines]
