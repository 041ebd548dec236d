"""Write the one page of a suite, report.html, from its report.json. From top to bottom, it has:

1. The verdict, and a list of all findings and warnings, the worst first.
2. Each of those in full, with the tests that show it.
3. The routes that write, their conflicting pairs and the request sites, those without a fault first.
4. What became of each test.

Only pytest's own process knows the results of all workers of xdist, but it cannot import Tenfold. So it runs this
module as a program. The diagrams of an entry need traces, which only its explorer had. That explorer has therefore left
the entry's markup in a *part*, a file beside the replay file.
"""

import json
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    Html,
    badge,
    details,
    element,
    format_count,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import HTML_REPORT, Heading, Page
from tenfold.extensions.explorer.in_process.pytest_plugin.messages import CaseStatus
from tenfold.extensions.explorer.in_process.pytest_plugin.terminal import STATUS_TEXTS

type Document = dict[str, Any]

PART_SUFFIX = ".part"
ROWS_MAX = 1000
"""A large suite has some hundred sites and routes, which all fit. Its tests may not, but report.json has them all."""
TEXT_CHARACTERS_MAX = 600
TONES: dict[str, Literal["good", "warning", "bad"]] = {"ok": "good", "unknown": "warning", "violation": "bad"}


class _Entry(NamedTuple):
    """A finding or a warning, with the number that the terminal gives it too."""

    level: str
    number: int
    fields: Document

    @property
    def title(self) -> str:
        return f"{self.level.capitalize()} {self.number}"

    @property
    def anchor(self) -> str:
        return f"{self.level}-{self.number}"

    @property
    def link(self) -> Block:
        return element("a", self.title, href=f"#{self.anchor}")


def write_suite_page(report_path: Path) -> None:
    """Write report.html beside the suite's report.json."""
    suite: Document = json.loads(report_path.read_text(encoding="utf-8"))
    entries = [
        _Entry(level, number, fields)
        for level in ("finding", "warning")
        for number, fields in enumerate(suite[f"{level}s"], 1)
    ]
    sections = [
        _overview_section(entries) if len(entries) > 1 else None,
        *map(_entry_section, entries),
        _routes_section(suite, entries),
        _pairs_section(suite["route_pairs"]),
        _harmless_section(suite["harmless_races"]),
        _sites_section(suite["tests"]),
        _excused_section(suite["excused"]),
        _tests_section(suite["tests"], report_path.parent),
    ]
    Page(0, []).write(report_path.with_name(HTML_REPORT), _heading(suite), sections)


def _heading(suite: Document) -> Heading:
    coverage, verdict = suite["coverage"], suite["verdict"]
    is_incomplete = verdict == "unknown" and not suite["first_round_complete"]
    headlines = [finding["headline"] for finding in suite["findings"][:1]]
    lead, *after_lead = [*headlines, suite["reason"]]
    figures = [
        ("Findings", f"{len(suite['findings']):,}"),
        ("Warnings", f"{len(suite['warnings']):,}"),
        ("Sites with a fault", f"{coverage['sites_tried']:,} of {coverage['sites']:,}"),
        ("Plans tried", f"{coverage['tried']:,} of {coverage['planned']:,}"),
    ]
    if coverage["routes"]:
        figures.insert(2, ("Routes raced", f"{coverage['routes_raced']:,} of {coverage['routes']:,}"))
    if coverage["route_pairs"]:
        figures.insert(3, ("Pairs of routes met", f"{coverage['route_pairs_met']:,} of {coverage['route_pairs']:,}"))
    accepted = [f"accepted {identifier}: {text}" for identifier, text in suite["accepted"].items()]
    return Heading(
        f"Exploration of {format_count(len(suite['tests']), 'test')}",
        "Incomplete" if is_incomplete else verdict.capitalize(),
        TONES[verdict],
        _sentence(lead),
        [_sentence(text) for text in (*after_lead, *suite["notes"], *accepted)],
        figures,
    )


def _sentence(text: str) -> str:
    text = shorten(text, TEXT_CHARACTERS_MAX)
    return text[:1].upper() + text[1:] + ("" if text.endswith((".", "…")) else ".")


def _overview_section(entries: Sequence[_Entry]) -> Block:
    rows = [(entry.link, shorten(entry.fields["headline"], TEXT_CHARACTERS_MAX)) for entry in entries]
    return section("What was found", "One entry for each cause, the worst first.", table(("Entry", "Cause"), rows))


def _entry_section(entry: _Entry) -> Block:
    fields = entry.fields
    part = Html(Path(fields["replay"]).with_suffix(PART_SUFFIX).read_text(encoding="utf-8"))
    others = element("ul", (element("li", element("code", test)) for test in fields["also_in"][:ROWS_MAX]))
    also_in = details(f"{format_count(len(fields['also_in']), 'other test')} with the same cause", others)
    ids = element("p.muted", "To accept it, list ", element("code", " ".join(fields["ids"])), ".")
    test: Content = ["In ", element("code", fields["test"])]
    body = section(entry.title, test, part, ids, also_in if fields["also_in"] else None)
    return element("div", body, id=entry.anchor)


