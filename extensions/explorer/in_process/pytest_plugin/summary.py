"""The verdict of a whole pytest session, and its report.json. `terminal.py` presents the same for the terminal.

Each test ends with a `CaseResult`. This module adds them up, in the process that pytest's user has started, so it sees
the results of all workers of xdist.

    verdict     when                                                                       exit code
    violation   A finding, a warning with --tenfold-strict, or a failure in a replay.      1
    ok          A plan was judged, the first round has ended, and every test passed and    0
                could be repeated.
    unknown     Otherwise.                                                                 2, or 1 if a test failed

The *first round* gives each fault to the first call of each kind. Until it has ended, the absence of findings says
little: one plan of 745 may have run. Unless such a session has a violation, its verdict is `unknown`, and the terminal
calls it `incomplete`.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict
from enum import Enum
from pathlib import Path
from typing import Any

from ..one_user_note import one_user_note
from ..redelivery_notes import redelivery_notes
from .adapters.advice import describe_tried_ports
from .messages import ONLY_FIXTURE_SENDS, CaseResult, CaseStatus


class Verdict(str, Enum):
    """Repeats a part of `base/verdicts.py`, which the user's interpreter cannot import."""

    OK = "ok"
    VIOLATION = "violation"
    UNKNOWN = "unknown"


