"""The table of guarantees, with which the terminal summary, both reports and the demo begin."""

from __future__ import annotations

from collections.abc import Sequence

from tenfold.chaos.base.report.markup import Content, Html, badge, element, section, shorten, table
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.result import one_line

COLUMNS = ("guarantee", "result", "evidence")
EVIDENCE_CHARACTERS_MAX = 200
TONES = {"held": "good", "violated": "bad", "undecided": "warning", "not exercised": "muted"}


def guarantee_rows(assessments: Sequence[Assessment]) -> list[tuple[str, str, str]]:
    """Return the cells of the table as text. Violated guarantees come first."""
    violated_first = sorted(assessments, key=lambda row: row.result is not GuaranteeResult.VIOLATED)
    return [
        (row.name, row.result.replace("-", " "), shorten(one_line(row.evidence), EVIDENCE_CHARACTERS_MAX))
        for row in violated_first
    ]


def guarantee_lines(assessments: Sequence[Assessment]) -> list[str]:
    """Return the table for a terminal."""
    rows = [COLUMNS, *guarantee_rows(assessments)]
    name_width = max(len(name) for name, _, _ in rows)
    result_width = max(len(result) for _, result, _ in rows)
    return [f"{name:<{name_width}}  {result:<{result_width}}  {evidence}" for name, result, evidence in rows]


def guarantees_section(assessments: Sequence[Assessment]) -> Html:
    """Return the table for the HTML report."""
    rows: list[list[Content]] = []
    for name, result, evidence in guarantee_rows(assessments):
        rows.append([element("strong.guarantee", name), badge(result, TONES[result]), evidence])
    introduction = "A guarantee has held only if the situation arose in which a faulty cluster would have broken it."
    return section("Guarantees", introduction, table(COLUMNS, rows))
