"""The faults of a node's disk."""

from __future__ import annotations

import asyncio

from tenfold.chaos.base.convergence import wait_until_converged
from tenfold.chaos.nemesis.effects import Effect, Step
from tenfold.chaos.nemesis.fault import DelayFault, RuleFault
from tenfold.chaos.nemesis.faults.process import Kill
from tenfold.chaos.nemesis.schedules.rounds import LEAD_IN_S, STEP_TIMEOUT_S, FaultRounds
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.local.health import voters_by_shard
from tenfold.cluster.types import META_SHARD


class SlowDisk(DelayFault):
    kind = Kind.SLOW_DISK


class DiskFull(RuleFault):
    kind = Kind.DISK_FULL
    effects = Effect.BLOCKS_WRITES
    noun = "full disk"
    undo_step = "make-room"


class DiskLosses(FaultRounds):
    """Kills a node that has data, deletes it, restarts it empty, and waits until its replicas are rebuilt."""

    steps = (
        Step(
            "refill",
            "A node with an empty disk rebuilt its replicas from the other nodes.",
            Effect.KILLS | Effect.DAMAGES_FILES,
        ),
    )
    evidence = first_sign = "refill"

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


class Wipe(Kill):
    """Kill nodes, and start them again with empty disks."""

    name = "wipe"
    meaning = "The node was killed, and came back with an empty disk."
    effects = Effect.KILLS | Effect.DAMAGES_FILES
    noun = "wiped disk"
    rounds = DiskLosses

    async def inject(self) -> None:
        await self.target.wipe(self.nodes)
