"""The report of `tenfold bench load`."""

import math
from collections.abc import Sequence

from tenfold.bench.harness.charts import SECONDS_PER_MS, trace_figures
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.studies.load.capacity import Comparison, format_rate
from tenfold.bench.studies.load.curve import Step
from tenfold.bench.studies.load.results import (
    CAPACITY_COLUMNS,
    STEP_COLUMNS,
    STEP_LEGEND,
    Results,
    format_peak,
    format_step,
    format_zone_latency,
    group_by_zone,
    has_collapsed,
)
from tenfold.bench.studies.load.zones import REQUESTS, Placement, ZoneLatency
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import Block, Content, badge, details, element, page_only, section, table
from tenfold.chaos.base.report.page import DASHED, DOTTED, CurveChart, Heading, Page, Series

TICKS_MAX = 6
METHOD = (
    "Requests arrive at random times, whether or not earlier ones have been answered. Latency counts from when a "
    "request was due, and covers the requests that succeeded. Each line ends at saturation. The rounds of a rate are "
    "the thirds of its window."
)


def build_document(results: Results) -> Document:
    page = Page()
    latency = section(
        "Latency against throughput",
        METHOD,
        _render_latency(page, results, "Median latency", "p50_ms"),
        _render_latency(page, results, "p99 latency", "p99_ms"),
    )
    sections = [
        *(_render_capacity(page, results, comparison) for comparison in results.comparisons),
        _render_limits(results),
        _render_zones(results),
        page_only(latency, _render_overload(page, results)) if results.has_curves else None,
        _render_steps(results),
    ]
    return Document(_build_heading(results), sections, page)


def _build_heading(results: Results) -> Heading:
    copes_with_overload = all(curve.peak_per_s and not has_collapsed(curve) for curve in results.curves)
    are_zones_within = all(latency.is_within for placement in results.placements for latency in placement.latencies)
    notes: list[Content] = [answer for answer in results.list_answers() if answer != results.warn_about_host()]
    if advice := results.advise():
        warning, _, command = advice.partition("\n")
        notes.append((warning, element("pre", command) if command else None))
    return Heading(
        subject=results.conditions,
        verdict="Your load",
        tone="good"
        if copes_with_overload and are_zones_within and not (advice or results.warn_about_host() or results.is_quick)
        else "warning",
        sentence="How much the cluster carries, and what limits it.",
        notes=notes,
        warning=results.warn_about_host(),  # It was measured during the rounds, so it outranks the harness's.
        figures=[(member.curve.setup.describe(), f"{format_peak(member)}/s") for member in results.capacities],
    )


def _render_capacity(page: Page, results: Results, comparison: Comparison) -> Block:
    by_size = {float(comparison.size(member)): member for member in comparison.members}
    peaks = {size: None if member.is_lower_bound else member.curve.peak for size, member in by_size.items()}
    bounds = {size: member.curve.peak if member.is_lower_bound else None for size, member in by_size.items()}
    series = [
        trace_figures("requests served a second", peaks, 0),
        trace_figures("lower bound", bounds, "warning", DOTTED),
        Series("ideal", [(size, comparison.ideal_per_s(member)) for size, member in by_size.items()], "muted", DASHED),
    ]
    drawn = [line for line in series if any(rate is not None for _, rate in line.points)]
    ticks = [(size, comparison.label(member)) for size, member in by_size.items()]
    return section(
        comparison.title,
        "",
        page.chart(CurveChart(comparison.title, drawn, ticks, is_latency=False)) if len(ticks) > 1 else None,
        table(CAPACITY_COLUMNS, results.format_capacities(comparison), numbers=CAPACITY_COLUMNS),
        element("p.muted", results.describe_columns()),
        [element("p", text) for member in comparison.members if (text := comparison.explain(member))],
    )


def _render_limits(results: Results) -> Block:
    items = (
        element("li", element("strong", f"{member.curve.setup.describe()}."), " ", results.describe(member))
        for member in results.capacities
    )
    return section("Limits", "What ran out at each peak.", element("ul", items))


def _rate_ticks(highest_per_s: float) -> list[tuple[float, str]]:
    """Return round rates from 0 to at least `highest_per_s`."""
    power = 10 ** math.floor(math.log10(highest_per_s / TICKS_MAX))
    interval = next(factor * power for factor in (1, 2, 5, 10) if factor * power * TICKS_MAX >= highest_per_s)
    rates = (number * interval for number in range(math.ceil(highest_per_s / interval) + 1))
    return [(rate, f"{format_rate(rate)}/s") for rate in rates]


def _by_offered_rate(steps: Sequence[Step], metric: str) -> dict[float, Figure]:
    return {step.offered_per_s: step.slices[metric] for step in steps}


def _render_latency(page: Page, results: Results, title: str, metric: str) -> Block:
    series = [
        trace_figures(
            curve.setup.describe(), _by_offered_rate(curve.sustained_steps, metric), tone, scale=SECONDS_PER_MS
        )
        for tone, curve in enumerate(results.curves)
    ]
    title = f"{title}, by the requests a second"
    ticks = _rate_ticks(max(curve.peak_per_s for curve in results.curves) or 1)
    chart = CurveChart(title, series, ticks, is_latency=True, is_logarithmic=True)
    return element("article", element("h3", title), page.chart(chart))


def _render_overload(page: Page, results: Results) -> Block:
    series = [
        trace_figures(curve.setup.describe(), _by_offered_rate(curve.steps, "served_per_s"), tone)
        for tone, curve in enumerate(results.curves)
    ]
    title = "Requests served a second, by the offered rate"
    ticks = _rate_ticks(max(curve.steps[-1].offered_per_s for curve in results.curves))
    return section(
        title,
        "A line that stays level copes with overload. It should keep 80% of its peak at twice that rate.",
        page.chart(CurveChart(title, series, ticks, is_latency=False)),
    )


def _render_zones(results: Results) -> Block | None:
    if not results.placements:
        return None
    return section(
        "What each zone waits",
        "One caller at a time.",
        element("p", results.describe_zones()),
        [_render_placement(results, placement) for placement in results.placements],
    )


def _render_placement(results: Results, placement: Placement) -> Block:
    def render_cell(latency: ZoneLatency) -> Content:
        text = format_zone_latency(latency)
        return text if latency.is_within else badge(text, "warning")

    rows = [[zone, *map(render_cell, latencies)] for zone, latencies in group_by_zone(placement).items()]
    figures = table(("client in", *REQUESTS), rows, numbers=REQUESTS) if rows else None
    return element("article", element("h3" if rows else "p", results.name_placement(placement)), figures)


def _render_steps(results: Results) -> Block:
    tables = [
        details(curve.setup.describe(), table(STEP_COLUMNS, map(format_step, curve.steps), STEP_COLUMNS))
        for curve in results.curves
    ]
    return section("All steps", STEP_LEGEND, tables)
