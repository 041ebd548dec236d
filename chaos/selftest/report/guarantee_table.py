"""The table of guarantees, for the terminal, both reports and the demo."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, islice

from tenfold.chaos.base.report.markup import Content, Html, badge, details, element, section, shorten, table
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.result import one_line
from tenfold.chaos.selftest.overlaps import WITHDRAWN
from tenfold.chaos.selftest.report.services import count_results, group_by_service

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
    return align_columns([COLUMNS, *guarantee_rows(assessments)])


def guarantee_lines_by_service(assessments: Sequence[Assessment], *, verbose: bool = False) -> list[str]:
    """Return the table for a terminal, with each service's rows indented below its name.

    Unless `verbose`, the rows that are undecided only because of a violation share a line, so that they do not bury it.
    """
    groups = group_by_service(assessments)
    folded = set() if verbose else {row.name for row in assessments if row.evidence.startswith(WITHDRAWN)}
    cells = {name: guarantee_rows([row for row in rows if row.name not in folded]) for name, rows in groups.items()}
    aligned = iter(align_columns([COLUMNS, *chain.from_iterable(cells.values())]))
    lines = [f"  {next(aligned)}"]
    for service, rows in groups.items():
        lines += [f"{_title(service, rows)}:", *(f"  {line}" for line in islice(aligned, len(cells[service])))]
        if names := [row.name for row in rows if row.name in folded]:
            lines.append(f"  undecided, because a violation may break them too: {', '.join(names)}")
    return lines


def align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def guarantees_section(assessments: Sequence[Assessment]) -> Html:
    """Return a folded table for each service, for the HTML report. One with a violation is open."""
    tables = []
    for service, group in group_by_service(assessments).items():
        rows: list[list[Content]] = []
        for name, result, evidence in guarantee_rows(group):
            rows.append([element("strong.guarantee", name), badge(result, TONES[result]), evidence])
        is_violated = any(row.result is GuaranteeResult.VIOLATED for row in group)
        summary = f"{_title(service, group)}: {count_results(group)}"
        tables.append(details(summary, table(COLUMNS, rows), is_open=is_violated))
    introduction = "A guarantee has held only if the situation arose in which a faulty cluster would have broken it."
    return section("Guarantees", introduction, tables)


def _title(service: str, rows: Sequence[Assessment]) -> str:
    """Name a service. Some of the cache's guarantees keep the names that `--require` and `--json` have released."""
    has_redis_rows = any(row.name.startswith("redis-") for row in rows)
    return f"{service}, including its Redis protocol" if has_redis_rows else service
