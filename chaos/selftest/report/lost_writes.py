"""The section of a run's page that draws the lost writes at the times of their acknowledgements, beside the faults."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from tenfold.chaos.base.report.markup import (
    Content,
    Html,
    details,
    element,
    format_duration,
    format_time,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import Lane, LaneChart, LegendEntry, Page, Span
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.history import Operation

ROWS_MAX = 500
TEXT_CHARACTERS_MAX = 80
BAR_GAP_NS = 1_000_000_000
"""Lost writes that follow each other more closely share a bar."""
LOST = LegendEntry("acknowledged, and then lost", "bad", emphasis=True)


def lost_writes_section(page: Page, lost_writes: Sequence[Operation], faults: Sequence[FaultPeriod]) -> Html | None:
    """Return a chart with a lane for each shard that lost writes, and their list, or None if none was lost."""
    if not lost_writes:
        return None
    writes = sorted(lost_writes, key=lambda write: write.done_ns)
    by_shard = defaultdict(list)
    for write in writes:
        by_shard[write.shard or 0].append(write)
    lanes = [Lane(f"shard {shard}" if shard else "writes", _bars(by_shard[shard])) for shard in sorted(by_shard)]
    rows = [_row(write, faults) for write in writes[:ROWS_MAX]]
    return section(
        "Lost writes",
        "Each bar covers the time in which these writes were acknowledged. A shaded band is a fault.",
        page.chart(LaneChart("When the lost writes were acknowledged", lanes, [LOST])),
        details(
            "Every lost write",
            table(["acknowledged", "key", "value", "next fault"], rows),
            omission(len(rows), len(writes), "writes"),
        ),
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
