"""The fault schedule: when to inject which fault. It is drawn from a seed, so the same seed gives the same schedule.

The victim of a fault is the node that it hits. It is chosen when the fault is due, because it depends on the leaders at
that time. The candidates are the nodes that can be spared: without such a node, every replica set keeps a majority.

A lock holder is a client process of the lock workload. That workload kills its holders itself, so those kills are not
part of this schedule.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from random import Random
from typing import Literal, NamedTuple

ROLL = "roll"
"""The clean restart of one node in a rolling restart. It is treated as a kill at the time of its `invoke` event."""
CHUNK_FAULTS = ("lose-chunks", "rot-chunks")
"""The faults that delete and corrupt a node's object files."""
POWER = "power"
KILL_ALL = "kill-all"
JOINT_FAULTS = (KILL_ALL, POWER)
"""The faults that hit several nodes at once. They run in rounds; see power.py."""
FAULTS_BY_KIND: Mapping[str, tuple[str, ...]] = {
    "kill": ("kill",),  # also kills lock holders
    "pause": ("pause", "pause-both"),  # the second pauses a lock holder together with a leader
    "cut": ("cut-in", "cut-out", "cut-off", "cut-pair"),  # partitions: inbound, outbound, both, outbound to one peer
    "clock": ("jump",),  # moves the wall clock
    "full": ("full",),  # fills the disk
    "latency": ("latency",),  # delays the messages between one node and the others
    "slow-disk": ("slow-disk",),
    "holder": (),  # kills only lock holders, so that no leader changes
}
"""The kinds that `--faults` can request, and the faults that each of them injects into nodes."""

FIRST_FAULT_S = 1.0
INTERVAL_S = (1.5, 2.1)
"""The range of the time between two faults."""
DELAY_S = (0.02, 0.3)
"""The range of the delay of `latency` and `slow-disk`."""
JITTER_SHARE = 0.5
"""Their jitter, as a share of the delay."""
DOWN_S = (0.1, 0.4)
"""The range of `PlannedFault.down_s`."""
LEADER_SHARE = 0.6
"""The share of faults that aim at a leader."""

ReplicaSets = Mapping[int, frozenset[str]]
"""The voting nodes of each shard. Shard 0 is the metadata shard."""


class PlannedFault(NamedTuple):
    """One entry of the schedule."""

    at_s: float
    """Seconds since the start of the run."""
    target: Literal["leader", "node"]
    """Whether the victim should be the leader of a shard, or may be any node."""
    victim_draw: float
    """A random number in [0, 1) that selects the victim among the candidates."""
    down_s: float
    """How long a killed node stays down. Other faults last this much longer than their minimum."""
    fault: str = "kill"
    detail_draw: float = 0.0
    """A random number in [0, 1) that selects the peer of `cut-pair`, the worker of `pause-both`, a delay or a jump."""


def plan_faults(seed: int, duration_s: float, kinds: Collection[str] = ("kill",)) -> Iterator[PlannedFault]:
    """Yield the faults that are due within `duration_s`, in order.

    `kinds` are keys of `FAULTS_BY_KIND`; other names are ignored. Their faults are dealt from a shuffled deck, so each
    comes once before any comes twice.
    """
    rng = Random(seed)
    # The suffixes only make the generators independent. Changing one would change the schedule of every seed.
    deck_rng = Random(f"{seed}/storm")
    detail_rng = Random(f"{seed}/more")
    requested = [fault for kind, faults in FAULTS_BY_KIND.items() if kind in kinds for fault in faults]
    if not requested:
        return
    deck: list[str] = []
    at_s = FIRST_FAULT_S
    while at_s < duration_s:
        if not deck:
            deck = deck_rng.sample(requested, len(requested))
        fault = deck.pop()
        aims_at_leader = rng.random() < LEADER_SHARE or fault == "pause-both"
        yield PlannedFault(
            at_s=at_s,
            target="leader" if aims_at_leader else "node",
            victim_draw=rng.random(),
            down_s=rng.uniform(*DOWN_S),
            fault=fault,
            detail_draw=detail_rng.random(),
        )
        at_s += rng.uniform(*INTERVAL_S)


def faults_of_same_kind(fault: str) -> tuple[str, ...]:
    """Return all faults of the same kind as `fault`, including itself."""
    return next(faults for faults in FAULTS_BY_KIND.values() if fault in faults)


def keeps_majorities(replica_sets: ReplicaSets, down: Collection[str]) -> bool:
    """Return whether every replica set has a majority outside `down`."""
    for nodes in replica_sets.values():
        nodes_down = sum(node in down for node in nodes)
        if 2 * nodes_down >= len(nodes):
            return False
    return True


def choose_victim(
    planned: PlannedFault, replica_sets: ReplicaSets, leaders: Mapping[int, str], down: Collection[str]
) -> str | None:
    """Return the node for a planned fault, or None if no node can be spared now.

    A fault that aims at a leader picks the leader of a random shard, so the busiest leader is the likeliest victim.
    If no leader can be spared, it picks among the other nodes. `leaders` has the leading node of each shard, and `down`
    has the nodes that are already unavailable.
    """
    nodes = sorted({node for nodes in replica_sets.values() for node in nodes})
    spare_nodes = [node for node in nodes if node not in down and keeps_majorities(replica_sets, {*down, node})]
    if not spare_nodes:
        return None
    spare_leaders = [leader for _, leader in sorted(leaders.items()) if leader in spare_nodes]
    candidates = spare_leaders if planned.target == "leader" and spare_leaders else spare_nodes
    return candidates[int(planned.victim_draw * len(candidates))]
