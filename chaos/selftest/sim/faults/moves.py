"""Faults that replace a member, and attack the replica that one of the moves adds.

Each starts its own moves, so that it needs no other change of members. The operator does not rescue a move: the cluster
must finish it or give it up, or the run never converges.
"""

import asyncio
from collections.abc import Callable, Generator

from tenfold.chaos.nemesis.fault import LONG_FAULT_TIMEOUTS
from tenfold.chaos.selftest.sim.cluster import SimCluster, Termination
from tenfold.chaos.selftest.sim.faults import membership
from tenfold.chaos.selftest.sim.faults.damage_budget import can_damage
from tenfold.chaos.selftest.sim.faults.reconfiguration import all_leaders
from tenfold.chaos.selftest.sim.faults.toolkit import POLL_S, Fault, FaultScript, FaultToolkit, pick
from tenfold.proto.gen.meta_pb2 import Replica

IDLE_POLL_S = 0.1
PROMOTION_POLL_S = 0.0005
"""The leader tells a learner of its promotion within one round trip."""
PROMOTION_WAIT_S = 2.0
LATE_LOSS_S_MAX = 0.3
"""A target is lost up to this long after its move began, when it may have become a voter."""


def lose_move_target(toolkit: FaultToolkit, fault: Fault) -> FaultScript:
    """Drain a member, and take the target of one of its moves away for good. Another machine joins in its place."""
    cluster = toolkit.cluster
    leaving = yield from _begin_replacement(toolkit, fault)
    delay_s = LATE_LOSS_S_MAX * fault.draws[1] if fault.kind in toolkit.injected_kinds else 0.0
    toolkit.record(fault.kind, f"{leaving} is drained, to be taken away")

    def find_target() -> str | None:
        targets = (name for name in _move_targets(cluster) if name != leaving and name in cluster.hosts)
        return next((name for name in targets if cluster.hosts[name].has_served and can_damage(cluster, name)), None)

    if target := (yield from _wait_during_drain(toolkit, leaving, find_target)):
        yield delay_s
        if can_damage(cluster, target):
            membership.lose_for_good(toolkit, target, waits_for_repair=True)
            toolkit.record(fault.kind, f"{target}, the target of a move, is gone for good")
            _add_spare(toolkit, leaving)


def hide_promotion(toolkit: FaultToolkit, fault: Fault) -> FaultScript:
    """Drain a member, keep a learner from hearing of its promotion, and kill the leader. The shard needs its vote."""
    cluster = toolkit.cluster
    leaving = yield from _begin_replacement(toolkit, fault)
    toolkit.record(fault.kind, f"{leaving} is drained, to be taken away")
    promotion = None
    while promotion is None:
        if not (yield from _wait_during_drain(toolkit, leaving, lambda: _move_targets(cluster))):
            return
        deadline = toolkit.loop.now + IDLE_POLL_S
        promotion = yield from toolkit.wait_for(lambda: _find_unheard_promotion(toolkit), deadline, PROMOTION_POLL_S)
    shard, target = promotion
    others = toolkit.other_nodes(target)
    unblock = toolkit.block([(other, target) for other in others], PROMOTION_WAIT_S)

    def find_finished_leader() -> str | None:
        leader = cluster.leader(shard)
        if leader is None:
            return None
        core = cluster.replicas(shard)[leader].core
        has_finished = not core.configuration.joint and core.commit_index >= core.configuration_index
        return leader if has_finished and core.configuration.votes(core.replica) else None

    leader = yield from toolkit.wait_for(find_finished_leader, toolkit.loop.now + PROMOTION_WAIT_S)
    if leader and leader != target:
        for_s = LONG_FAULT_TIMEOUTS * toolkit.target.failover_unit_s
        kill = toolkit.crash(leader, Termination.KILL, for_s)
        for other in others:
            cluster.network.reset(other, target)  # The messages that have waited would reveal the promotion.
        toolkit.record(fault.kind, f"{target} has not heard that it votes in shard {shard}: {kill}")
    unblock()


def _begin_replacement(toolkit: FaultToolkit, fault: Fault) -> Generator[float, None, str]:
    """Wait until the operator is idle, begin to drain a member that has data, and return its name."""
    cluster = toolkit.cluster
    toolkit.waiting_replacements += 1
    while toolkit.membership_operations:
        yield IDLE_POLL_S
    toolkit.waiting_replacements -= 1
    leaving = pick(cluster.replica_nodes(pick(range(1, cluster.shards + 1), fault.draws[2])), fault.draws[0])
    _add_spare(toolkit, leaving)
    membership.start_operation(toolkit, fault.kind, leaving, _drain_when_all_have_joined(cluster, leaving))
    return leaving


async def _drain_when_all_have_joined(cluster: SimCluster, name: str) -> None:
    while not all(host.has_served for host in cluster.hosts.values()):
        await asyncio.sleep(IDLE_POLL_S)
    await membership.drain_and_remove(cluster, name)


def _add_spare(toolkit: FaultToolkit, leaving: str) -> None:
    """Add a machine, unless the others can take the replicas of the one that is leaving."""
    cluster = toolkit.cluster
    if len(cluster.hosts.keys() - {leaving}) < cluster.replication_factor:
        cluster.boot(cluster.add_host())


def _wait_during_drain[T](
    toolkit: FaultToolkit, leaving: str, probe: Callable[[], T]
) -> Generator[float, None, T | None]:
    while leaving in toolkit.membership_operations:
        if result := probe():
            return result
        yield POLL_S
    return None


def _move_targets(cluster: SimCluster) -> list[str]:
    rows = cluster.shard_map().shards
    return [
        replica.node
        for row in rows
        for replica in row.replicas
        if replica.stage == Replica.LEARNER and not replica.given_up
    ]


def _find_unheard_promotion(toolkit: FaultToolkit) -> tuple[int, str] | None:
    """Return a shard and a node whose replica is a voter for its leader, but not by its own configuration."""
    for _, leader in all_leaders(toolkit):
        configuration = leader.core.configuration
        if configuration.joint:
            for name, replica in toolkit.cluster.replicas(leader.shard).items():
                core = replica.core
                if core.replica in configuration.voters and not core.configuration.votes(core.replica):
                    return leader.shard, name
    return None
