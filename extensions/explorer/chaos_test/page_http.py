"""The part of the HTML report that shows the user's servers as their clients saw them.

All servers share each chart, so that two versions of a service can be compared under the same fault.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import pairwise
from math import ceil

from tenfold.chaos.base.report.markup import Block, Content, badge, element, format_duration, omission, section, table
from tenfold.chaos.base.report.page import (
    DASHED,
    DOTTED,
    THIRD_TONE,
    Lane,
    LaneChart,
    LegendEntry,
    LineChart,
    Page,
    Series,
    Span,
)
from tenfold.chaos.base.statistics import percentile
from tenfold.extensions.explorer.chaos_test.expectations import Result
from tenfold.extensions.explorer.chaos_test.http_result import HttpResult, busiest_routes, count_statuses
from tenfold.extensions.explorer.chaos_test.measurement import Measurement
from tenfold.extensions.explorer.chaos_test.page_data import UserTest
from tenfold.extensions.explorer.chaos_test.request_log import HttpRecord

POINTS_MAX = 300
STEP_S_MIN = 0.5
"""At 10 requests a second, a shorter step would show more of the rounding than of the rate."""
RESULT_TONES = {Result.MET: "good", Result.NOT_MET: "bad", Result.NOT_MEASURED: "warning"}
OUTAGE = LegendEntry("requests failed or stalled", "bad")
PRIMARY = LegendEntry("the Postgres primary", "good")
OUTAGES_MAX = 500


def http_section(page: Page, test: UserTest, http: HttpResult) -> Block:
    steps = _Steps(http.records, test.origin_s)
    is_alone = len(http.measurements) == 1
    answered, failed, latency = [], [], []
    for position, measured in enumerate(http.measurements):
        prefix = "" if is_alone else f"{measured.server}: "
        tone = THIRD_TONE * position  # The first two colours of the palette look alike in thin lines.
        successes = [record for record in measured.records if not record.error]
        answered.append(Series(f"{prefix}answered", steps.rates(successes), tone))
        if measured.errors:
            failed.append(
                Series(f"{prefix}failed", steps.rates(measured.errors), "bad", DOTTED if position % 2 else DASHED)
            )
        latency.append(Series(f"{prefix}slowest", steps.latencies(measured.records, 1.0), tone))
        latency.append(Series(f"{prefix}median", steps.latencies(measured.records, 0.5), tone, DOTTED))
    return section(
        "What the clients saw",
        "A request has failed if it got a 5xx or no reply. Downtime and recovery count only failed and stalled "
        "requests, so a short failover may show only in the latency. A shaded band is a fault.",
        _expectations_table(http),
        element("h3", "Requests per second, by the time at which they ended"),
        page.chart(LineChart("HTTP requests per second", answered + failed)),
        element("h3", "Latency, by the time at which a request was due"),
        page.chart(LineChart("HTTP latency", latency, is_latency=True)),
        _outages_chart(page, test, http.measurements),
        element("h3", "Routes"),
        _routes_table(http.measurements),
    )


class _Steps:
    """Divides the time in which there were requests into equal steps, each of which is one point of a chart."""

    def __init__(self, records: Sequence[HttpRecord], origin_s: float) -> None:
        self._origin_s = origin_s
        self._start_s = min(record.start_s for record in records)
        length_s = max(record.end_s for record in records) - self._start_s
        self._step_s = max(STEP_S_MIN, length_s / POINTS_MAX)
        # A sliver of a step at the end would look like a drop of the throughput, so it joins the one before.
        self._count = max(1, ceil(length_s / self._step_s - 0.5))

    def rates(self, records: Sequence[HttpRecord]) -> list[tuple[float, float | None]]:
        groups = self._group(records, lambda record: record.end_s)
        return [(time_s, round(len(group) / self._step_s, 1)) for time_s, group in groups]

    def latencies(self, records: Sequence[HttpRecord], share: float) -> list[tuple[float, float | None]]:
        return [
            (time_s, round(percentile((record.latency_s for record in group), share), 6))
            for time_s, group in self._group(records, lambda record: record.start_s)
            if group
        ]

    def _group(
        self, records: Sequence[HttpRecord], time_of: Callable[[HttpRecord], float]
    ) -> list[tuple[float, list[HttpRecord]]]:
        """Return the middle of each step, in seconds since the origin, with its records."""
        groups = defaultdict(list)
        for record in records:
            groups[min(self._count - 1, int((time_of(record) - self._start_s) / self._step_s))].append(record)
        first_s = self._start_s - self._origin_s + self._step_s / 2
        return [(round(first_s + step * self._step_s, 3), groups[step]) for step in range(self._count)]


def _outages_chart(page: Page, test: UserTest, measurements: Sequence[Measurement]) -> Content:
    """Chart the outages of each server above the terms of the Postgres primaries."""
    origin_s = test.origin_s
    lanes = []
    for measured in measurements:
        spans = []
        for outage in measured.outages[:OUTAGES_MAX]:
            length = format_duration(outage.end_s - outage.start_s)
            spans.append(Span(outage.start_s - origin_s, outage.end_s - origin_s, length, OUTAGE.tone))
        lanes.append(Lane(measured.server, spans))
    if not test.primaries and not any(lane.spans for lane in lanes):
        return None
    legend = [OUTAGE]
    if test.primaries:
        boundaries_s = [*(term.since_s - origin_s for term in test.primaries), page.duration_s]
        terms = zip(test.primaries, pairwise(boundaries_s), strict=True)
        lanes.append(Lane("primary", [Span(*period, term.node, PRIMARY.tone) for term, period in terms]))
        legend.append(PRIMARY)
    title = "Outages and the Postgres primary" if test.primaries else "Outages"
    return [element("h3", title), page.chart(LaneChart(title, lanes, legend))]


def _expectations_table(http: HttpResult) -> Block | None:
    rows: list[list[Content]] = []
    for comparison in http.comparisons:
        result = badge(comparison.result, RESULT_TONES[comparison.result])
        rows.append([comparison.server, comparison.name, comparison.limit, comparison.observed, result])
    return table(["server", "expectation", "limit", "measured", "result"], rows) if rows else None


def _routes_table(measurements: Sequence[Measurement]) -> Content:
    rows: list[list[Content]] = []
    for measured in measurements:
        for route, records in busiest_routes(measured):
            statuses = (f"{count:,} × {status or 'no reply'}" for status, count in count_statuses(records).items())
            latencies_s = [record.latency_s for record in records]
            rows.append(
                [
                    measured.server,
                    element("code", route),
                    f"{len(records):,}",
                    f"{sum(bool(record.error) for record in records):,}",
                    *(format_duration(percentile(latencies_s, share)) for share in (0.5, 0.99)),
                    ", ".join(statuses),
                ]
            )
    columns = ["server", "route", "requests", "failed", "p50", "p99", "statuses"]
    route_count = sum(len(measured.by_route) for measured in measurements)
    return [table(columns, rows, numbers=columns[2:6]), omission(len(rows), route_count, "routes")]
