"""Finds what happened to the shards of a violation: the faults that touched them, and their changes of leader.

Several observers record leaders, at different delays. The earliest record of a term gives the time of its change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.fault_reach import FaultReach
from tenfold.chaos.selftest.history import Event, History
from tenfold.cluster.types import META_SHARD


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

    @cached_property
    def _reach(self) -> FaultReach:
        return FaultReach(self._history)

    @cached_property
    def _changes(self) -> list[LeaderChange]:
        leaders: dict[tuple[int, int], tuple[int, str]] = {}  # by shard and term: the time and the node
        for event in self._sightings():
            sighting = (event.time if event.occurred_ns is None else event.occurred_ns, event.node or "")
            term = (event.shard or 0, event.term)
            leaders[term] = min(sighting, leaders.get(term, sighting))
        return sorted(
            LeaderChange(time_ns, shard, former, leader)
            for ((former_shard, _), (_, former)), ((shard, _), (time_ns, leader)) in pairwise(sorted(leaders.items()))
            if shard == former_shard
        )

    def _sightings(self) -> Iterator[Event]:
        """Yield the events that name a term's leader. `stability.py` and `leaders.py` describe them."""
        for event in self._history.cluster_events:
            if event.f == "led" or (event.f, event.type) == ("campaign", "ok"):
                yield event
        yield from (event for event in self._history.watch if event.f == "leads")
