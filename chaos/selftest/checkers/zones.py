"""Measures what the clients of each zone experienced. This module judges nothing.

It rests on the zone writers, whose events belong to `CLUSTER`:

zone-write  a client in `zone` sent a put to `shard` at `occurred_ns`; if it is `ok`, the leader `node` acknowledged it

A *loss* is a time in which one kind of fault held all nodes of a zone. A write belongs to a loss if it failed
within it, or was both sent and acknowledged within it. It is *calm* if no node had a fault or was recovering, and
its leader was in the zone of `--leaders`, if there is one. The clients of a dead zone would be dead too, so their
writes in that time are left out.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from statistics import median
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.outage_meter import Silence
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_fault_periods
from tenfold.chaos.selftest.checkers.leaders import Interval
from tenfold.chaos.selftest.checkers.timeline import LockWait, WaitOutcome, timeline_start_ns
from tenfold.chaos.selftest.history import Event, History
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.topology import Topology

ZONE_WRITE = "zone-write"
LATENCY_SAMPLES_MIN = 3
LATENCY_SHARE_MIN = 0.1
"""A zone whose leaders acknowledged fewer writes gets no latency, because it led only in passing."""
SAME_TIME_NS = 1_000_000_000
"""A holder whose fault began this long before the loss of its zone, or during it, was lost with the zone."""

Silences = Mapping[str, Sequence[Silence]]
"""The result of `outages.measure_silences`."""


class LossKind(StrEnum):
    DEAD = "dead"
    CUT_OFF = "cut-off"
    """Together with its clients."""
    PARTITIONED = "partitioned"
    """Only its nodes. Its clients still reached the other zones."""


class Loss(NamedTuple):
    """`interval` lasts from when the fault held all nodes until its undoing began."""

    zone: str
    kind: LossKind
    interval: Interval
    began_ns: int
    """When its injection began."""

    def contains(self, write: Event) -> bool:
        since_ns = _sent_ns(write) if write.type == "ok" else write.time
        return self.interval.start_ns <= since_ns and write.time <= self.interval.end_ns

    def overlaps(self, start_ns: int, end_ns: int) -> bool:
        return start_ns <= self.interval.end_ns and self.began_ns <= end_ns


class WriteLatency(msgspec.Struct, frozen=True):
    """The median of the writes that a leader in the zone `leaders` acknowledged, and of their theoretical minimum."""

    leaders: str
    write_ms: float
    minimum_ms: float
    writes: int


class Writes(msgspec.Struct, frozen=True, kw_only=True):
    acknowledged: int
    failed: int
    unknown: int
    latencies: list[WriteLatency]


class DuringLoss(Writes, frozen=True, kw_only=True):
    """The writes of one zone's clients during all losses of one kind of `lost_zone`, which may be their own."""

    lost_zone: str
    loss: LossKind
    longest_wait_ms: float
    """The longest time for which a shard answered no client, or none of this zone if they were cut off."""


class HolderLoss(msgspec.Struct, frozen=True):
    """What became of the locks whose holder was lost with its zone."""

    loss: LossKind
    locks: int
    passed_on: int
    longest_wait_ms: int | None
    late_writes_refused: int


class ZoneFigures(Writes, frozen=True, kw_only=True):
    """One zone, as `--json` prints it. The counts cover the whole run, and the latencies its calm writes."""

    nodes: list[str]
    round_trips_ms: dict[str, float]
    write_ms: float | None
    """The median of all calm writes."""
    minimum_ms: float | None
    losses: list[DuringLoss]
    lock_holders: list[HolderLoss]


def node_zones(history: History) -> Mapping[str, str]:
    zones: Mapping[str, str] = history.header.cluster.get("zones", {})
    return zones


def _sent_ns(write: Event) -> int:
    return write.occurred_ns or 0


