"""The section of a run's page that draws the lost writes at the times of their acknowledgements, beside the faults."""

from collections import defaultdict
from collections.abc import Sequence

from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    details,
    element,
    format_count,
    format_duration,
    format_time,
    omission,
    page_only,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import Lane, LaneChart, LegendEntry, Page, Span
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.history import Operation

TITLE = "Lost writes"
ROWS_MAX = 500
TEXT_CHARACTERS_MAX = 80
BAR_GAP_NS = 1_000_000_000
"""Lost writes that follow each other more closely share a bar."""
LOST = LegendEntry("acknowledged, and then lost", "bad", emphasis=True)


def lost_writes_section(page: Page, check: CheckResult, faults: Sequence[FaultPeriod]) -> Block | None:
    """Return a chart with a lane for each shard that lost writes, and their list, or None if none was lost.

    Some checks, such as probes, only count what was lost. The section says how many writes it therefore lacks.
    """
    writes = sorted(check.lost_writes, key=lambda write: write.done_ns)
    undrawn = _explain_undrawn(check.result.acknowledged_lost - len(writes))
    if not writes:
        return section(TITLE, undrawn) if undrawn else None
    by_shard = defaultdict(list)
    for write in writes:
        by_shard[write.shard or 0].append(write)
    lanes = [Lane(f"shard {shard}" if shard else "writes", _bars(by_shard[shard])) for shard in sorted(by_shard)]
    rows = [_row(write, faults) for write in writes[:ROWS_MAX]]
    return section(
        TITLE,
        page_only("Each bar covers the time in which these writes were acknowledged. A shaded band is a fault."),
        page.chart(LaneChart("When the lost writes were acknowledged", lanes, [LOST])),
        element("p.muted", undrawn) if undrawn else None,
        details(
            "The lost writes in the chart" if undrawn else "Every lost write",
            table(["acknowledged", "key", "value", "next fault"], rows),
            omission(len(rows), len(writes), "writes"),
        ),
    )


def _explain_undrawn(count: int) -> str:
    if count <= 0:
        return ""
    return (
        f"{format_count(count, 'lost write')} cannot be drawn, because some checks do not report when a write was "
        "acknowledged. The list of violations below describes what those checks found."
    )


def _bars(writes: Sequence[Operation]) -> list[Span]:
    bursts: list[list[int]] = []
    for write in writes:
        if not bursts or write.done_ns - bursts[-1][-1] > BAR_GAP_NS:
            bursts.append([])
        bursts[-1].append(write.done_ns)
    return [Span(burst[0] / 1e9, burst[-1] / 1e9, f"{len(burst):,} lost", LOST.tone, emphasis=True) for burst in bursts]


def _row(write: Operation, faults: Sequence[FaultPeriod]) -> list[Content]:
    fault = next((fault for fault in faults if fault.end_ns > write.done_ns), None)
    next_fault = ""
    if fault is not None:
        lead_s = (fault.start_ns - write.done_ns) / 1e9
        next_fault = f"{fault.label}, {format_duration(lead_s)} later" if lead_s > 0 else f"during {fault.label}"
    key, value = (element("code", shorten(text, TEXT_CHARACTERS_MAX)) for text in (write.key, write.value or ""))
    return [format_time(write.done_ns / 1e9), key, value, next_fault]
