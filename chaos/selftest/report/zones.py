"""The figures by zone, for the terminal and both reports. `checkers/zones.py` measures them."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from statistics import median

from tenfold.chaos.base.report.markup import Block, element, format_count, format_duration, section, table
from tenfold.chaos.base.report.page import LineChart, Page, Series
from tenfold.chaos.selftest.checkers.result import markdown_table, markdown_text
from tenfold.chaos.selftest.checkers.zones import (
    DuringLoss,
    LossKind,
    WriteLatency,
    ZoneFigures,
    find_losses,
    writes_by_zone,
)
from tenfold.chaos.selftest.history import Event, History
from tenfold.chaos.selftest.report.guarantee_table import align_columns
from tenfold.cluster.grouping import group_by_key

Zones = Mapping[str, ZoneFigures]
Table = tuple[Sequence[str], list[list[str]]]

TITLE = "Zones"
WRITES_TITLE = "A write from each zone"
WRITES_NOTE = (
    "The median of one put at a time. The theoretical minimum, in parentheses, is the round trip to the leader and "
    "from there to its nearest majority. It counts no CPU time and no fsync."
)
LOSSES_TITLE = "The loss of each zone"
LOSSES_NOTE = (
    "A wait is the longest time in which a client's shard acknowledged none of its writes. The lock's holder was lost "
    "with the zone, and a client in another zone waited for it."
)
LOSS_COLUMNS = ("loss", "other zones waited", "their writes", "its own writes", "its locks passed on", "late write")
LOSS_NAMES = {
    LossKind.DEAD: "dead",
    LossKind.CUT_OFF: "cut off",
    LossKind.PARTITIONED: "cut off without its clients",
}
POINTS_MAX = 300
STEP_NS = 500_000_000
TERMINAL_ROWS_MAX = 8


def zone_lines(zones: Zones) -> list[str]:
    """Return the tables for the terminal: the writes without a fault, and the losses."""
    lines: list[str] = []
    for columns, rows in (_write_table(zones, with_losses=False), _loss_table(zones)):
        shown = [position for position in range(len(columns)) if any(row[position] for row in rows)]
        if rows:
            cells = [[row[position] for position in shown] for row in (columns, *rows[:TERMINAL_ROWS_MAX])]
            lines += [*([""] if lines else []), *align_columns(cells)]
    return lines


def zones_markdown(zones: Zones, title: str = TITLE) -> Iterator[str]:
    if zones:
        yield from ["", f"## {markdown_text(title)}", "", markdown_text(_describe_layout(zones))]
    for note, (columns, rows) in ((WRITES_NOTE, _write_table(zones)), (LOSSES_NOTE, _loss_table(zones))):
        if rows:
            yield from ["", note, "", *markdown_table(list(map(markdown_text, columns)), rows)]


def zone_tables(zones: Zones) -> list[Block]:
    """Return the writes from each zone and the loss of each zone, with their headings and notes."""

    def subsection(title: str, note: str, columns: Sequence[str], rows: list[list[str]]) -> list[Block]:
        return [element("h3", title), table(columns, rows), element("p.muted", note)] if rows else []

    return [
        *subsection(WRITES_TITLE, WRITES_NOTE, *_write_table(zones)),
        *subsection(LOSSES_TITLE, LOSSES_NOTE, *_loss_table(zones)),
    ]


def zones_section(page: Page, history: History, zones: Zones) -> Block | None:
    if not zones:
        return None
    writes = writes_by_zone(history, find_losses(history))
    series = [_latency_series(zone, writes[zone], tone, history.end_ns) for tone, zone in enumerate(writes)]
    return section(
        TITLE,
        _describe_layout(zones),
        zone_tables(zones),
        element("h3", "The time of a write, by the zone of its client"),
        page.chart(LineChart("The time of a write", series, is_latency=True)),
        element("p.muted", "A write counts for as long as it waits, even if it then fails. A dead zone has no line."),
    )


def _describe_layout(zones: Zones) -> str:
    places = "; ".join(f"{name} has {', '.join(zone.nodes) or 'only clients'}" for name, zone in zones.items())
    round_trips_ms = {(name, other): zones[name].round_trips_ms[other] for name, other in combinations(zones, 2)}
    if not any(round_trips_ms.values()):
        return f"Zone {places}. They are at no distance from each other; --zone-rtt sets their round trips."
    distances = ", ".join(f"{name} to {other} {ms:g} ms" for (name, other), ms in round_trips_ms.items())
    return f"Zone {places}. Round trips: {distances}."


def _name_loss(loss: tuple[str, LossKind]) -> str:
    zone, kind = loss
    return f"{zone} {LOSS_NAMES[kind]}"


def _by_loss(zones: Zones) -> dict[tuple[str, LossKind], dict[str, DuringLoss]]:
    """Return what each loss meant for the clients of each zone."""
    pairs = (((one.lost_zone, one.loss), (name, one)) for name, zone in zones.items() for one in zone.losses)
    groups = group_by_key(pairs)
    return {loss: dict(groups[loss]) for loss in sorted(groups, key=lambda loss: (loss[0], [*LossKind].index(loss[1])))}


def _write_table(zones: Zones, *, with_losses: bool = True) -> Table:
    """Return a row for each situation and each zone that had leaders in it."""
    rows = list(_write_rows("no fault", {name: zone.latencies for name, zone in zones.items()}, zones, {}))
    for loss, by_zone in _by_loss(zones).items() if with_losses else ():
        lost_zone, kind = loss
        own = by_zone.get(lost_zone)
        has_only_failed = own is not None and not own.acknowledged and own.failed + own.unknown > 0
        remarks = {lost_zone: "dead" if kind is LossKind.DEAD else "fails" if has_only_failed else "-"}
        rows += _write_rows(_name_loss(loss), {name: one.latencies for name, one in by_zone.items()}, zones, remarks)
    return ("zones", "leader in", *(f"write from {name} (minimum)" for name in zones)), rows


def _write_rows(
    situation: str, latencies: Mapping[str, Sequence[WriteLatency]], zones: Zones, remarks: Mapping[str, str]
) -> Iterator[list[str]]:
    cells = {(one.leaders, name): _format_latency(one) for name, group in latencies.items() for one in group}
    for leaders in sorted({leaders for leaders, _ in cells}):
        yield [situation, leaders, *(cells.get((leaders, name), remarks.get(name, "-")) for name in zones)]


def _format_latency(latency: WriteLatency) -> str:
    decimals = 1 if latency.write_ms < 10 else 0
    return f"{latency.write_ms:.{decimals}f} ms ({latency.minimum_ms:g})"


def _loss_table(zones: Zones) -> Table:
    rows = []
    for loss, by_zone in _by_loss(zones).items():
        lost_zone, kind = loss
        others = [one for name, one in by_zone.items() if name != lost_zone]
        waited = format_duration(max((one.longest_wait_ms for one in others), default=0) / 1000)
        own = _describe_writes([by_zone[lost_zone]]) if lost_zone in by_zone else ""
        rows.append([_name_loss(loss), waited, _describe_writes(others), own, *_describe_locks(zones, lost_zone, kind)])
    return LOSS_COLUMNS, rows


def _describe_writes(groups: Sequence[DuringLoss]) -> str:
    acknowledged = sum(group.acknowledged for group in groups)
    total = acknowledged + sum(group.failed + group.unknown for group in groups)
    return f"{acknowledged} of {total} ok" if total else "none ended"


def _describe_locks(zones: Zones, zone: str, kind: LossKind) -> tuple[str, str]:
    holder = next((one for one in zones[zone].lock_holders if one.loss is kind), None) if zone in zones else None
    if holder is None:
        return "", ""
    if holder.longest_wait_ms is None:
        return f"none of {format_count(holder.locks, 'lock')}", ""
    share = "" if holder.passed_on == holder.locks else f"{holder.passed_on} of {holder.locks} "
    refused = holder.late_writes_refused
    late_write = "refused" if refused == holder.passed_on else f"{refused} of {holder.passed_on} seen refused"
    return f"{share}within {format_duration(holder.longest_wait_ms / 1000)}", late_write if refused else ""


def _latency_series(zone: str, writes: Sequence[Event], tone: int, end_ns: int) -> Series:
    """Return the median duration of the writes that were under way in each period."""
    step_ns = max(STEP_NS, end_ns // POINTS_MAX)
    durations_s = group_by_key(
        (step, (write.time - sent_ns) / 1e9)
        for write in writes
        if (sent_ns := write.occurred_ns) is not None
        for step in range(sent_ns // step_ns, write.time // step_ns + 1)
    )
    points = [
        (round((step + 0.5) * step_ns / 1e9, 3), round(median(durations_s[step]), 6) if step in durations_s else None)
        for step in range(end_ns // step_ns + 1)
    ]
    return Series(f"zone {zone}", points, tone)