def find_losses(history: History) -> list[Loss]:
    """Return the losses of zones in order."""
    zones = node_zones(history)
    periods = [period for period in find_fault_periods(history) if period.target in zones and period.injected_ns]
    losses = []
    for zone, nodes in group_by_key((zone, node) for node, zone in zones.items()).items():
        for kind in LossKind:
            first, *others = (
                [period for period in periods if period.target == node and _kind_of(period, zones) is kind]
                for node in nodes
            )
            shared = [Loss(zone, kind, _in_force(period), period.start_ns) for period in first]
            for of_node in others:
                shared = [part for loss in shared for part in _common_parts(loss, of_node)]
            losses += shared
    return sorted(losses, key=lambda loss: loss.interval)


def _kind_of(period: FaultPeriod, zones: Mapping[str, str]) -> LossKind | None:
    if period.step.effects & Effect.KILLS:
        return LossKind.DEAD
    node = period.target
    links = {tuple(link) for link in period.cut_links}
    if all({(node, other), (other, node)} <= links for other in zones if zones[other] != zones[node]) and links:
        return LossKind.CUT_OFF if zones[node] in period.client_zones else LossKind.PARTITIONED
    return None


def _in_force(period: FaultPeriod) -> Interval:
    return Interval(period.injected_ns, period.undoing_ns or period.end_ns)


def _common_parts(loss: Loss, periods: Iterable[FaultPeriod]) -> Iterator[Loss]:
    for period in periods:
        in_force = _in_force(period)
        common = Interval(max(loss.interval.start_ns, in_force.start_ns), min(loss.interval.end_ns, in_force.end_ns))
        if common.start_ns < common.end_ns:
            yield loss._replace(interval=common, began_ns=max(loss.began_ns, period.start_ns))


def writes_by_zone(history: History, losses: Sequence[Loss]) -> dict[str, list[Event]]:
    """Return the writes of each zone in order, without those of the times in which the zone was dead."""

    def was_dead(write: Event) -> bool:
        dead = (loss for loss in losses if (loss.zone, loss.kind) == (write.zone, LossKind.DEAD))
        return any(loss.overlaps(_sent_ns(write), write.time) for loss in dead)

    writes = (event for event in history.cluster_events if event.f == ZONE_WRITE and not was_dead(event))
    return dict(sorted(group_by_key((write.zone or "", write) for write in writes).items()))


def measure_zones(history: History, silences: Silences, lock_waits: Sequence[LockWait] = ()) -> dict[str, ZoneFigures]:
    """Return the figures of each zone that had a writer, by name."""
    if not node_zones(history):
        return {}
    meter = _ZoneMeter(history, silences, lock_waits)
    return {zone: meter.measure(zone) for zone in meter.writes}


