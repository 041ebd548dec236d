"""The reports of a run in groups: one table of all guarantees, and links to the groups' own reports."""

from collections.abc import Mapping
from pathlib import Path

from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import Content, element, format_duration, section, table
from tenfold.chaos.base.report.page import HTML_REPORT
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.report.summary import build_heading, further_sections, leading_sections

COLUMNS = ("group", "verdict", "operations", "faults", "longest outage")


def write_groups_reports(path: Path, check: CheckResult, groups: Mapping[str, CheckResult]) -> None:
    """Write the Markdown report to `path`, and the page beside it. `groups` has the results by folder."""
    rows: list[list[Content]] = [[_link(path.parent, name), *_cells(group)] for name, group in groups.items()]
    introduction = "A group's own page has its charts, the proof of a violation, and the command that repeats it."
    links = section("Groups", introduction, table(COLUMNS, rows, COLUMNS[2:]))
    report = Document(build_heading(check), [leading_sections(check), links, further_sections(check)])
    report.write_markdown(path)
    report.write_page(path.with_name(HTML_REPORT))


def _cells(group: CheckResult) -> list[str]:
    result = group.result
    outage = format_duration(result.max_unavailable_ms / 1000)
    return [result.verdict, f"{result.operations:,}", f"{result.faults:,}", outage]


def _link(directory: Path, name: str) -> Content:
    has_page = (directory / name / HTML_REPORT).exists()  # An interrupted group has none.
    return element("a", name, href=f"{name}/{HTML_REPORT}") if has_page else name
