"""Membership changes during a run, made by a simulated operator who retries on any node until each one is done.

The changes stay within a budget. There are never fewer members than the replication factor, and a machine is lost
without warning only if every voter set keeps a majority.

Each fault handler starts an operation in the background and returns a description of it for the transcript. It raises
NoTarget if the budget does not allow the change now.

The shard map is the cluster's record of its members and of where their replicas are. A sidecar is a service that runs
beside a node and replicates its own data, such as a Postgres server.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

from google.protobuf.message import Message

from tenfold.chaos.selftest.sim.cluster import SimCluster
from tenfold.chaos.selftest.sim.faults.damage_budget import can_damage, intact_fragments
from tenfold.chaos.selftest.sim.faults.toolkit import Fault, FaultToolkit, NoTarget, pick
from tenfold.chaos.selftest.sim.runtime.channel import SimChannel
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.ring.shard_map import shards_on
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen import node_pb2
from tenfold.proto.gen.meta_pb2 import Replica

HOSTS_MAX = 7
CONCURRENT_OPERATIONS_MAX = 2
CALL_TIMEOUT_S = 1.0
RETRY_S = 0.3
WAITING_SHARE = 0.5
"""The share of lost members that are removed only after the cluster has replaced their replicas."""


def join_node(toolkit: FaultToolkit, fault: Fault) -> str:
    """Add a new host, and rebalance once it has joined."""
    cluster = toolkit.cluster
    if len(cluster.hosts) >= HOSTS_MAX or _is_operator_busy(toolkit) or not cluster.running_nodes():
        raise NoTarget
    name = cluster.add_host()
    cluster.boot(name)
    start_operation(toolkit, "join", name, rebalance_after_join(cluster, name))
    return f"{name} joins"


def drain_node(toolkit: FaultToolkit, fault: Fault) -> str:
    """Move all replicas off a member, remove it, and take its machine away."""
    name = _pick_leaving_node(toolkit, fault)
    start_operation(toolkit, "drain", name, drain_and_remove(toolkit.cluster, name))
    return f"{name} is drained, to be taken away"


def lose_node(toolkit: FaultToolkit, fault: Fault) -> str:
    """Take a machine and its disk away without warning, and remove the member, at once or after the repair."""
    cluster = toolkit.cluster
    name = _pick_leaving_node(toolkit, fault)
    if not can_damage(cluster, name) or not cluster.hosts[name].has_served:
        raise NoTarget
    lose_for_good(toolkit, name, waits_for_repair=fault.draws[1] < WAITING_SHARE)
    return f"{name} is gone for good"


def lose_for_good(toolkit: FaultToolkit, name: str, *, waits_for_repair: bool) -> None:
    """Take a machine away, and remove the member. Only `waits_for_repair` shows that the cluster needs no operator."""
    cluster = toolkit.cluster

    async def remove() -> None:
        while waits_for_repair and _awaits_repair(cluster, name):
            await asyncio.sleep(RETRY_S)
        await _remove(cluster, name)

    cluster.retire_as_lost(name)
    start_operation(toolkit, "bury", name, remove())  # That is the fault's name in schedules and transcripts.


def _awaits_repair(cluster: SimCluster, name: str) -> bool:
    """A voter of the metadata shard may stay, because no other member need be without one."""
    return any(
        replica.node == name and (row.id != META_SHARD or replica.stage == Replica.LEARNER)
        for row in cluster.shard_map().shards
        for replica in row.replicas
    )


def change_replication_factor(toolkit: FaultToolkit, fault: Fault) -> str:
    """Request another factor, at least the original one. The moves of an earlier change may still be in progress."""
    cluster = toolkit.cluster
    factors = [
        count
        for count in range(cluster.founding_replicas, len(cluster.hosts) + 1)
        if count != cluster.replication_factor
    ]
    if not factors or toolkit.membership_operations:
        raise NoTarget
    replicas = pick(factors, fault.draws[0])
    cluster.replication_factor = max(cluster.replication_factor, replicas)
    start_operation(toolkit, "replicas", str(replicas), _set_replicas(cluster, replicas))
    return f"the replication factor becomes {replicas}"


def _is_operator_busy(toolkit: FaultToolkit) -> bool:
    return len(toolkit.membership_operations) >= CONCURRENT_OPERATIONS_MAX or toolkit.waiting_replacements > 0


def _pick_leaving_node(toolkit: FaultToolkit, fault: Fault) -> str:
    """Choose a member that may leave. Raises NoTarget if the budget allows none."""
    candidates = [name for name in toolkit.cluster.hosts if name not in toolkit.membership_operations]
    if len(candidates) <= toolkit.cluster.replication_factor or _is_operator_busy(toolkit):
        raise NoTarget
    return pick(candidates, fault.draws[0])


def start_operation(toolkit: FaultToolkit, kind: str, node_name: str, work: Coroutine[Any, Any, None]) -> None:
    """Run `work` in the operator's process. It counts against `CONCURRENT_OPERATIONS_MAX` until it is done.

    `kind` is the name of the fault, and `node_name` is the node that joins or leaves.
    """

    async def run_operation() -> None:
        await work
        del toolkit.membership_operations[node_name]
        toolkit.cluster.transcript.note("operator", f"{kind} {node_name}: done")

    toolkit.membership_operations[node_name] = kind
    toolkit.loop.start(toolkit.operator, run_operation(), f"{kind} {node_name}")


# -- the operator's work -----------------------------------------------------------------------------------------------


def _is_member(cluster: SimCluster, name: str) -> bool:
    return any(member.node == name for member in cluster.shard_map().members)


async def rebalance_after_join(cluster: SimCluster, name: str) -> None:
    """Wait until the node is a member, then request a rebalance so that it receives replicas."""
    while not _is_member(cluster, name):
        await asyncio.sleep(RETRY_S)
    while not await _call_any_node(cluster, "Rebalance", node_pb2.RebalanceRequest()):
        await asyncio.sleep(RETRY_S)


async def _set_replicas(cluster: SimCluster, replicas: int) -> None:
    while not await _call_any_node(cluster, "SetReplicas", node_pb2.SetReplicasRequest(replicas=replicas)):
        await asyncio.sleep(RETRY_S)
    cluster.replication_factor = replicas


async def drain_and_remove(cluster: SimCluster, name: str) -> None:
    """Drain a member, wait until it holds no replicas, remove it, and take its machine away.

    The cluster refuses a drain while too many nodes are down. Every refusal is retried, so one that never ends is
    reported when the run fails to converge.
    """
    while not await _call_any_node(cluster, "Drain", node_pb2.DrainRequest(node=name)):
        await asyncio.sleep(RETRY_S)
    # The cluster lets a member go that is down. Its fragments would be lost outside the budget for damage.
    while shards_on(cluster.shard_map(), name) or intact_fragments(cluster.hosts[name]):
        await asyncio.sleep(RETRY_S)
    await cluster.wait_for_sidecars()
    await _remove(cluster, name)
    cluster.retire(name)


async def _remove(cluster: SimCluster, name: str) -> None:
    """Request the member's removal until it has left the map. Its replicas are rebuilt meanwhile.

    Then wait until the sidecars of the other nodes have caught up, and stop counting the member as lost.
    """
    while _is_member(cluster, name):
        await _call_any_node(cluster, "Remove", node_pb2.RemoveRequest(node=name))
        await asyncio.sleep(RETRY_S)
    await cluster.wait_for_sidecars()
    cluster.lost_nodes.discard(name)


async def _call_any_node(cluster: SimCluster, method: str, request: Message) -> bool:
    """Call the RPC `method` on each node in turn until one answers. Return True on success and False on a refusal.

    A refusal is MEMBER_BUSY or INVALID_ARGUMENT. After any other error or a timeout, the next node is tried, and there
    is no limit on the number of rounds.
    """
    while True:
        for host in list(cluster.hosts.values()):
            channel = SimChannel(cluster.network, host.address)
            try:
                await channel.call("Node", method, request, timeout_s=CALL_TIMEOUT_S)
                return True
            except TenfoldError as error:
                if error.code in (Code.MEMBER_BUSY, Code.INVALID_ARGUMENT):
                    cluster.transcript.note("operator", f"{method}: {error.message}")
                    return False
            except ChannelBroken, TimeoutError:
                pass
            finally:
                await channel.close()
        await asyncio.sleep(RETRY_S)
