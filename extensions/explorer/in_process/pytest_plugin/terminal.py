"""Present the `Summary` of a session in pytest's terminal.

A section lists what became of the tests, and ends with the verdict. The findings are not in it: pytest shows each as
the failure of its test.

    ============================= Tenfold exploration ==============================
    2 tests explored
    coverage: 3 of 3 request sites got a fault
    verdict: ok: nothing was found in 12 of 12 plans
    report:  build/chaos/pytest-20260101-120000-4711/report.json
    page:    build/chaos/pytest-20260101-120000-4711/report.html
"""

from __future__ import annotations

import re
from collections import Counter

from .messages import CaseStatus
from .summary import Summary, Verdict, format_count

STATUS_TEXTS = {
    CaseStatus.EXPLORED: "explored",
    CaseStatus.REPRODUCED: "failed in the replay",
    CaseStatus.SHARED: "had only call sites that other tests have covered",
    CaseStatus.SPARED: "had no request to which a fault applies",
    CaseStatus.NO_REQUESTS: "sent no request",
    CaseStatus.NOT_PASSED: "skipped, or failed without faults",
    CaseStatus.EXCLUDED: "left out for a marker or for faults of their own",
    CaseStatus.NO_TIME: "not explored, because the budget had ended",
    CaseStatus.UNREPEATABLE: "could not be explored",
}
"""Each follows a count, as in "3 tests"."""
CONTROL_CHARACTERS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|[\x00-\x08\x0b-\x1f\x7f-\x9f]")
"""The lines quote the user's data and errors, which must not drive the terminal."""
ENTRIES_MAX = 4
"""Of each list, so that the section fits on about one screen. report.json has the rest."""
COMMON_ERRORS_MAX = 3
ROUTES_SHOWN = 3


def section_lines(summary: Summary) -> list[str]:
    lines = [*_test_lines(summary), *_remark_lines(summary), *_race_lines(summary), *_coverage_lines(summary)]
    if closing_line(summary) is None:
        lines.append(f"verdict: {summary.verdict.value}: {summary.reason}")
    lines.append(f"report:  {summary.path}")
    return [_printable(line) for line in lines]


def closing_line(summary: Summary) -> str | None:
    """Return the line that follows pytest's own last one, whose green "passed" would look like a verdict.

    Returns None if the first round has ended, or a violation is the verdict.
    """
    if summary.has_ended_first_round or summary.verdict is Verdict.VIOLATION:
        return None
    if summary.has_stopped_early:
        return f"incomplete: {summary.reason}; pytest stopped before its last test"
    return f"incomplete: {summary.reason}; not every fault was tried once, so raise the budget or select fewer tests"


def _test_lines(summary: Summary) -> list[str]:
    lines = []
    for status, text in STATUS_TEXTS.items():
        if count := summary.statuses[status]:
            lines.append(f"{format_count(count, 'test')} {text}")
    # That status is the last of the counts, so its tests stand right below it.
    unrepeatable = [result for result in summary.results if result.status is CaseStatus.UNREPEATABLE]
    lines += _limited([f"  {result.test}: {result.reason}" for result in unrepeatable])
    return lines + _broken_test_lines(summary)


def _broken_test_lines(summary: Summary) -> list[str]:
    """Return the commonest errors of the tests that failed without faults. They often share one cause."""
    not_passed = [result for result in summary.results if result.status is CaseStatus.NOT_PASSED]
    errors = Counter(result.reason for result in not_passed if result.reason)  # A skipped test has no reason.
    if not errors:
        return []
    advice = advise_on_error(errors.most_common(1)[0][0])
    heading = f"note: {format_count(sum(errors.values()), 'test')} failed without faults; {advice}"
    return [heading, *(f"  {count:,} with {error}" for error, count in errors.most_common(COMMON_ERRORS_MAX))]


