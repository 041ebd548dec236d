"""The sections of a run's page on availability: what the clients experienced, and the outages with their causes."""

from collections import Counter
from collections.abc import Sequence

from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    details,
    element,
    format_duration,
    format_time,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import LineChart, Page
from tenfold.chaos.base.statistics import percentile
from tenfold.chaos.selftest.checkers.outages import LONG_OUTAGE_MS, FaultOutage, completed_requests, find_outages
from tenfold.chaos.selftest.checkers.result import counts_as_failed
from tenfold.chaos.selftest.history import History
from tenfold.chaos.selftest.report.operation_series import client_series, has_failed, provokes_errors
from tenfold.cluster.grouping import group_by_key

CHART_HEIGHT = 130
"""The first two charts then fit below the verdict on a laptop's screen."""
ERRORS_MAX = 4
ERROR_CHARACTERS_MAX = 60
ROWS_MAX = 500
NOTE_CHARACTERS_MAX = 400


def clients_section(page: Page, history: History) -> Block:
    series = client_series(history)
    charts = [
        LineChart("Requests per second", series.throughput, height=CHART_HEIGHT),
        LineChart("Latency in the slowest shard", series.latency, is_latency=True, height=CHART_HEIGHT),
        LineChart("Requests that are waiting", series.waiting, height=CHART_HEIGHT),
    ]
    return section(
        "What the clients experienced",
        "",
        (element("div", element("h3", chart.label), page.chart(chart)) for chart in charts),
        element(
            "p.muted",
            "A shaded band is a fault, and a gap is a time without requests. A request counts in the latency from its "
            "start, and for as long as it waits. Waiting for a lock or a message is no latency.",
            " Calls that a workload abandons on purpose are not drawn." if provokes_errors(history) else None,
        ),
        _explain_failures(history),
    )


def _explain_failures(history: History) -> Block | None:
    """Return the most common errors of the requests that the chart draws as failed, or None if there are none."""
    failed = filter(has_failed if provokes_errors(history) else counts_as_failed, completed_requests(history))
    errors = Counter(request.error or "no error code" for request in failed)
    if not errors:
        return None
    counts = (f"{shorten(error, ERROR_CHARACTERS_MAX)} ({count:,})" for error, count in errors.most_common(ERRORS_MAX))
    text = f"A failed request had no effect. The most common errors were {', '.join(counts)}."
    if provokes_errors(history):
        text += " A refusal that a workload provokes, for example by competing for a lock, counts as an answer."
    return element("p.muted", text)


def fault_waits_section(history: History) -> Block | None:
    by_fault = find_outages(history)
    return section("The longest wait around each fault", "", _fault_tables(by_fault)) if by_fault else None


def _fault_tables(outages: Sequence[FaultOutage]) -> list[Block | None]:
    """Return a table by kind of fault, and a collapsed table of the individual faults."""
    scale_s = max(1.0, *(outage.longest_s for outage in outages))  # the outage that fills a whole bar
    kind_rows: list[list[Content]] = []
    for kind, group in group_by_key((outage.fault.noun, outage) for outage in outages).items():
        lengths_s = [outage.longest_s for outage in group]
        meter = element("span.meter", element("span", style=f"width: {max(lengths_s) / scale_s:.0%}"))
        median, longest = format_duration(percentile(lengths_s, 0.5)), format_duration(max(lengths_s))
        meaning = element("span.muted", group[0].fault.meaning)
        kind_rows.append([element("strong", kind), meaning, len(group), median, longest, meter])
    longest_first = sorted(outages, key=lambda outage: -outage.longest_s)[:ROWS_MAX]
    shown = sorted(longest_first, key=lambda outage: outage.fault.start_ns)
    columns = ["time", "fault", "note", "lasted", "outage", f"unavailable for {LONG_OUTAGE_MS} ms or more"]
    number_columns = ("times", "median", "longest", "lasted", "outage")
    return [
        table(["fault", "meaning", "times", "median", "longest", ""], kind_rows, number_columns),
        details(
            "Every fault",
            table(columns, map(_fault_row, shown), number_columns),
            omission(len(shown), len(outages), "faults, those with the longest outages,"),
        ),
    ]


def _fault_row(outage: FaultOutage) -> list[Content]:
    """Return the cells for one fault, ending with the shards or workloads that had a long outage."""
    fault = outage.fault
    return [
        format_time(fault.start_ns / 1e9),
        fault.label,
        shorten(fault.note, NOTE_CHARACTERS_MAX),
        format_duration((fault.end_ns - fault.start_ns) / 1e9),
        format_duration(outage.longest_s),
        ", ".join(outage.long_parts) or "none",
    ]