class Summary:
    """`published` has the JSON that the hooks attach to the last report of each test."""

    def __init__(
        self,
        published: Iterable[str],
        directory: Path,
        *,
        has_failures: bool,
        has_stopped_early: bool,
        requires_complete: bool,
        redelivered: Iterable[str] = (),
        option_prefix: str = "--",
    ) -> None:
        documents = [json.loads(text) for text in published]
        results = [CaseResult(**document["result"]) for document in documents]
        self.results = results
        self.path = directory / "report.json"
        self.has_stopped_early = has_stopped_early
        """Whether pytest has left tests out, as it does after a failure with -x."""
        self.adapters = sorted({name for document in documents for name in document.get("adapters", ())})
        self.statuses = Counter(result.status for result in results)
        self.findings = _merge_entries((result, entry) for result in results for entry in result.findings)
        warnings = _merge_entries((result, entry) for result in results for entry in result.warnings)
        found_defects = {finding["defect"] for finding in self.findings}
        self.warnings = [warning for warning in warnings if warning["defect"] not in found_defects]
        self.harmless_races = [{"test": result.test, **race} for result in results for race in result.harmless_races]
        self.routes = {route for result in results for route in result.routes}
        """Those of the HTTP requests that write."""
        raced = {route for result in results for route, is_judged in result.routes.items() if is_judged}
        self.unraced_routes = sorted(self.routes - raced)
        self.unjudged_races = _unjudged_races(results)
        self.route_pairs = _merge_route_pairs(results)
        self.met_count = sum(pair["judged"] > 0 for pair in self.route_pairs)
        self.accepted = {key: text for result in results for key, text in result.accepted.items()}
        self.excused = [{"test": result.test, **excuse} for result in results for excuse in result.excused]
        self.half_done = [{"test": result.test, "text": text} for result in results for text in result.half_done]
        self.planned = sum(result.planned for result in results)
        self.tried = sum(result.tried for result in results)
        self.sites = {site for result in results for site in result.sites}
        disturbed = {site for result in results for site, is_disturbed in result.sites.items() if is_disturbed}
        self.undisturbed_sites = sorted(self.sites - disturbed)
        self._judged = sum(result.judged for result in results)
        self._gave_up = sum(result.gave_up for result in results)
        self._advice = list(dict.fromkeys(text for document in documents for text in document.get("advice", ())))
        tried_ports = {port for document in documents for port in document.get("tried_ports", ())}
        if tried_ports and not self.sites:
            self._advice.append(describe_tried_ports(tried_ports))
        unmatched = set(redelivered).difference(*(result.redelivered for result in results))
        signed_routes = {route: header for result in results for route, header in result.signed_routes.items()}
        self._advice += redelivery_notes(sorted(unmatched), signed_routes, f"{option_prefix}redelivered")
        self._has_failures = has_failures
        self._requires_complete = requires_complete

    @property
    def is_complete(self) -> bool:
        """Whether every plan of every test has a result."""
        return not self.has_stopped_early and all(result.complete for result in self.results)

    @property
    def has_ended_first_round(self) -> bool:
        return not self.has_stopped_early and all(result.first_round_complete for result in self.results)

    @property
    def has_budget_ended(self) -> bool:
        return any(map(_lacked_time, self.results))

    @property
    def routes_without_time(self) -> list[str]:
        """The routes that were not raced only because the budget ended."""
        cut_short = [result for result in self.results if _lacked_time(result)]
        waiting = {route for result in cut_short for route in result.routes}
        return [route for route in self.unraced_routes if route in waiting and route not in self.unjudged_races]

    @property
    def verdict(self) -> Verdict:
        if self._has_failed_a_test or self.statuses[CaseStatus.REPRODUCED]:
            return Verdict.VIOLATION
        if not self._judged or not self.has_ended_first_round or self._has_unexplored_test:
            return Verdict.UNKNOWN
        if self._requires_complete and not self.is_complete:
            return Verdict.UNKNOWN
        return Verdict.OK

    @property
    def _has_failed_a_test(self) -> bool:
        """Whether a finding has failed its test, or a warning has with --tenfold-strict."""
        return bool(self.findings) or any(result.failure for result in self.results)

    @property
    def _has_unexplored_test(self) -> bool:
        # A finding fails its test too, so a failure means a broken test only if there are no findings.
        has_broken_test = self._has_failures and not self._has_failed_a_test
        return has_broken_test or bool(self.statuses[CaseStatus.UNREPEATABLE])

    @property
    def reason(self) -> str:
        """What was found and what was tried, with neither an initial capital nor a full stop."""
        if self.statuses[CaseStatus.REPRODUCED]:
            return "the test fails under the plan"
        if set(self.statuses) == {CaseStatus.NO_REQUESTS}:
            about_sqlite = (reason for reason in self.unjudged_races.values() if "SQLite" in reason)
            advice = next(about_sqlite, "use the variables of `tenfold env`, or --tenfold-isolate")
            return f"no test reached the cluster, not counting fixtures and setUp; {advice}"
        clauses = self._describe_plans()
        if self.warnings:
            clauses.append(format_count(len(self.warnings), "warning"))
        if self.unjudged_races:
            clauses.append(f"the races of {format_count(len(self.unjudged_races), 'route')} were not judged")
        if unmet_count := len(self.route_pairs) - self.met_count:
            clauses.append(f"{format_count(unmet_count, 'pair')} of conflicting routes never met")
        if self.has_budget_ended:
            clauses.append("the budget ended first")
        if self._has_unexplored_test:
            clauses.append("not every test could be explored")
        return "; ".join(clauses)

    def _describe_plans(self) -> list[str]:
        has_always_given_up = self.tried > 0 and self._gave_up == self.tried
        if has_always_given_up and not self._judged:
            return [
                f"no plan was judged: {self.tried:,} of {self.planned:,} were tried, and in each an error or a delay "
                "reached the test; add --tenfold-strict, or a test that retries the call and checks the data"
            ]
        outcome = format_count(len(self.findings), "finding") if self.findings else "nothing was found"
        clauses = [f"{outcome} in {self.tried:,} of {format_count(self.planned, 'plan')}"]
        if self._judged < self.tried:
            clauses.append(f"{self._judged:,} could be judged")
        if self._gave_up:
            clauses.append(f"an error reached the test in {self._gave_up:,}, which only --tenfold-strict reports")
        return clauses

    @property
    def notes(self) -> list[str]:
        """What concerns the suite as a whole, and not one test."""
        notes = list(self._advice)
        if hiding_count := sum(result.hides_commits for result in self.results):
            notes.append(
                f"in {format_count(hiding_count, 'test')}, the test's own transaction hides the commit, so a lost "
                "reply to it was not tried; let some tests commit, since Tenfold restores the data after each run"
            )
        meetings = {meeting for result in self.results for meeting in result.has_met_other_user.items()}
        if routes := [route for route, _ in meetings if (route, True) not in meetings]:
            notes.append(one_user_note(routes))
        return notes

    def write(self) -> None:
        document = {
            "verdict": self.verdict.value,
            "reason": self.reason,
            "runs": sum(result.runs for result in self.results),
            "complete": self.is_complete,
            "first_round_complete": self.has_ended_first_round,
            "coverage": {
                "planned": self.planned,
                "tried": self.tried,
                "judged": self._judged,
                "sites": len(self.sites),
                "sites_tried": len(self.sites) - len(self.undisturbed_sites),
                "routes": len(self.routes),
                "routes_tried": len(self.routes & {route for result in self.results for route in result.tried_routes}),
                "routes_raced": len(self.routes) - len(self.unraced_routes),
                "route_pairs": len(self.route_pairs),
                "route_pairs_met": self.met_count,
            },
            "undisturbed": self.undisturbed_sites,
            "findings": self.findings,
            "warnings": self.warnings,
            "harmless_races": self.harmless_races,
            "unjudged_races": self.unjudged_races,
            "unraced_routes": self.unraced_routes,
            "route_pairs": self.route_pairs,
            "accepted": self.accepted,
            "excused": self.excused,
            "half_done": self.half_done,
            "adapters": self.adapters,
            "notes": self.notes,
            "tests": [asdict(result) for result in self.results],
        }
        self.path.parent.mkdir(0o700, parents=True, exist_ok=True)
        self.path.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")


