"""The faults that change the members of a cluster, or its replication factor.

To destroy a node is to kill it and delete its data. To drain a node is to move its replicas to other nodes.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from tenfold.chaos.nemesis.effects import Effect, Step
from tenfold.chaos.nemesis.fault import Fault
from tenfold.chaos.nemesis.schedules.rounds import STEP_TIMEOUT_S, FaultRounds
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.health import changing_shards, voters_by_shard

if TYPE_CHECKING:
    from tenfold.cluster.local.local_cluster import LocalCluster

NODES_ADDED = 2
"""A round of membership changes removes two nodes, so it adds two first."""
REPAIRED_VOTERS_MIN = 3
"""A shard counts as repaired with this many voters, even if the replication factor is higher."""
POLL_S = 0.25
REPLICAS_ADDED = 2
KILL_DELAY_S_MAX = 2.0
DESTROYED_NOTE = "permanently"
REPAIR_STEP = "repair"
"""The wait until other nodes have replaced a destroyed one."""


class MembershipChanges(FaultRounds):
    """Adds two nodes and rebalances. Then destroys one node, waits for the repair, drains another, and removes both."""

    steps = (
        Step("add", "New nodes joined the cluster.", Effect.MOVES_REPLICAS, summary_noun="cluster expansion"),
        Step(
            "rebalance", "Replicas were spread evenly over the nodes.", Effect.MOVES_REPLICAS, summary_noun="rebalance"
        ),
        Step("drain", "The node's replicas moved to other nodes.", Effect.MOVES_REPLICAS, summary_noun="drain"),
        Step("remove", "The node was removed from the cluster.", Effect.STOPS_CLEANLY, summary_noun="node removal"),
    )
    evidence = "drain"

    async def run_round(self) -> None:
        cluster = self._cluster
        steps = self._steps
        added = await steps.run("add", f"{NODES_ADDED} nodes", cluster.add(NODES_ADDED), within_s=STEP_TIMEOUT_S)
        await steps.run("rebalance", ", ".join(added), self._disturbed(cluster.rebalance()), within_s=STEP_TIMEOUT_S)
        # A sample of only two nodes would draw fewer random numbers, and so change the later rounds of every seed.
        shuffled_nodes = self._random.sample(cluster.nodes, len(cluster.nodes))
        dead, leaving = shuffled_nodes[:2]
        self._keep_log(dead)
        async with self._restoring_files(dead):
            await steps.run("kill", dead, cluster.destroy(dead), note=DESTROYED_NOTE)
            repair = wait_for_repair(cluster, dead, self._progress)
            await steps.run(REPAIR_STEP, dead, repair, within_s=STEP_TIMEOUT_S)
            await steps.run("remove", dead, cluster.remove(dead, allow_loss=True), within_s=STEP_TIMEOUT_S)
        await steps.run("drain", leaving, self._disturbed(cluster.drain(leaving)), within_s=STEP_TIMEOUT_S)
        self._keep_log(leaving)
        await steps.run("remove", leaving, cluster.remove(leaving), within_s=STEP_TIMEOUT_S)

    def _disturbed(self, move: Awaitable[object]) -> Awaitable[object]:
        return move if self.ambush is None else self.ambush.partition_during(move)


async def wait_for_repair(cluster: LocalCluster, dead: str, progress: Callable[[str], None]) -> None:
    """Wait until no replica is on `dead`, no replica is moving, and every shard has enough voters."""
    while True:
        try:
            shard_map = await cluster.fetch_shard_map()  # Unlike `shard_map`, it does not fall back to the initial map.
        except TenfoldError as error:  # no node can answer at the moment
            progress(error.message)
        else:
            voters_min = min(shard_map.replication_factor, REPAIRED_VOTERS_MIN)
            is_replicated = all(len(nodes) >= voters_min for nodes in voters_by_shard(shard_map).values())
            is_vacated = all(replica.node != dead for shard in shard_map.shards for replica in shard.replicas)
            if is_vacated and is_replicated and not changing_shards(shard_map):
                return
        await asyncio.sleep(POLL_S)


class Members(Fault):
    """Add, destroy, drain and remove nodes."""

    name = "members"
    rounds = MembershipChanges


class ReplicationChanges(FaultRounds):
    """Raises the replication factor by up to two and lowers it again. A node is killed during each change."""

    steps = (
        Step(
            "replicas",
            "The replication factor changed to this number.",
            Effect.MOVES_REPLICAS,
            summary_noun="replication change",
        ),
    )
    evidence = "replicas"

    async def run_round(self) -> None:
        original = (await self._cluster.shard_map()).replication_factor
        for replicas in (min(original + REPLICAS_ADDED, len(self._cluster.nodes)), original):
            await self._steps.run("replicas", str(replicas), self._change(replicas), within_s=2 * STEP_TIMEOUT_S)

    async def _change(self, replicas: int) -> None:
        """Request the change, interrupt it with a kill, and wait until it is complete."""
        cluster = self._cluster
        await cluster.set_replicas(replicas, wait=False)
        await asyncio.sleep(self._random.uniform(0, KILL_DELAY_S_MAX))
        node = self._random.choice(cluster.nodes)
        await self._steps.run("kill", node, cluster.kill(node))
        await asyncio.sleep(self._random.uniform(0, KILL_DELAY_S_MAX))
        await self._restart_and_recover(node)
        await cluster.set_replicas(replicas)


class Replicas(Fault):
    """Change the replication factor, and kill a node meanwhile."""

    name = "replicas"
    rounds = ReplicationChanges
