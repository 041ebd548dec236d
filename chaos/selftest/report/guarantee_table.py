"""The table of guarantees, for the terminal, both reports and the demo."""

import re
from collections.abc import Sequence
from itertools import chain, islice

from tenfold.chaos.base.report.markup import Block, Content, badge, details, element, section, shorten, table
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.result import one_line
from tenfold.chaos.selftest.overlaps import WITHDRAWN
from tenfold.chaos.selftest.report.services import count_results, group_by_service
from tenfold.cluster.grouping import group_by_key

COLUMNS = ("guarantee", "result", "evidence")
EVIDENCE_CHARACTERS_MAX = 200
OTHER_FINDINGS = re.compile(r" \(and [\d,]+ more\)$")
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


def guarantee_lines_by_service(assessments: Sequence[Assessment]) -> list[str]:
    """Return the table for a terminal, with each service's rows indented below its name."""
    groups = group_by_service(assessments)
    aligned = iter(align_columns([COLUMNS, *chain.from_iterable(map(guarantee_rows, groups.values()))]))
    lines = [f"  {next(aligned)}"]
    for service, rows in groups.items():
        lines += [f"{_title(service, rows)}:", *(f"  {line}" for line in islice(aligned, len(rows)))]
    return lines


def is_open_or_violated(row: Assessment) -> bool:
    return row.result in (GuaranteeResult.UNDECIDED, GuaranteeResult.VIOLATED)


def undecided_lines(assessments: Sequence[Assessment], stated: Sequence[str] = ()) -> list[str]:
    """Return lines that name the undecided guarantees. Those with the same evidence share a line.

    Evidence is left out if it repeats one of the findings that are `stated` elsewhere.
    """

    def explain(evidence: str) -> str:
        if evidence.startswith(WITHDRAWN):
            return " beside the violation"
        is_stated = any(OTHER_FINDINGS.sub("", evidence) in finding for finding in stated)
        return "" if is_stated else f"; {shorten(one_line(evidence), EVIDENCE_CHARACTERS_MAX)}"

    undecided = (row for row in assessments if row.result is GuaranteeResult.UNDECIDED)
    names_by_reason = group_by_key((explain(row.evidence), row.name) for row in undecided)
    return [f"{', '.join(names)}: undecided{reason}" for reason, names in names_by_reason.items()]


def align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows]


def guarantees_section(assessments: Sequence[Assessment]) -> Block:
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
