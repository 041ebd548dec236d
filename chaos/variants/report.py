"""The comparison of variants for people: one table, as text, as Markdown, and on a page with the variants' charts."""

import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Literal
from urllib.parse import quote

from tenfold.chaos.base.comparison import Change, Rating
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    badge,
    element,
    format_count,
    off_screen,
    one_line,
    page_only,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import BANDS_MAX, HTML_REPORT, Heading, LineChart, Page, Series
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.report.zones import zones_section
from tenfold.chaos.variants.figures import OUTAGE, Figure
from tenfold.chaos.variants.results import Cell, Results, Variant
from tenfold.chaos.variants.runs import Charts

PAGE = "comparison.html"
MARKDOWN = "comparison.md"
FINDING_CHARACTERS_MAX = 200
NOT_MEASURED = "not measured"
METHOD = (
    "Each figure is the median of the runs, with the lowest and the highest in parentheses. A variant is better or "
    "worse than the first only if the gap between their ranges is wider than the ranges themselves, than 10%, and than "
    "the figure's resolution. From six runs on, the confidence interval of the median counts as the range. The cost of "
    "a write is that of single puts in a calm cluster. Any other latency counts a request for as long as it waited."
)
TONES: dict[Verdict, Literal["good", "warning", "bad"]] = {
    Verdict.OK: "good",
    Verdict.UNKNOWN: "warning",
    Verdict.VIOLATION: "bad",
}


def summarize(results: Results) -> str:
    """Return a sentence for each variant, which names the figures in which it differs from the baseline."""
    if len(results.variants) == 1:
        return f"The same settings ran {format_count(len(results.baseline.runs), 'time')}."
    return " ".join(_summarize_variant(results, variant) for variant in results.variants[1:])


def _summarize_variant(results: Results, variant: Variant) -> str:
    baseline = results.baseline
    if min(len(variant.runs), len(baseline.runs)) == 1:
        return f"A single run has no range, so {variant.label} may differ from {baseline.label} by chance."
    rated = {rating: [figure.label for figure in results.rated(variant, rating)] for rating in Rating}
    clauses = [f"{rating} in {', '.join(labels)}" for rating, labels in rated.items() if labels]
    if not clauses:
        return f"No figure differs between {baseline.label} and {variant.label} by more than the noise."
    return f"Compared with {baseline.label}, {variant.label} is {'; and '.join(clauses)}."


def _list_notes(results: Results) -> list[str]:
    """Return the notes, the cause of each variant's longest outage, and the reason for a verdict that is not ok."""
    notes = list(results.notes)
    for variant in results.variants:
        if outages := [(run.longest_outage, run.faults) for run in variant.runs if run.longest_outage]:
            longest, faults = max(outages, key=lambda pair: pair[0].duration_s)
            context = f" Faults of that run: {faults}." if faults else ""
            notes.append(one_line(f"The longest outage of {variant.label}: {longest.description}.{context}"))
        if variant.verdict is not Verdict.OK:
            run = next(run for run in variant.runs if run.verdict is variant.verdict)
            finding = shorten(one_line(run.finding), FINDING_CHARACTERS_MAX)
            notes.append(f"The verdict of {variant.label} is {variant.verdict}: {finding}; see {run.directory}.")
    return notes


def _describe_settings(results: Results) -> str:
    return " · ".join(f"{name} {text}" for name, text in results.common_settings.items())


def _format_estimate(figure: Figure, cell: Cell) -> tuple[str, str]:
    """Return the median, and the range in parentheses unless all runs agree."""
    low, high = map(figure.format, cell.estimate.spread or (0, 0))
    return figure.format(cell.estimate.value), "" if low == high else f"({low} to {high})"


def _remark(cell: Cell) -> str:
    comparison = cell.comparison
    if comparison and (comparison.is_apart or comparison.is_notable or comparison.change is Change.UNEQUAL_FAULTS):
        return comparison.text
    return ""


def _columns(results: Results) -> list[str]:
    return ["figure", *(variant.label for variant in results.variants)]


