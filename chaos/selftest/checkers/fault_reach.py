"""Says which shards a fault touched, and which faults touched a shard.

A fault of a node touches the shards that have a replica on it. There are four exceptions:

* A fault that cuts only some links touches the shards that have replicas at both ends of one.
* Damage to the files of a running node hits only blobs, and touches no shard.
* A step that moves replicas may touch every shard.
* A fault of a client, such as the death of a lock holder, touches none.

The replicas are in the history's header, and then in the `voters` of the events of `CLUSTER`, about once a second. If
two successive observations differ, a node that only one of them names *may* have had a replica in between.

A history may not say where the replicas were: it was written by hand, or by a release before 0.8.0 in a run that moved
them. Every node then counts as having a replica of every shard.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection
from functools import cached_property
from operator import attrgetter
from typing import NamedTuple

from tenfold.chaos.nemesis.catalog import has_effect
from tenfold.chaos.nemesis.effects import Effect, Step
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_reported_faults
from tenfold.chaos.selftest.checkers.injected_faults import Injection, Links
from tenfold.chaos.selftest.history import History

PLACED = "placed"
"""The event in which the simulator, which has no canary, gives the `voters` of a shard at the time of a fault."""


class _Observation(NamedTuple):
    """The nodes that had a replica of one shard."""

    time_ns: int
    nodes: frozenset[str]


def damages_only_blobs(step: Step) -> bool:
    """Return whether a step damages the files of a node that keeps running. A log is damaged only after a kill."""
    return step.effects == Effect.DAMAGES_FILES


class FaultReach:
    """The faults of a history, and the shards that they touched."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._observations = _read_observations(history)
        self.knows_replicas = bool(self._observations)

    @cached_property
    def shards(self) -> list[int]:
        """All shards that the history knows of, including the metadata shard."""
        data_shards = self._history.header.cluster.get("shards")
        declared = range(data_shards + 1) if isinstance(data_shards, int) else ()
        used = {operation.shard for operation in self._history.operations if operation.shard is not None}
        return sorted({*declared, *used, *self._observations})

    @cached_property
    def _faults(self) -> list[FaultPeriod]:
        return find_reported_faults(self._history)

    def faults_touching(self, shard: int | None, first_ns: int, last_ns: int) -> list[FaultPeriod]:
        """Return, in order, the faults that may have touched a shard between two times. None stands for any shard.

        A fault lasts until its node has caught up. The kills of a joint fault are one fault, as in the reports.
        """
        return [
            fault
            for fault in self._faults
            if fault.start_ns <= last_ns and first_ns <= max(fault.end_ns, fault.recovered_ns)
            if self.may_have_touched(fault, shard)
        ]

    def may_have_touched(self, fault: FaultPeriod, shard: int | None) -> bool:
        """Return whether a fault may have touched a shard. None stands for any shard."""
        step = fault.step
        if not step.effects or damages_only_blobs(step):
            return False
        if shard is None or shard not in self._observations or step.effects & Effect.MOVES_REPLICAS:
            return True
        replicas = frozenset[str]().union(*self._replicas_around(shard, fault.start_ns, fault.end_ns))
        return _hits(step, fault.target.split(", "), fault.cut_links, replicas)

    def has_hit(self, fault: Injection, shard: int | None) -> bool:
        """Return whether a fault certainly hit a replica of a shard when it was injected."""
        if damages_only_blobs(fault.step):
            return False
        if shard is None or shard not in self._observations or not (fault.nodes or fault.links):
            return True
        observations = self._replicas_around(shard, fault.event.time, fault.event.time)
        return _hits(fault.step, fault.nodes, fault.links, frozenset.intersection(*observations))

    def _replicas_around(self, shard: int, first_ns: int, last_ns: int) -> list[frozenset[str]]:
        """Return the observations within an interval. Without one at an end, add the nearest beyond that end."""
        observations = self._observations[shard]
        first = bisect_right(observations, first_ns, key=attrgetter("time_ns")) - 1
        last = bisect_left(observations, last_ns, key=attrgetter("time_ns"))
        return [observation.nodes for observation in observations[max(0, min(first, last)) : max(first, last) + 1]]


def _hits(step: Step, nodes: Collection[str], links: Links, replicas: frozenset[str]) -> bool:
    if links and step.effects & Effect.CUTS_LINKS:
        return any(replicas.issuperset(link) for link in links)
    return not replicas.isdisjoint(nodes)


def _read_observations(history: History) -> dict[int, list[_Observation]]:
    """Return the observations of each shard in order, or none if the history does not say where the replicas were."""
    events = [event for event in history.cluster_events if event.voters]
    if not events and any(has_effect(event.f, Effect.MOVES_REPLICAS) for event in history.faults):
        return {}
    observations: dict[int, list[_Observation]] = defaultdict(list)
    for shard, nodes in history.header.cluster.get("replicas", {}).items():
        observations[int(shard)].append(_Observation(0, frozenset(nodes)))
    for event in events:
        if event.shard is not None:
            nodes = frozenset(node for voters in event.voters or () for node in voters)
            observations[event.shard].append(_Observation(event.time, nodes))
    return dict(observations)
