"""Draws the snapshots, restarts and other situations of recovery, which often explain a violation."""

from collections.abc import Sequence

from tenfold.chaos.base.report.markup import Block, details, format_count, format_time, omission, section, table
from tenfold.chaos.base.report.page import Lane, LaneChart, LegendEntry, Mark, Page, Span
from tenfold.chaos.selftest.checkers.cluster import COMPARED
from tenfold.chaos.selftest.checkers.situations import LABELS, occurred_ns, situation_events
from tenfold.chaos.selftest.history import Event, History, Operation

EVENTS_MAX = 500
NEARBY_EVENTS_MAX = 8
LEAD_NS = 3_000_000_000
"""A recovery this long before the first operation of a violation is still shown beside it."""
BAR_SHARE = 0.006
"""The width of an event's bar, as a share of the run."""


def recoveries_section(page: Page, history: History) -> Block | None:
    """Return a chart with a row for each kind of situation, or None if none arose."""
    events = situation_events(history)
    if not events:
        return None
    shown = events[:EVENTS_MAX]
    nodes = sorted({event.node or "clients" for event in shown}, key=lambda node: (len(node), node))

    def bar(event: Event) -> Span:
        start_s = occurred_ns(event) / 1e9
        return Span(
            start_s, start_s + BAR_SHARE * page.duration_s, "", nodes.index(event.node or "clients"), event.note
        )

    lanes = [Lane(label, [bar(event) for event in shown if event.f == name]) for name, label in LABELS.items()]
    differences = [event for event in history.cluster_events if (event.f, event.type) == (COMPARED, "fail")]
    chart = LaneChart(
        "Snapshots and restarts over time",
        [lane for lane in lanes if lane.spans],
        [LegendEntry(node, tone) for tone, node in enumerate(nodes)],
        marks=[Mark(event.time / 1e9, event.note or "") for event in differences[:EVENTS_MAX]],
        mark_legend="replicas differ" if differences else "",
    )
    return section(
        "Snapshots and restarts",
        "These are the moments at which a node's recovery code was put to the test.",
        page.chart(chart),
        details(format_count(len(events), "event"), events_table(shown), omission(len(shown), len(events), "events")),
    )


def recoveries_near(events: Sequence[Event], operations: Sequence[Operation]) -> list[Event]:
    """Return the last few `events` that concern the shards of the operations, up to the end of the last operation."""
    start_ns = min(operation.invoked_ns for operation in operations) - LEAD_NS
    end_ns = max(operation.completed_ns or operation.invoked_ns for operation in operations)
    shards = {operation.shard for operation in operations}
    of_shards = (event for event in events if event.shard is None or event.shard in shards or None in shards)
    return [event for event in of_shards if start_ns <= occurred_ns(event) <= end_ns][-NEARBY_EVENTS_MAX:]


def events_table(events: Sequence[Event]) -> Block:
    return table(["time", "on the nodes"], [(format_time(occurred_ns(event) / 1e9), event.note) for event in events])