class _ZoneMeter:
    def __init__(self, history: History, silences: Silences, lock_waits: Sequence[LockWait]) -> None:
        self._zones = node_zones(history)
        self._topology = msgspec.convert(history.header.options.get("topology", {}), Topology)
        self._lock_waits = lock_waits
        self._zero_ns = timeline_start_ns(history)
        losses = find_losses(history)
        self._losses = group_by_key(((loss.zone, loss.kind), loss) for loss in losses)
        self._faults = [period for period in find_fault_periods(history) if period.step.effects]
        self._silences = silences
        self.writes = writes_by_zone(history, losses)

    def measure(self, zone: str) -> ZoneFigures:
        writes = self.writes[zone]
        calm = [write for write in writes if not self._faults_during(write) and not self._was_led_elsewhere(write)]
        timed = [times for group in self._time(calm).values() for times in group]
        write_ms, minimum_ms = _medians(timed) if timed else (None, None)
        return ZoneFigures(
            **_count(writes),
            latencies=self._latencies(calm),
            nodes=[node for node in self._zones if self._zones[node] == zone],
            round_trips_ms={
                other: round(1000 * self._topology.round_trip_s(zone, other), 3)
                for other in self.writes
                if other != zone
            },
            write_ms=write_ms,
            minimum_ms=minimum_ms,
            losses=[self._during(losses, zone) for key, losses in self._losses.items() if key != (zone, LossKind.DEAD)],
            lock_holders=list(self._holder_losses(zone)),
        )

    def _was_led_elsewhere(self, write: Event) -> bool:
        """Return whether the shard's leadership had yet to return to the preferred zone, as it has after a fault."""
        preferred = self._topology.leaders
        voter_zones = {self._zones.get(node) for voters in write.voters or () for node in voters}
        return preferred in voter_zones and self._zones.get(write.node or "") != preferred

    def _faults_during(self, write: Event) -> list[FaultPeriod]:
        return [
            fault
            for fault in self._faults
            if fault.start_ns <= write.time and _sent_ns(write) <= max(fault.end_ns, fault.recovered_ns)
        ]

    def _during(self, losses: Sequence[Loss], client_zone: str) -> DuringLoss:
        zone, kind = losses[0].zone, losses[0].kind
        within = [write for write in self.writes[client_zone] if any(loss.contains(write) for loss in losses)]
        # The minimum knows only of this zone, so a write that also met a fault elsewhere gives no latency.
        alone = [
            write
            for write in within
            if all(self._zones.get(fault.target) == zone for fault in self._faults_during(write))
        ]
        silences = self._silences.get(zone if (zone, kind) == (client_zone, LossKind.CUT_OFF) else "", ())
        waits_ns = (
            one.length_ns for one in silences if any(loss.overlaps(one.start_ns, one.end_ns) for loss in losses)
        )
        return DuringLoss(
            **_count(within),
            latencies=self._latencies(alone, zone),
            lost_zone=zone,
            loss=kind,
            longest_wait_ms=round(max(waits_ns, default=0) / 1e6, 1),
        )

    def _latencies(self, writes: Iterable[Event], lost_zone: str = "") -> list[WriteLatency]:
        by_leaders = self._time(writes, lost_zone)
        return [
            WriteLatency(leaders, *_medians(times), len(times))
            for leaders, times in sorted(by_leaders.items())
            if len(times) >= max(LATENCY_SAMPLES_MIN, LATENCY_SHARE_MIN * sum(map(len, by_leaders.values())))
        ]

    def _time(self, writes: Iterable[Event], lost_zone: str = "") -> dict[str, list[tuple[float, float]]]:
        """Return the milliseconds that each acknowledged write took and its minimum, by the zone of its leader."""
        times: dict[str, list[tuple[float, float]]] = {}
        for write in writes:
            voters = write.voters[0] if write.voters and len(write.voters) == 1 else []
            live = [self._zones[node] for node in voters if self._zones.get(node, lost_zone) != lost_zone]
            leaders = self._zones.get(write.node or "")
            if write.type == "ok" and leaders in live and 2 * len(live) > len(voters):
                minimum_s = self._topology.fastest_write_s(write.zone or "", leaders, live, len(voters))
                times.setdefault(leaders, []).append(((write.time - _sent_ns(write)) / 1e6, 1000 * minimum_s))
        return times

    def _holder_losses(self, zone: str) -> Iterator[HolderLoss]:
        for kind in LossKind:
            losses = self._losses.get((zone, kind), ())
            waits = [wait for wait in self._lock_waits if wait.zone == zone and self._was_lost(wait, losses)]
            if waits:
                yield HolderLoss(
                    loss=kind,
                    locks=len(waits),
                    passed_on=sum(wait.outcome is WaitOutcome.PASSED_ON for wait in waits),
                    longest_wait_ms=max((wait.wait_ms for wait in waits if wait.wait_ms is not None), default=None),
                    late_writes_refused=sum(wait.late_write_refused for wait in waits),
                )

    def _was_lost(self, wait: LockWait, losses: Iterable[Loss]) -> bool:
        at_ns = self._zero_ns + round(wait.at_s * 1e9)
        return any(loss.overlaps(at_ns, at_ns + SAME_TIME_NS) for loss in losses)


def _medians(times: Sequence[tuple[float, float]]) -> tuple[float, float]:
    return round(median(measured for measured, _ in times), 3), round(median(minimum for _, minimum in times), 3)


def _count(writes: Sequence[Event]) -> dict[str, int]:
    """A write that the end of the faults has cancelled has no error, and is not counted."""
    return {
        "acknowledged": sum(write.type == "ok" for write in writes),
        "failed": sum(write.type == "fail" for write in writes),
        "unknown": sum(write.type == "info" and write.error is not None for write in writes),
    }
