"""Describes the faults of nodes in words and in a picture.

A history shows which faults came before a violation, but not which of them caused it. The sentences therefore state
only times. Faults of client processes, such as lock holders, are far more numerous, and are kept apart.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import Block, format_count, format_duration, page_only, section
from tenfold.chaos.base.report.page import Lane, LaneChart, LegendEntry, Page, Span
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.timeline import TimedFault
from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.ring.zones import ZONE_PREFIX

LISTED_FAULTS_MAX = 12
FAULTS_WITH_NOTES_MAX = 2
DESCRIBED_FAULTS_MAX = 3
SLOW_RESTART_S = 0.5
DRAWN_FAULTS_MAX = 1000
BAR_SHARE_MIN = 0.006
"""The bar of an instant fault gets this share of the axis, so that it is visible."""
NO_FAULTS: Mapping[str, int] = MappingProxyType({})
CATCHING_UP = LegendEntry("catching up", "muted", dashed=True)


def of_nodes(faults: Iterable[FaultPeriod]) -> list[FaultPeriod]:
    """Leave out the faults of client processes, and the steps that only wait for a repair."""
    return [fault for fault in faults if fault.step.effects]


def merge_by_entry(faults: Iterable[FaultPeriod]) -> list[FaultPeriod]:
    """Return one period for each time that a timeline's entry was due, however many nodes it hit."""
    merged: list[FaultPeriod] = []
    for fault in faults:
        last = merged[-1] if merged else None
        is_same_entry = (
            last is not None and fault.entry is not None and (last.entry, last.kind) == (fault.entry, fault.kind)
        )
        if last is not None and is_same_entry and fault.start_ns < (last.undoing_ns or last.end_ns):
            merged[-1] = replace(last, target=f"{last.target}, {fault.target}", end_ns=max(last.end_ns, fault.end_ns))
        else:
            merged.append(fault)
    return merged


def of_holders(faults: Iterable[FaultPeriod]) -> list[FaultPeriod]:
    return [fault for fault in faults if fault.is_of_holder]


def count_by_noun(faults: Sequence[FaultPeriod], earlier: Mapping[str, int] = NO_FAULTS) -> Counter[str]:
    """Count as `--json` and the guarantees do. `earlier` has the counts of faults that a history no longer has."""
    return Counter(earlier) + Counter(fault.counted_noun for fault in merge_by_entry(faults) if fault.counted_noun)


def count_faults(faults: Sequence[FaultPeriod], earlier: Mapping[str, int] = NO_FAULTS) -> str:
    """Return a text such as `3 kills, 1 pause`."""
    return ", ".join(format_count(count, noun) for noun, count in count_by_noun(faults, earlier).items())


def count_all_faults(faults: Sequence[FaultPeriod]) -> int:
    """Return the sum of the numbers that `count_faults` gives for the faults of nodes."""
    return count_by_noun([fault for fault in faults if not fault.is_of_holder]).total()


def name_zones(faults: Iterable[FaultPeriod], timeline: Sequence[TimedFault]) -> list[FaultPeriod]:
    """Return one period, whose target is the zone, for the faults that were aimed at a zone together."""
    targets = {fault.entry: fault.target for fault in timeline}
    named: list[FaultPeriod] = []
    for fault in merge_by_entry(faults):
        aim = fault.note if fault.entry is None else targets.get(fault.entry, "")
        if aim.startswith(ZONE_PREFIX) and not fault.is_of_holder:
            fault = replace(fault, target=aim.replace(ZONE_PREFIX, "zone "))
        last = named[-1] if named else None
        if last and last.label == fault.label and fault.target.startswith("zone ") and fault.start_ns < last.end_ns:
            last.end_ns = max(last.end_ns, fault.end_ns)
        else:
            named.append(fault)
    return named


def fault_bands(faults: Iterable[FaultPeriod], timeline: Sequence[TimedFault]) -> list[Span]:
    return [Span(fault.start_ns / 1e9, fault.end_ns / 1e9, fault.label) for fault in name_zones(faults, timeline)]


def describe_faults(faults: Sequence[FaultPeriod], timeline: Sequence[TimedFault] = ()) -> str:
    """Return a text such as `kill of n1 and n2 at 2.0 s for 8.0 s`, or only the counts if there are many faults."""
    counted = [fault for fault in name_zones(faults, timeline) if fault.counted_noun]
    if len(counted) > DESCRIBED_FAULTS_MAX:
        return count_faults(faults)
    return "; ".join(map(_describe_fault, counted))


def _describe_fault(fault: FaultPeriod) -> str:
    undoing_ns = fault.undoing_ns or fault.end_ns
    text = f"{fault.counted_noun} of {join_names(fault.target.split(', '))} at {format_instant(fault.start_ns)}"
    if fault.step.undo_step:
        text += f" for {format_duration((undoing_ns - fault.start_ns) / 1e9)}"
    if fault.step.effects & Effect.KILLS:
        text += describe_restart((fault.end_ns - undoing_ns) / 1e9)
    return text


def describe_restart(restart_s: float) -> str:
    """Return what follows the length of a kill. A node is down until it has started, which prolongs an outage."""
    return f", plus {format_duration(restart_s)} to start again" if restart_s >= SLOW_RESTART_S else ""


def name_fault(fault: FaultPeriod) -> str:
    """Return a text such as `kill of n2`."""
    return f"{fault.noun} {'on' if fault.step.effects & Effect.LOSES_DATA else 'of'} {fault.target}"