def _routes_section(suite: Document, entries: Sequence[_Entry]) -> Block | None:
    test_counts = Counter(route for test in suite["tests"] for route in test["routes"])
    reasons = suite["unjudged_races"]
    unraced = {*suite["unraced_routes"], *reasons}
    rows: list[list[Content]] = []
    # `reasons` also has pairs of routes, which no test lists.
    for route in sorted({*test_counts, *reasons}, key=lambda route: (route not in unraced, route)):
        if route in reasons:
            races = badge("not judged", "warning")
        else:
            races = badge("not tried", "warning") if route in unraced else badge("judged", "good")
        links: list[Content] = [[entry.link, " "] for entry in entries if route in entry.fields["routes"]]
        reason = _sentence(reasons[route]) if route in reasons else ""
        rows.append([element("code", route), races, links or "", reason, test_counts[route] or ""])
    introduction = "A route is judged if at least one of its races was compared with the serial orders."
    return _table_section("Routes that write", introduction, ("Route", "Races", "Entries", "Reason", "Tests"), rows)


def _pairs_section(pairs: Sequence[Document]) -> Block | None:
    rows: list[list[Content]] = []
    for pair in pairs:
        if not pair["judged"]:
            state = badge("no", "warning")
        else:
            state = badge("yes", "good") if pair["complete"] else badge("in part", "warning")
        reason = _sentence(pair["reason"]) if pair["reason"] else ""
        rows.append([*(element("code", route) for route in pair["routes"]), state, pair["judged"], reason])
    introduction = (
        "Two routes conflict if one writes a table or a key that the other uses. They have met if a race between them "
        "was judged. Nothing is known about the others."
    )
    return _table_section("Conflicting routes", introduction, ("Route", "With", "Met", "Plans tried", "Reason"), rows)


def _harmless_section(races: Sequence[Document]) -> Block | None:
    rows = dict.fromkeys((", ".join(race["routes"]), race["summary"]) for race in races)
    introduction = "These differ from a serial order, but leave the stored data right."
    return _table_section("Minor races", introduction, ("Routes", "Difference"), list(rows))


def _sites_section(tests: Sequence[Document]) -> Block | None:
    test_counts = Counter(site for test in tests for site in test["sites"])
    disturbed = {site for test in tests for site, is_disturbed in test["sites"].items() if is_disturbed}
    rows: list[list[Content]] = [
        [element("code", site), badge("yes", "good") if site in disturbed else badge("no", "warning"), count]
        for site, count in sorted(test_counts.items(), key=lambda pair: (pair[0] in disturbed, pair[0]))
    ]
    introduction = "A site is a line that sends a request. Nothing is known about a site that got no fault."
    return _table_section("Request sites", introduction, ("Site", "Got a fault", "Tests"), rows)


def _excused_section(excuses: Sequence[Document]) -> Block | None:
    rows: list[list[Content]] = [
        [element("code", excuse["rule"]), element("code", excuse["test"]), excuse["plan"], excuse["evidence"]]
        for excuse in excuses
    ]
    introduction = "These failures and differences do not count as findings. Each has its rule, and what was observed."
    listed = _limited_table(("Rule", "Test", "First plan", "Evidence"), rows)
    return (
        section("What was excused", introduction, details(format_count(len(rows), "excuse"), listed)) if rows else None
    )


def _tests_section(tests: Sequence[Document], directory: Path) -> Block:
    def lists() -> Iterator[Block]:
        for status, text in STATUS_TEXTS.items():
            rows = [_test_row(test, directory) for test in tests if test["status"] == status]
            if rows:
                listed = _limited_table(("Test", "Plans tried", "Remarks"), rows)
                needs_attention = status is CaseStatus.UNREPEATABLE
                yield details(f"{format_count(len(rows), 'test')} {text}", listed, is_open=needs_attention)

    return section("Tests", "The page of an explored test has each of its requests and faults.", lists())


def _test_row(test: Document, directory: Path) -> list[Content]:
    name = element("code", test["test"])
    if test["report"]:  # Relative, so that the folder still works as an artifact of CI.
        name = element("a", name, href=quote(Path(test["report"]).relative_to(directory.absolute()).as_posix()))
    # The reason of an explored test only repeats its counts.
    reasons = [] if test["status"] == CaseStatus.EXPLORED else [test["reason"]]
    remarks = " ".join(_sentence(text) for text in (*reasons, *test["notes"]) if text)
    return [name, f"{test['tried']:,} of {test['planned']:,}" if test["planned"] else "", remarks]


def _table_section(
    title: str, introduction: str, columns: Sequence[str], rows: Sequence[Sequence[Content]]
) -> Block | None:
    """Return a section with one table, or None if it has no rows."""
    return section(title, introduction, _limited_table(columns, rows)) if rows else None


def _limited_table(columns: Sequence[str], rows: Sequence[Sequence[Content]]) -> Content:
    shown = rows[:ROWS_MAX]
    return [table(columns, shown, numbers=["Tests", "Plans tried"]), omission(len(shown), len(rows), "rows")]


if __name__ == "__main__":
    write_suite_page(Path(sys.argv[1]))