def _lacked_time(result: CaseResult) -> bool:
    """A test that cannot be repeated is incomplete too, but more time would not help it."""
    return not result.complete and result.status is not CaseStatus.UNREPEATABLE


def _merge_entries(entries: Iterable[tuple[CaseResult, dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return one finding or warning for each defect, the worst first.

    An explorer has already merged those of its own tests. Marked tests and the workers of xdist each report their own.
    """
    merged: dict[str, dict[str, Any]] = {}
    for result, entry in sorted(entries, key=lambda pair: _rank(pair[1])):
        first = merged.setdefault(entry["defect"], {"test": result.test, **entry})
        first["ids"] = sorted({*first["ids"], *entry["ids"]})
        first["routes"] = sorted({*first["routes"], *entry["routes"]})
        first["also_in"] = sorted({*first["also_in"], *entry["also_in"], result.test} - {first["test"]})
    return list(merged.values())


def _rank(entry: dict[str, Any]) -> tuple[bool, list[int]]:
    """Return a key that sorts the worst entry first. One that is in doubt comes last, whatever its harm."""
    return entry["intermittent"] or entry["may_be_intended"], entry["severity"]


def _merge_route_pairs(results: list[CaseResult]) -> list[dict[str, Any]]:
    """Return what all tests know about each two conflicting routes, beginning with those that have not met."""
    merged: dict[tuple[str, ...], dict[str, Any]] = {}
    for pair in (pair for result in results for pair in result.route_pairs):
        total = merged.setdefault(tuple(pair["routes"]), {**pair, "judged": 0})
        total["judged"] += pair["judged"]
        total["complete"] &= pair["complete"]
    for total in merged.values():
        if not total["complete"]:
            total["reason"] = "the search ended with plans left"
        elif total["judged"]:
            total["reason"] = ""
    return sorted(merged.values(), key=lambda total: (total["judged"] > 0, total["routes"]))


def _unjudged_races(results: list[CaseResult]) -> dict[str, str]:
    """Return, by route, why its races were not judged. A route counts as judged if any test had no trouble with it."""
    judged = set()
    sent_by_tests = set()
    for result in results:
        for route, is_judged in result.routes.items():
            if is_judged and route not in result.unjudged_races:
                judged.add(route)
            if result.unjudged_races.get(route) != ONLY_FIXTURE_SENDS:
                sent_by_tests.add(route)
    reasons = {}
    for result in results:
        for route, reason in result.unjudged_races.items():
            is_refuted = reason == ONLY_FIXTURE_SENDS and route in sent_by_tests
            if route not in judged and not is_refuted:
                reasons[route] = reason
    return reasons


def format_count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