def _describing_rows(results: Results) -> list[list[str]]:
    """Return the rows above the figures. A varied option needs none, since it is in the headings."""
    settings = results.differing_settings
    if results.varied and len(settings) == 1:
        settings = {}
    return [
        *([name, *texts] for name, texts in settings.items()),
        ["runs", *(str(len(variant.runs)) for variant in results.variants)],
        ["verdict", *(variant.verdict for variant in results.variants)],
    ]


def render_text(results: Results, page: Path) -> str:
    text = _build_report(page.parent, results).to_text()
    return f"{text}\n\nverdict: {results.verdict}\ncomparison with charts: {page}"


def write_markdown(path: Path, results: Results) -> None:
    _build_report(path.parent, results).write_markdown(path)


def write_page(path: Path, results: Results) -> None:
    _build_report(path.parent, results).write_page(path)


def _title(results: Results) -> str:
    title = " against ".join(variant.label for variant in results.variants)
    return title[:1].upper() + title[1:]


def _build_report(directory: Path, results: Results) -> Document:
    page = Page(max(variant.runs[0].charts.end_s for variant in results.variants), bands=())
    heading = Heading(
        subject=_describe_settings(results),
        verdict=_title(results),
        tone=TONES[results.verdict],
        sentence=summarize(results),
        notes=_list_notes(results),
        warning=results.warning,
        figures=[
            (f"Longest outage of {variant.label}{', median' if estimate.spread else ''}", OUTAGE.format(estimate.value))
            for variant in results.variants
            if (estimate := variant.estimate(OUTAGE))
        ],
    )
    introduction = page_only("The first run of each variant, on the same axes. A shaded band is a fault.")
    sections = [
        _figures_section(results),
        off_screen(
            zones_section(variant.runs[0].zones, f"Zones in the first run of {variant.label}")
            for variant in results.variants
        ),
        section("Shards that answer nothing", introduction, _stack(page, results, lambda charts: charts.silent_shards)),
        section("Requests per second", introduction, _stack(page, results, lambda charts: charts.throughput)),
        section(
            "Latency in the slowest shard",
            introduction,
            _stack(page, results, lambda charts: charts.latency, is_latency=True),
        ),
        off_screen(_runs_section(directory, results.variants)),
    ]
    return Document(heading, sections, page)


def _figures_section(results: Results) -> Block:
    def render_cell(figure: Figure, cell: Cell | None) -> Content:
        if cell is None:
            return element("span.muted", NOT_MEASURED)
        value, spread = _format_estimate(figure, cell)
        rating = cell.comparison.rating if cell.comparison else None
        tone = {Rating.BETTER: "good", Rating.WORSE: "bad", None: "muted"}[rating]
        remark = badge(_remark(cell), tone) if _remark(cell) else None
        return [
            element("strong", value),
            element("span.muted", f" {spread}" if spread else ""),
            remark and [" ", remark],
        ]

    rows: list[Sequence[Content]] = [*_describing_rows(results)]
    for figure in results.figures:
        rows.append(
            [figure.label, *(render_cell(figure, results.cell(variant, figure)) for variant in results.variants)]
        )
    return section("Figures", METHOD, table(_columns(results), rows))


def _stack(
    page: Page, results: Results, choose: Callable[[Charts], list[Series]], *, is_latency: bool = False
) -> Iterator[Block]:
    """Yield a chart for each variant. All get the scale that fits every one of them."""
    charts = {variant.label: variant.runs[0].charts for variant in results.variants}
    values = [value for own in charts.values() for series in choose(own) for _, value in series.points if value]
    extent = [min(values), max(values)] if values else []
    for label, own in charts.items():
        chart = LineChart(label, choose(own), is_latency, bands=own.faults[:BANDS_MAX], extent=extent)
        yield element("article", element("h3", label), page.chart(chart))


def _runs_section(directory: Path, variants: Sequence[Variant]) -> Block:
    rows: list[list[Content]] = []
    for variant in variants:
        for number, run in enumerate(variant.runs, 1):
            link = element(
                "a", f"run {number}", href="./" + quote(os.path.relpath(run.directory / HTML_REPORT, directory))
            )
            label = element("strong", variant.label)
            rows.append([label, link, badge(run.verdict, TONES[run.verdict]), element("code", run.command)])
    return section(
        "Runs", "Each run has a report of its own.", table(("variant", "report", "verdict", "command"), rows)
    )
