"""Faults that run in rounds over the whole cluster: placement changes, rolling restarts, lost disks and zones.

A round is a fixed sequence of steps, which is repeated while the workloads run. The cluster moves and repairs its
replicas by itself. A round only requests a change and waits for it, so there is nothing to undo. At the end of a round,
the cluster has as many nodes as before, and every shard is fully replicated.

To destroy a node is to kill it and delete its data. To drain a node is to move its replicas to other nodes.

The steps are recorded in the history, the log of the chaos run, under short names: `roll` is the clean restart of one
node, and `refill` is the wait until a node with an empty disk has its replicas again.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable

from tenfold.chaos.base.convergence import wait_until_converged
from tenfold.chaos.nemesis.schedules.random import ROLL
from tenfold.chaos.nemesis.schedules.staged import FailoverObserver, stage_failover
from tenfold.chaos.nemesis.steps import StepRunner
from tenfold.chaos.selftest.history import Recorder
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.health import changing_shards, voters_by_shard
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.ring.zones import ZONE_PREFIX
from tenfold.cluster.types import META_SHARD

NODES_ADDED = 2
"""A round of membership changes removes two nodes, so it adds two first."""
REPAIRED_VOTERS_MIN = 3
"""A shard counts as repaired with this many voters, even if the replication factor is higher."""
STEP_TIMEOUT_S = 120.0
POLL_S = 0.25
REPLICAS_ADDED = 2
ZONE_OUTAGE_S = 10.0
"""Long enough for Postgres to fail over too."""
KILL_DELAY_S_MAX = 2.0
LEAD_IN_S = 2.5
"""How long the clients write before a fault that can destroy data, so that there is something to lose."""


class FaultRounds:
    """The base class of faults that run in rounds. A subclass implements `run_round`."""

    weight = 1.0
    """Its share of a run's duration, relative to that of all scheduled faults together."""
    probes: FailoverObserver | None = None
    """The probes for which a subclass may stage its faults."""

    def __init__(
        self,
        cluster: LocalCluster,
        recorder: Recorder,
        seed: int = 0,
        progress: Callable[[str], None] = lambda line: None,
        keep_log: Callable[[str], None] = lambda node: None,
    ) -> None:
        """Prepare the rounds. `seed` determines their random choices, such as the nodes that they hit.

        `progress` is called with one line per step. `keep_log` is called with the name of a node, to save its log
        before its directory is deleted.
        """
        self._cluster = cluster
        self._progress = progress
        self._keep_log = keep_log
        self._recorder = recorder
        self._steps = StepRunner(recorder, progress)
        # All kinds of rounds use this prefix. Changing it would change the choices of every seed.
        self._random = random.Random(f"members/{seed}")

    async def run(self, duration_s: float, rounds: int = 0) -> None:
        """Run `rounds` rounds. If that is 0, run at least one, and as many as start within `duration_s`.

        Raises RecoveryError if a step fails.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + duration_s
        completed = 0
        while True:
            await self.run_round()
            completed += 1
            self._progress(f"rounds completed: {completed}")
            if rounds and completed >= rounds:
                return
            if not rounds and loop.time() >= end:
                return

    async def run_round(self) -> None:
        """Inject the fault once and wait until the cluster has recovered. Raises RecoveryError."""
        raise NotImplementedError

    async def _restart_and_recover(self, *nodes: str) -> None:
        """Start killed nodes, and wait until the cluster is healthy."""
        for node in nodes:
            await self._steps.run("restart", node, self._cluster.restart(node))
        await wait_until_converged(self._cluster, STEP_TIMEOUT_S)
        for node in nodes:
            self._steps.record_recovery(node)


class RollingRestarts(FaultRounds):
    """Restarts every node cleanly, one at a time. Clients must see no errors."""

    async def run_round(self) -> None:
        for node in self._cluster.nodes:
            failover = None
            if self.probes is not None:
                failover = await stage_failover(self._cluster, node, self.probes, is_clean=True)
                await failover.confirm_leader(self._cluster)
                failover.injected_at = time.monotonic()
            restart = await self._steps.run(ROLL, node, self._cluster.rolling_restart(node), within_s=STEP_TIMEOUT_S)
            if failover is not None:
                failover.end(failover.shards)  # No leadership outlasts a restart.
            if restart.killed:
                self._progress(f"{node} did not stop in time and was killed")


class DiskLosses(FaultRounds):
    """Kills a node that has data, deletes it, restarts it empty, and waits until its replicas are rebuilt."""

    async def run(self, duration_s: float, rounds: int = 0) -> None:
        await asyncio.sleep(LEAD_IN_S)
        await super().run(duration_s - LEAD_IN_S, rounds)

    async def run_round(self) -> None:
        voters = voters_by_shard(await self._cluster.shard_map())
        holders = {node for shard, nodes in voters.items() if shard != META_SHARD for node in nodes}
        node = self._random.choice([node for node in self._cluster.nodes if node in holders])
        self._keep_log(node)
        await self._steps.run("kill", node, self._cluster.destroy(node), note="its disk is deleted")
        await self._steps.run("restart", node, self._cluster.restart(node))
        await self._steps.run("refill", node, wait_until_converged(self._cluster, STEP_TIMEOUT_S))


class MembershipChanges(FaultRounds):
    """Adds two nodes and rebalances. Then destroys one node, waits for the repair, drains another, and removes both."""

    async def run_round(self) -> None:
        cluster = self._cluster
        steps = self._steps
        replication_factor = (await cluster.shard_map()).replication_factor
        added = await steps.run("add", f"{NODES_ADDED} nodes", cluster.add(NODES_ADDED), within_s=STEP_TIMEOUT_S)
        await steps.run("rebalance", ", ".join(added), cluster.rebalance(), within_s=STEP_TIMEOUT_S)
        # A sample of only two nodes would draw fewer random numbers, and so change the later rounds of every seed.
        shuffled_nodes = self._random.sample(cluster.nodes, len(cluster.nodes))
        dead, leaving = shuffled_nodes[:2]
        self._keep_log(dead)
        await steps.run("kill", dead, cluster.destroy(dead), note="permanently")
        await steps.run("repair", dead, self._wait_for_repair(dead, replication_factor), within_s=STEP_TIMEOUT_S)
        await steps.run("remove", dead, cluster.remove(dead), within_s=STEP_TIMEOUT_S)
        await steps.run("drain", leaving, cluster.drain(leaving), within_s=STEP_TIMEOUT_S)
        self._keep_log(leaving)
        await steps.run("remove", leaving, cluster.remove(leaving), within_s=STEP_TIMEOUT_S)

    async def _wait_for_repair(self, dead: str, replication_factor: int) -> None:
        """Wait until no replica is on `dead`, no replica is moving, and every shard has enough voters."""
        voters_min = min(replication_factor, REPAIRED_VOTERS_MIN)
        while True:
            try:
                # Unlike `shard_map`, this does not fall back to the initial map.
                shard_map = await self._cluster.fetch_shard_map()
            except TenfoldError as error:  # no node can answer at the moment
                self._progress(error.message)
            else:
                is_replicated = all(len(nodes) >= voters_min for nodes in voters_by_shard(shard_map).values())
                is_vacated = all(replica.node != dead for shard in shard_map.shards for replica in shard.replicas)
                if is_vacated and is_replicated and not changing_shards(shard_map):
                    return
            await asyncio.sleep(POLL_S)


class ZoneOutages(FaultRounds):
    """Kills all nodes of each zone in turn. Every shard must have a leader while the zone is down."""

    async def run_round(self) -> None:
        cluster = self._cluster
        # A new cluster may still be moving its metadata shard, and a repair may have crowded a zone.
        await self._steps.run("rebalance", "all zones", cluster.rebalance(), within_s=STEP_TIMEOUT_S)
        for zone in sorted(set(cluster.settings.zones.values()) - {""}):
            target = ZONE_PREFIX + zone
            nodes = cluster.check_node_names([target])
            await asyncio.gather(*(self._steps.run("kill", node, cluster.kill(node), note=target) for node in nodes))
            await self._steps.run("outage", target, self._outlast_outage())
            await self._restart_and_recover(*nodes)

    async def _outlast_outage(self) -> None:
        await asyncio.sleep(ZONE_OUTAGE_S)  # By then, a leader without a majority has stepped down.
        await self._cluster.wait_ready()


class ReplicationChanges(FaultRounds):
    """Raises the replication factor and lowers it again. A node is killed and restarted during each change."""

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


CLUSTER_ROUNDS: dict[str, type[FaultRounds]] = {
    "members": MembershipChanges,
    "rolling": RollingRestarts,
    "disk": DiskLosses,
    "zone": ZoneOutages,
    "replicas": ReplicationChanges,
}
"""The faults of this module, by the names that `--faults` accepts."""
