"""The verdict of a whole pytest session, for the terminal and for report.json."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from .messages import CaseResult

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
CONTROL_CHARACTERS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|[\x00-\x08\x0b-\x1f\x7f-\x9f]")
TERMINAL_ENTRIES_MAX = 12
COMMON_ERRORS_MAX = 3


class Summary:
    """`published` has the JSON that the hooks attach to the last report of each test."""

    def __init__(
        self, published: Iterable[str], directory: Path, *, has_failures: bool, has_stopped_early: bool
    ) -> None:
        documents = list(map(json.loads, published))
        results = self._results = [CaseResult(**document["result"]) for document in documents]
        self._adapters = sorted({name for document in documents for name in document.get("adapters", ())})
        self._advice = list(dict.fromkeys(text for document in documents for text in document.get("advice", ())))
        self._path = directory / "report.json"
        self._has_failures = has_failures
        self._is_complete = not has_stopped_early and all(result.complete for result in results)
        self._statuses = Counter(result.status for result in results)
        self._findings = _merge_findings(results)
        self._accepted = {key: text for result in results for key, text in result.accepted.items()}
        self._excused = [{"test": result.test, **excuse} for result in results for excuse in result.excused]
        self._half_done = [{"test": result.test, "text": text} for result in results for text in result.half_done]
        self._tried = sum(result.tried for result in results)
        self._planned = sum(result.planned for result in results)
        self._gave_up = sum(result.gave_up for result in results)
        self._judged = sum(result.judged for result in results)
        self._sites = {site for result in results for site in result.sites}
        disturbed = {site for result in results for site, is_disturbed in result.sites.items() if is_disturbed}
        self._undisturbed = sorted(self._sites - disturbed)

    @property
    def verdict(self) -> str:
        if self._findings or self._statuses["reproduced"]:
            return "violation"
        return "ok" if self._judged and not self._has_failures and not self._statuses["unrepeatable"] else "unknown"

    @property
    def reason(self) -> str:
        if self._statuses["reproduced"]:
            return "the test fails under the plan"
        if set(self._statuses) == {"no_requests"}:
            return "no test reached the cluster; use the variables of `tenfold env`, or --tenfold-standard-ports"
        if self._tried and self._tried == self._gave_up and not self._judged:
            clauses = [
                f"no plan was judged: {self._tried:,} of {self._planned:,} were tried, and in each an error or a delay "
                "reached the test; add --tenfold-strict, or a test that retries the call and checks the data"
            ]
        else:
            outcome = _count(len(self._findings), "finding") if self._findings else "nothing was found"
            clauses = [f"{outcome} in {self._tried:,} of {_count(self._planned, 'plan')}"]
            if self._judged < self._tried:
                clauses.append(f"{self._judged:,} could be judged")
            if self._gave_up:
                clauses.append(f"an error reached the test in {self._gave_up:,}, which only --tenfold-strict reports")
        if self._half_done:
            clauses.append(f"faults at {_count(len(self._half_done), 'site')} left work half done")
        if self._is_cut_short:
            clauses.append("the budget ended first")
        if self._statuses["unrepeatable"] or (self._has_failures and not self._findings):
            clauses.append("not every test could be explored")
        return "; ".join(clauses)

    @property
    def _is_cut_short(self) -> bool:
        return any(not result.complete and result.status != "unrepeatable" for result in self._results)

    def write(self) -> None:
        document = {
            "verdict": self.verdict,
            "reason": self.reason,
            "runs": sum(result.runs for result in self._results),
            "complete": self._is_complete,
            "coverage": {
                "planned": self._planned,
                "tried": self._tried,
                "judged": self._judged,
                "sites": len(self._sites),
                "sites_tried": len(self._sites) - len(self._undisturbed),
            },
            "undisturbed": self._undisturbed,
            "findings": self._findings,
            "accepted": self._accepted,
            "excused": self._excused,
            "half_done": self._half_done,
            "adapters": self._adapters,
            "notes": self._suite_notes(),
            "tests": list(map(asdict, self._results)),
        }
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")

    def _suite_notes(self) -> list[str]:
        hiding_count = sum(result.hides_commits for result in self._results)
        hidden_commits = (
            f"in {_count(hiding_count, 'test')}, the test's own transaction hides the commit, so a lost reply "
            "to it was not tried; let some tests commit, as Django's TransactionTestCase does"
        )
        return [*self._advice, hidden_commits] if hiding_count else self._advice

    def _plain_failures(self) -> list[str]:
        """Return the commonest errors of the tests that failed without faults. They often share one cause."""
        errors = Counter(result.reason for result in self._results if result.status == "not_passed" and result.reason)
        lines = [f"  {count:,} with {error}" for error, count in errors.most_common(COMMON_ERRORS_MAX)]
        heading = (
            f"note: {_count(sum(errors.values()), 'test')} failed without faults; if that is new, the cluster answers "
            "unlike your usual server or mock, as docs/compatibility.md may explain"
        )
        return [heading, *lines] if errors else []

    def lines(self) -> list[str]:
        results, statuses = self._results, self._statuses
        lines = [f"{_count(statuses[name], 'test')} {text}" for name, text in STATUSES.items() if statuses[name]]
        lines += _limited(
            [f"  {result.test}: {result.reason}" for result in results if result.status == "unrepeatable"]
        )
        lines += self._plain_failures()
        if self._adapters:
            lines.append(f"adapters: {', '.join(self._adapters)}")
        lines += [f"note: {text}" for text in self._suite_notes()]
        lines += _limited([f"half done: {entry['test']}: {entry['text']}" for entry in self._half_done])
        lines += _limited([f"note: {result.test}: {text}" for result in results for text in result.notes])
        lines += [f"accepted {identifier}: {text}" for identifier, text in self._accepted.items()]
        if rules := Counter(excuse["rule"] for excuse in self._excused for _ in range(excuse["count"])):
            lines.append(f"excused: {', '.join(f'{count:,} by {rule}' for rule, count in rules.most_common())}")
        if self._sites:
            tried_count = len(self._sites) - len(self._undisturbed)
            sites = f"{tried_count:,} of {_count(len(self._sites), 'request site')} got a fault"
            left = f"the budget ended with {_count(self._planned - self._tried, 'plan')} left"
            lines.append(f"incomplete: {left}; {sites}" if self._is_cut_short else f"coverage: {sites}")
            lines += _limited([f"  never disturbed: {site}" for site in self._undisturbed])
        lines += [f"verdict: {self.verdict}: {self.reason}", f"report:  {self._path}"]
        return [CONTROL_CHARACTERS.sub("", line.replace("\n", " ")) for line in lines]


def _merge_findings(results: list[CaseResult]) -> list[dict[str, Any]]:
    """Return one finding for each defect. Marked tests and the workers of xdist each report their own."""
    merged: dict[str, dict[str, Any]] = {}
    for result in results:
        for finding in result.findings:
            first = merged.setdefault(finding["defect"], {"test": result.test, **finding})
            first["ids"] = sorted({*first["ids"], *finding["ids"]})
            first["also_in"] = sorted({*first["also_in"], *finding["also_in"], result.test} - {first["test"]})
    return list(merged.values())


def _limited(lines: list[str]) -> list[str]:
    rest = len(lines) - TERMINAL_ENTRIES_MAX
    return [*lines[:TERMINAL_ENTRIES_MAX], f"  and {rest:,} more in the report"] if rest > 0 else lines


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
