"""The table of guarantees."""

import re
from collections.abc import Sequence

from tenfold.chaos.base.report.markup import Block, Content, badge, details, element, one_line, section, shorten, table
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.overlaps import WITHDRAWN
from tenfold.chaos.selftest.report.services import count_results, group_by_service
from tenfold.cluster.grouping import group_by_key

COLUMNS = ("guarantee", "result", "evidence")
EVIDENCE_CHARACTERS_MAX = 200
OTHER_FINDINGS = re.compile(r" \(and [\d,]+ more\)$")
TONES = {"held": "good", "violated": "bad", "undecided": "warning", "not exercised": "muted"}


def guarantee_table(assessments: Sequence[Assessment]) -> Block:
    """Violated guarantees come first."""

    def cells(row: Assessment) -> list[Content]:
        result = row.result.replace("-", " ")
        evidence = shorten(one_line(row.evidence), EVIDENCE_CHARACTERS_MAX)
        return [element("strong.guarantee", row.name), badge(result, TONES[result]), evidence]

    return table(COLUMNS, map(cells, sorted(assessments, key=lambda row: row.result is not GuaranteeResult.VIOLATED)))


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


def guarantees_section(assessments: Sequence[Assessment]) -> Block:
    """Return a folded table for each service. One with a violation is open."""
    tables = []
    for service, group in group_by_service(assessments).items():
        is_violated = any(row.result is GuaranteeResult.VIOLATED for row in group)
        summary = f"{_title(service, group)}: {count_results(group)}"
        tables.append(details(summary, guarantee_table(group), is_open=is_violated))
    introduction = "A guarantee has held only if the situation arose in which a faulty cluster would have broken it."
    return section("Guarantees", introduction, tables)


def _title(service: str, rows: Sequence[Assessment]) -> str:
    """Name a service. Some of the cache's guarantees keep the names that `--require` and `--json` have released."""
    has_redis_rows = any(row.name.startswith("redis-") for row in rows)
    return f"{service}, including its Redis protocol" if has_redis_rows else service
