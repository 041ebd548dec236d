"""Aims faults at the short moments in which recovery is hardest, which faults at random times almost never hit.

A crash waits until a node has frozen at a trap (cluster/local/traps.py). A partition waits until a shard has a learner,
a new replica that does not vote yet. If the moment does not come in time, a crash happens anyway. Only a moment that
was really hit is counted.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from random import Random

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.faults.disk import SlowDisk
from tenfold.chaos.nemesis.faults.network import Partition
from tenfold.chaos.nemesis.faults.process import Kill
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.traps import Trap
from tenfold.cluster.types import META_SHARD

FAILPOINTS = {
    Situation.CRASH_BEFORE_SYNC: ("sync.before",),
    Situation.CRASH_IN_FLUSH: ("flush.before", "flush.after"),
    Situation.CRASH_IN_SNAPSHOT: ("install.chunk", "install.before", "install.switched", "install.cleaned"),
}
TRAP_WAIT_S = 2.0
POLL_S = 0.02
LEARNER_WAIT_S = 5.0
PARTITION_S = 3.0
"""Long enough for the other voters to elect a leader."""


class Ambush:
    """Aims the faults of a cluster whose nodes have traps. `record` gets each hit, with its node and a sentence."""

    def __init__(
        self,
        nemesis: Nemesis,
        cluster: LocalCluster,
        seed: int,
        record: Callable[[Situation, str, str], None],
        *,
        may_partition: bool,
    ) -> None:
        self.nemesis = nemesis
        self._cluster = cluster
        self._random = Random(f"{seed}/ambush")
        self._record = record
        self._may_partition = may_partition

    @asynccontextmanager
    async def trapping(self, nodes: Sequence[str], situation: Situation) -> AsyncIterator[list[str]]:
        """Set traps, run the block, and wait for one to spring. The list then has the nodes that must be killed."""
        failpoint = self._random.choice(FAILPOINTS[situation])
        traps = {node: Trap(self._cluster.layout.node_directory(node), failpoint) for node in nodes}
        frozen: list[str] = []
        try:
            yield frozen
            for _ in range(round(TRAP_WAIT_S / POLL_S)):
                await asyncio.sleep(POLL_S)
                if any(trap.has_sprung for trap in traps.values()):
                    break
        except BaseException:  # No fault will follow, and a frozen node would never heal.
            if abandoned := [node for node, trap in traps.items() if trap.withdraw()]:
                await self._cluster.kill(*abandoned)
            raise
        frozen += [node for node, trap in traps.items() if trap.withdraw()]
        for node in frozen:
            self._record(situation, node, f"{node} was stopped at the failpoint {failpoint}")

    async def freeze(self, nodes: Sequence[str], situation: Situation) -> None:
        """Wait until one of the nodes is frozen in the situation. The caller must then kill them all."""
        async with self.trapping(nodes, situation):
            pass

    async def partition_during(self, move: Callable[[], Awaitable[object]], new_nodes: Sequence[str]) -> None:
        """Move replicas to empty nodes. If partitions were requested, cut a leader off together with its learners.

        Those make a majority only for a leader that miscounts. The new nodes' disks stall until the partition is in
        place, because a learner would otherwise become a voter within milliseconds.
        """
        if not self._may_partition:
            await move()
            return
        nemesis = self.nemesis
        stall = SlowDisk(nemesis.target, new_nodes, Entry(SlowDisk.name, amount_s=2 * LEARNER_WAIT_S))
        await stall.inject()  # These nodes serve nothing yet, so the history needs no excuse for it.
        moving = asyncio.ensure_future(move())
        try:
            if leader := await self._wait_for_leader_with_learner():
                others = tuple(node for node in self._cluster.nodes if node not in (leader, *new_nodes))
                partition = Partition(nemesis.target, [leader], Entry(Partition.name, peers=others))
                await nemesis.inject(partition)
                self._record(Situation.PARTITION_IN_MOVE, leader, f"{leader} could reach only its learners")
                await stall.undo()
                await asyncio.sleep(PARTITION_S)
                await nemesis.undo(partition)
            await stall.undo()
            await moving
            if leader:
                await nemesis.recover(partition)
        finally:
            await cancel_and_wait([moving])
            await stall.undo()

    async def _wait_for_leader_with_learner(self) -> str | None:
        with suppress(TimeoutError):
            async with asyncio.timeout(LEARNER_WAIT_S):
                while True:
                    for status in await self._cluster.status():
                        for replica in status.reply.replicas if status.reply else ():
                            has_learner = replica.learners and replica.configuration_applied and not replica.outgoing
                            if replica.role == "leader" and replica.shard != META_SHARD and has_learner:
                                return status.node
                    await asyncio.sleep(POLL_S)
        return None


class AimedKill(Kill):
    """Kills a node while it flushes its state, and again if it needs a snapshot after its restart."""

    def __init__(self, ambush: Ambush, node: str) -> None:
        super().__init__(ambush.nemesis.target, [node])
        self._ambush = ambush

    async def inject(self) -> None:
        await self._ambush.freeze(self.nodes, Situation.CRASH_IN_FLUSH)
        await super().inject()

    async def undo(self) -> None:
        async with self._ambush.trapping(self.nodes, Situation.CRASH_IN_SNAPSHOT) as frozen:
            await super().undo()
        if frozen:
            await super().inject()
            await super().undo()
