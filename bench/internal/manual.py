"""`python -m tenfold.bench.internal.manual PAGE REPORT.json...`: copy the figures of reports into a Markdown page.

The page marks the place for a benchmark's figures with the lines `<!-- figures: NAME -->` and `<!-- end -->`. A report
of targets replaces the rows that it has measured and keeps the others, so the parts of `compare` can run separately.
A report of `replication --only` likewise replaces only the answers that it has. The table of the six services, in the
block `services`, is replaced only by a report of `compare` that has measured all of its rows. The block
`compare` does not repeat them.

A target is a measured figure with its bound. Reports list their targets under the released name `findings`.
"""

import json
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from tenfold.bench.harness.host import describe_busy_host
from tenfold.bench.harness.peers.versions import describe_versions
from tenfold.bench.harness.report import Document

TARGET_COLUMNS = ("what was measured", "result", "lowest and highest round", "better if")
BETTER_BY_BOUND = {"at least": "higher", "below": "lower"}
TABLE_HEADER_LINES = 2
"""The headings of a Markdown table, and the rule below them."""
MANUAL_TOPICS = ("replicas", "rtt", "followers", "recovery", "bandwidth", "counts", "modes")
"""The sections of the replication report that the manual quotes."""


def update_page(page: str, report: Document) -> str:
    """Return `page` with the figures of `report`. Raises LookupError if the page has no place for them."""
    name = report["benchmark"]
    if (services := report.get("services")) and services["is_complete"]:
        table = _render_table(services["columns"], list(map(_render_row, services["rows"])))
        page = _replace_block(_find_block(page, "services"), f"{table}\n\n{_describe_services_run(report)}")
    block = _find_block(page, name)
    if name == "replication":
        figures = _merge_replication(old_text=block[1], report=report)
    else:
        figures = _merge_targets(
            old_table=block[1], targets=report["findings"], omitted=report.get("services", {}).get("names", ())
        )
    return _replace_block(block, figures)


def _find_block(page: str, name: str) -> re.Match[str]:
    block = re.search(rf"^<!-- figures: {re.escape(name)} -->\n(.*?)^<!-- end -->$", page, re.MULTILINE | re.DOTALL)
    if block is None:
        raise LookupError(f"the page has no block for the benchmark {name!r}")
    return block


def _replace_block(block: re.Match[str], figures: str) -> str:
    """Return the page in which `block` was found, with `figures` as its content."""
    return f"{block.string[: block.start(1)]}{figures}\n{block.string[block.end(1) :]}"


def _describe_services_run(report: Document) -> str:
    machine = report["machine"]
    host = f"These figures are from one run on {machine['cpus']} cores, with Python {machine['python']}."
    versions = describe_versions(report.get("peers", {}))
    return " ".join(filter(None, [host, versions, describe_busy_host(report["other_programs_cpu"])]))


def _render_row(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _first_cell(row: str) -> str:
    return row.removeprefix("|").partition("|")[0].strip()


def _render_table(columns: Sequence[str], rows: Sequence[str]) -> str:
    """Return a Markdown table. `rows` are lines that `_render_row` has already rendered."""
    return "\n".join([_render_row(columns), "|" + "---|" * len(columns), *rows])


def _merge_replication(old_text: str, report: Document) -> str:
    """Return `old_text` with the report's answers. Only a whole run replaces the introduction and drops old answers."""
    answers = [_render_answer(section) for section in report["sections"] if section["topic"] in MANUAL_TOPICS]
    if not report.get("only"):
        return "\n\n".join([_render_introduction(report), *answers])
    introduction, *old_answers = re.split(r"\n\n(?=\*\*)", old_text.rstrip("\n"))
    answers_by_question = {answer.splitlines()[0]: answer for answer in [*old_answers, *answers]}
    return "\n\n".join([introduction, *answers_by_question.values()])


def _render_introduction(report: Document) -> str:
    """Return the machine's description, and how many latencies of the replication report were as expected."""
    machine = report["machine"]
    tolerance = report.get("tolerance", "the tolerance")
    within_count = sum(check["within"] for check in report["checks"])
    return (
        f"These figures are from {machine['cpus']} cores, Python {machine['python']}, and a disk that syncs in "
        f"{report['disk_fsync_ms']:.2f} ms. The lowest and the highest round are in parentheses.\n"
        "With an injected delay, a commit should take the theoretical minimum plus its latency without the delay. "
        f"Of {len(report['checks'])} measurements, {within_count} were within {tolerance} of that."
    )


def _render_answer(section: Document) -> str:
    """Return a section's question in bold, with its first table."""
    table = section["tables"][0]
    headings = [table["title"], *table["columns"][1:]]  # The title replaces the first column's heading.
    return f"**{section['question']}**\n\n{_render_table(headings, list(map(_render_row, table['rows'])))}"


def _merge_targets(old_table: str, targets: Sequence[Document], omitted: Sequence[str]) -> str:
    """Return `old_table` with the row of each measured target replaced or appended, except those named in `omitted`."""
    old_rows = old_table.splitlines()[TABLE_HEADER_LINES:]
    rows = {_first_cell(row): row for row in old_rows}
    for target in targets:
        label = target.get("label", target["name"])
        if target["name"] in omitted:
            rows.pop(label, None)
        elif target["figure"] is not None:
            unit = target["unit"]
            spread = " to ".join(map(_format_number, target.get("spread") or ())) or "-"
            result = f"{_format_number(target['figure'])} {unit}".rstrip()
            rows[label] = _render_row([label, result, spread, BETTER_BY_BOUND[target["bound_is"]]])
    return _render_table(TARGET_COLUMNS, list(rows.values()))


def _format_number(value: float) -> str:
    """Format a figure with two decimals below 10, one below 100, and none from there on or for zero."""
    if value >= 100 or value == 0:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def main(arguments: Sequence[str]) -> None:
    """Update the page in place with each report. If a report cannot be used, exit and leave the page unchanged."""
    if len(arguments) < 2:
        sys.exit("usage: python -m tenfold.bench.internal.manual PAGE REPORT.json...")
    page_path, *report_paths = map(Path, arguments)
    page = page_path.read_text(encoding="utf-8")
    for path in report_paths:
        try:
            page = update_page(page, json.loads(path.read_bytes()))
        except (OSError, ValueError, LookupError) as error:
            sys.exit(f"{path}: {error}")
    page_path.write_text(page, encoding="utf-8")


if __name__ == "__main__":
    main(sys.argv[1:])