def advise_on_error(error: str) -> str:
    """Return what to do about the error of a test that failed without faults."""
    if missing := re.search(r'database "(\w+)" does not exist', error):
        return f"the cluster starts without your databases, so add --setup 'createdb {missing[1]}'"
    return (
        "if that is new, a test needs the data of an earlier one, which Tenfold removes, or the cluster answers unlike "
        "your usual server or mock, as `tenfold docs compatibility` may explain"
    )


def _remark_lines(summary: Summary) -> list[str]:
    lines = []
    if summary.adapters:
        lines.append(f"adapters: {', '.join(summary.adapters)}")
    lines += [f"note: {text}" for text in summary.notes]
    lines += _limited(_notes_of_tests(summary))
    lines += _limited([f"accepted {identifier}: {text}" for identifier, text in summary.accepted.items()])
    counts: Counter[str] = Counter()
    for excuse in summary.excused:
        counts[excuse["rule"]] += excuse["count"]
    if counts:
        lines.append(f"excused: {', '.join(f'{count:,} by {rule}' for rule, count in counts.most_common())}")
    return lines


def _notes_of_tests(summary: Summary) -> list[str]:
    """Return each distinct note once, however many tests have it."""
    tests_by_note: dict[str, list[str]] = {}
    for result in summary.results:
        for text in result.notes:
            tests_by_note.setdefault(text, []).append(result.test)
    return [
        f"note: {tests[0] if len(tests) == 1 else format_count(len(tests), 'test')}: {text}"
        for text, tests in tests_by_note.items()
    ]


def _race_lines(summary: Summary) -> list[str]:
    """Return the warnings, and what is known about the routes that write."""
    lines = []
    for number, warning in enumerate(summary.warnings, 1):
        ids, command = " ".join(warning["ids"]), warning["replay_command"]
        lines.append(f"warning {number}: {warning['headline']} Id {ids}; replay with {command}")
    lines = _limited(lines)
    if summary.harmless_races:
        lines.append(f"note: the report lists {format_count(len(summary.harmless_races), 'minor race')}")
    routes_by_reason: dict[str, list[str]] = {}  # One fixture or setting usually concerns all routes.
    for route, reason in summary.unjudged_races.items():
        routes_by_reason.setdefault(reason, []).append(route)
    lines += _limited([f"not judged: {_list_routes(routes)}: {reason}" for reason, routes in routes_by_reason.items()])
    if summary.routes_without_time:
        lines.append(f"not raced for lack of time: {_list_routes(summary.routes_without_time)}")
    if summary.routes:
        raced_count = len(summary.routes) - len(summary.unraced_routes)
        lines.append(f"races: judged in {raced_count:,} of {format_count(len(summary.routes), 'route')} with writes")
        if summary.route_pairs:
            lines[-1] += f"; {summary.met_count:,} of {format_count(len(summary.route_pairs), 'conflicting pair')} met"
    return lines


def _list_routes(routes: list[str]) -> str:
    shown = ", ".join(routes[:ROUTES_SHOWN])
    return f"{shown} and {len(routes) - ROUTES_SHOWN:,} more" if len(routes) > ROUTES_SHOWN else shown


def _coverage_lines(summary: Summary) -> list[str]:
    if not summary.sites:
        return []
    disturbed_count = len(summary.sites) - len(summary.undisturbed_sites)
    heading = f"coverage: {disturbed_count:,} of {format_count(len(summary.sites), 'request site')} got a fault"
    if summary.has_budget_ended:
        heading += f"; the budget ended with {format_count(summary.planned - summary.tried, 'plan')} left"
    return [heading, *_limited([f"  never disturbed: {site}" for site in summary.undisturbed_sites])]


def _limited(lines: list[str]) -> list[str]:
    if len(lines) <= ENTRIES_MAX + 1:
        return lines
    return [*lines[:ENTRIES_MAX], f"  and {len(lines) - ENTRIES_MAX:,} more in the report"]


def _printable(line: str) -> str:
    return CONTROL_CHARACTERS.sub("", line.replace("\n", " "))
