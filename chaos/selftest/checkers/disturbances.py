"""Finds what happened to the shards of a violation: their faults, changes of leader, and recoveries of replicas.

Several observers record leaders, at different delays. The earliest record of a term gives the time of its change.
"""

from collections.abc import Collection, Iterator, Mapping
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.fault_reach import FaultReach
from tenfold.chaos.selftest.checkers.situations import occurred_ns, situation_events
from tenfold.chaos.selftest.history import Event, History
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.types import META_SHARD

ELECTED = "elected"
"""The event of `CLUSTER` with which `chaos watch` records that it has first seen `node` lead `shard` in `term`."""
RECOVERIES: Mapping[str, str] = {
    Situation.SNAPSHOT_INSTALLED: "installed a snapshot",
    Situation.RESTART_FROM_STATE: "restarted from its stored state",
    Situation.TORN_TAIL: "discarded the torn end of its log",
}
"""What a node has done in each of these situations."""


class Leadership(NamedTuple):
    """`node` was first seen to lead `term` at `time_ns`."""

    time_ns: int
    node: str
    term: int


class LeaderChange(NamedTuple):
    time_ns: int
    shard: int
    former: str
    leader: str


class Disturbances:
    """Those of one history. An empty collection of shards means that any data shard may be concerned."""

    def __init__(self, history: History) -> None:
        self._history = history

    def has_touched(self, fault: FaultPeriod, shards: Collection[int]) -> bool:
        """Return whether a fault of nodes may have touched one of the shards."""
        return not shards or any(self._reach.may_have_touched(fault, shard) for shard in shards)

    def leader_changes(self, shards: Collection[int], first_ns: int, last_ns: int) -> list[LeaderChange]:
        """Return, in order, the changes that were seen between two times."""
        return [
            change
            for change in self._changes
            if first_ns <= change.time_ns <= last_ns
            if (change.shard in shards if shards else change.shard != META_SHARD)
        ]

    def last_recovery(self, shards: Collection[int], nodes: Collection[str], last_ns: int) -> Event | None:
        """Return when one of the nodes had last replaced or repaired its replica of one of the shards."""
        return next((event for event in reversed(self._recoveries(shards, 0, last_ns)) if event.node in nodes), None)

    def snapshots(self, shards: Collection[int], first_ns: int, last_ns: int) -> list[Event]:
        """Return, in order, the installations of snapshots between two times."""
        recoveries = self._recoveries(shards, first_ns, last_ns)
        return [event for event in recoveries if event.f == Situation.SNAPSHOT_INSTALLED]

    def _recoveries(self, shards: Collection[int], first_ns: int, last_ns: int) -> list[Event]:
        """One without a shard concerns all shards of its node."""
        return [
            event
            for event in self._situations
            if event.f in RECOVERIES and first_ns <= occurred_ns(event) <= last_ns
            if (event.shard is None or event.shard in shards if shards else event.shard != META_SHARD)
        ]

    @cached_property
    def _situations(self) -> list[Event]:
        return situation_events(self._history)

    @cached_property
    def _reach(self) -> FaultReach:
        return FaultReach(self._history)

    @cached_property
    def _changes(self) -> list[LeaderChange]:
        return sorted(
            LeaderChange(leadership.time_ns, shard, former.node, leadership.node)
            for shard, leaderships in find_leaderships(self._history).items()
            for former, leadership in pairwise(leaderships)
        )


def find_leaderships(history: History) -> dict[int, list[Leadership]]:
    """Return the leaders that each shard is known to have had, in the order of their terms."""
    earliest: dict[tuple[int, int], Leadership] = {}  # by shard and term
    for event in _sightings(history):
        time_ns = event.until_ns or (event.time if event.occurred_ns is None else event.occurred_ns)
        sighting = Leadership(time_ns, event.node or "", event.term)
        key = (event.shard or 0, event.term)
        earliest[key] = min(sighting, earliest.get(key, sighting))
    return group_by_key((shard, leadership) for (shard, _), leadership in sorted(earliest.items()))


def _sightings(history: History) -> Iterator[Event]:
    """Yield the events that name a term's leader. `stability.py` and `leaders.py` describe all but `ELECTED`."""
    for event in history.cluster_events:
        if event.f in ("led", ELECTED) or (event.f, event.type) == ("campaign", "ok"):
            yield event
    yield from (event for event in history.watch if event.f == "leads")