def describe_moment(faults: Sequence[FaultPeriod], time_ns: int) -> str:
    """Return a time, and the latest fault from which the cluster had not recovered by then, if there is one."""
    active = faults_between(faults, time_ns, time_ns)
    if not active:
        return f"at {format_instant(time_ns)}"
    relation = "during" if time_ns <= active[-1].end_ns else "in the recovery from"
    return f"at {format_instant(time_ns)}, {relation} the {name_fault(active[-1])}"


def describe_preceding_faults(
    faults: Sequence[FaultPeriod],
    since_ns: int | None,
    seen_ns: int | None,
    *,
    place: str = "",
    others: int = 0,
    has_fresh_data: bool = False,
) -> str:
    """Return sentences on the faults between the start of a violation's evidence and its observation.

    With a `place`, such as `shard 2`, the `faults` are those that touched it, and `others` counts those that did not.
    `has_fresh_data` rules out the faults before `since_ns`.
    """
    if seen_ns is None:
        return f"The faults of the run were {_list(faults)}." if faults else "No fault of a node was recorded."
    seen = f"Seen at {format_instant(seen_ns)}" + (f" in {place}" if place else "")
    there = " there" if place else ""
    earlier = [fault for fault in faults if fault.start_ns <= seen_ns]
    if earlier and since_ns is None:
        return f"{seen}. The last fault{there} before that was {_list(earlier[-1:])}."
    between = faults_between(faults, since_ns or 0, seen_ns)
    if len(between) > 1:
        return f"{seen}, after {len(between)} faults{there}: {_list(between)}."
    if between:
        start = format_instant(min(since_ns or 0, between[0].start_ns))
        return f"{seen}, after {_list(between)}, the only fault{there} since {start}."
    period = f"since {format_instant(since_ns)}" if earlier and since_ns is not None else "until then"
    if others:
        return f"{seen}, which no fault had touched {period}; {others} had hit only other shards."
    if earlier and not has_fresh_data:
        return f"{seen}, with no fault{there} {period}. The data may be older than {_list(earlier[-1:])}."
    return f"{seen}. No fault of a node was involved: none had {'touched it' if place else 'occurred'} {period}."


def describe_surrounding_faults(faults: Sequence[FaultPeriod], time_ns: int) -> str:
    """Return a sentence on the faults around a call, for a violation whose own time is unknown."""
    earlier = [fault for fault in faults if fault.start_ns <= time_ns]
    later = faults[len(earlier) :]
    before = f"after {_list(earlier[-1:])}" if earlier else "before any fault of a node"
    return f"The call ended at {format_instant(time_ns)}, {before}." + (f" Then came {_list(later)}." if later else "")


def faults_section(page: Page, nodes: Iterable[str], faults: Sequence[FaultPeriod]) -> Block | None:
    """Return a chart with a lane for each node and a bar for each of its faults, or None if there was no fault."""
    if not faults:
        return None
    spans: dict[str, list[Span]] = {node: [] for node in nodes}
    legend: dict[str, LegendEntry] = {}
    for fault in faults[:DRAWN_FAULTS_MAX]:
        noun = fault.noun
        tone = legend.setdefault(noun, LegendEntry(noun, len(legend))).tone
        start_s = fault.start_ns / 1e9
        end_s = max(fault.end_ns / 1e9, start_s + BAR_SHARE_MIN * page.duration_s)
        bars = [Span(start_s, end_s, noun, tone, f"{name_fault(fault)}. {fault.meaning}")]
        if fault.recovered_ns / 1e9 > end_s:
            bars.append(Span(end_s, fault.recovered_ns / 1e9, "", CATCHING_UP.tone, CATCHING_UP.label, dashed=True))
        for target in fault.target.split(","):  # The target of a new replication factor is that number.
            spans.setdefault("cluster" if target.isdigit() else target.strip(), []).extend(bars)
    lanes = [Lane(node, bars) for node, bars in spans.items()]
    chart = LaneChart("The faults of each node over time", lanes, [*legend.values(), CATCHING_UP], bands=[])
    omitted = f" The first {DRAWN_FAULTS_MAX:,} are shown." if len(faults) > DRAWN_FAULTS_MAX else ""
    introduction = f"Each bar lasts until its fault was undone.{omitted}"
    return page_only(section("Faults of the nodes", introduction, page.chart(chart)))


def faults_between(faults: Sequence[FaultPeriod], start_ns: int, end_ns: int) -> list[FaultPeriod]:
    """Return the faults that were active, or whose nodes were still catching up, at some time in the interval."""
    return [fault for fault in faults if fault.start_ns <= end_ns and max(fault.end_ns, fault.recovered_ns) >= start_ns]


def _list(faults: Sequence[FaultPeriod]) -> str:
    texts = []
    for fault in faults:
        has_note = fault.note and not fault.cut_links and len(faults) <= FAULTS_WITH_NOTES_MAX
        texts.append(
            f"the {name_fault(fault)} at {format_instant(fault.start_ns)}" + (f" ({fault.note})" if has_note else "")
        )
    if len(texts) > LISTED_FAULTS_MAX:
        half = LISTED_FAULTS_MAX // 2
        texts[half:-half] = [f"{len(texts) - 2 * half} more"]
    return "; ".join(texts)
