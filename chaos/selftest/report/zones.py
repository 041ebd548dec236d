"""The figures by zone. `checkers/zones.py` measures them."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from statistics import median

from tenfold.chaos.base.report.markup import (
    Block,
    element,
    format_count,
    format_duration,
    off_screen,
    page_only,
    section,
    table,
)
from tenfold.chaos.base.report.page import LineChart, Page, Series
from tenfold.chaos.selftest.checkers.zones import (
    DuringLoss,
    LossKind,
    WriteLatency,
    ZoneFigures,
    find_losses,
    writes_by_zone,
)
from tenfold.chaos.selftest.history import Event, History
from tenfold.cluster.grouping import group_by_key

Zones = Mapping[str, ZoneFigures]
Cells = tuple[Sequence[str], list[list[str]]]

TITLE = "Zones"
WRITES_TITLE = "A write from each zone"
WRITES_NOTE = (
    "The median of one put at a time. The theoretical minimum, in parentheses, is the round trip to the leader and "
    "from there to its nearest majority. It counts no CPU time and no fsync."
)
LOSSES_TITLE = "The loss of each zone"
LOSSES_NOTE = (
    "A wait is the longest time in which a shard had requests and answered none. The lock's holder was lost "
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
TERMINAL_ROWS_MAX = 6


def zones_section(zones: Zones, title: str = TITLE) -> Block | None:
    """Return what each loss of a zone meant for the other zones, and then the writes from each zone."""

    def subsection(name: str, note: str, cells: Cells) -> Block | None:
        columns, rows = cells
        figures = table(columns, rows, screen_rows=TERMINAL_ROWS_MAX)
        return element("article", element("h3", name), figures, off_screen(element("p.muted", note))) if rows else None

    if not zones:
        return None
    losses = subsection(LOSSES_TITLE, LOSSES_NOTE, _loss_table(zones))
    return section(title, _describe_layout(zones), losses, subsection(WRITES_TITLE, WRITES_NOTE, _write_table(zones)))


def zones_chart(page: Page, history: History) -> Block:
    writes = writes_by_zone(history, find_losses(history))
    series = [_latency_series(zone, writes[zone], tone, history.end_ns) for tone, zone in enumerate(writes)]
    chart = page.chart(LineChart("The time of a write", series, is_latency=True))
    introduction = "A write counts for as long as it waits, even if it then fails. A dead zone has no line."
    return page_only(section("The time of a write, by the zone of its client", introduction, chart))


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


def _write_table(zones: Zones) -> Cells:
    """Return a row for each situation and each zone that had leaders in it."""
    rows = list(_write_rows("no fault", {name: zone.latencies for name, zone in zones.items()}, zones, {}))
    for loss, by_zone in _by_loss(zones).items():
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


def _loss_table(zones: Zones) -> Cells:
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
