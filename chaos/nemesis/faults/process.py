"""The faults that take a majority of the nodes down at once: `kill-all`, and `power`, which also loses unsynced data.

The history has an ordinary `kill` and `restart` for each node, so that every checker knows that the node was down. The
`value` of those kills names the fault. One event of that name, without a node, follows when all the nodes are dead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from itertools import cycle
from random import Random

from tenfold.chaos.base.convergence import wait_until_converged
from tenfold.chaos.nemesis.schedules.random import KILL_ALL, POWER
from tenfold.chaos.nemesis.schedules.rounds import LEAD_IN_S, STEP_TIMEOUT_S, FaultRounds
from tenfold.cluster.local.power import cut_power, power_cut_mode
from tenfold.cluster.protocols import PowerCutMode

AFTERMATH_S = 1.0
"""How long the clients go on after the last recovery, so that they can meet what it has left."""


class MassKills(FaultRounds):
    """Kills all nodes in one round and a majority in the next, and starts them again."""

    weight = 0.25
    fault = KILL_ALL
    _victim_counts: Iterator[int]

    async def run(self, duration_s: float, rounds: int = 0) -> None:
        self._victim_counts = cycle(self._sizes())
        await super().run(duration_s, rounds)
        await asyncio.sleep(AFTERMATH_S)

    def _sizes(self) -> list[int]:
        """Return how many nodes the successive rounds hit."""
        nodes = len(self._cluster.nodes)
        return [nodes, nodes // 2 + 1]

    async def run_round(self) -> None:
        cluster = self._cluster
        await asyncio.sleep(LEAD_IN_S)
        nodes = sorted(self._random.sample(cluster.nodes, next(self._victim_counts)))
        note = await self._steps.run_on_all("kill", nodes, self._take_down(nodes), fault=self.fault)
        self._steps.record_joint_fault(self.fault, nodes, note)
        await self._steps.run_on_all("restart", nodes, cluster.restart(*nodes))
        await wait_until_converged(cluster, STEP_TIMEOUT_S)
        for node in nodes:
            self._steps.record_recovery(node)

    async def _take_down(self, nodes: Sequence[str]) -> str:
        """Inject the fault, and return a note on what it did."""
        await self._cluster.kill(*nodes)
        return "killed at once"


class PowerCuts(MassKills):
    """Cuts the power of all nodes, a majority and one node in turn. Every cut but the first may tear a write."""

    fault = POWER
    _tears_writes = False

    @property
    def _nodes_sync(self) -> bool:
        return power_cut_mode(self._cluster.launcher) is PowerCutMode.SYNC

    def _sizes(self) -> list[int]:
        # Without syncs, all nodes must go back to the same moment. Otherwise one knows of a commit that the others have
        # forgotten, and stops at an assertion of Raft before the loss can be read back.
        return [*super()._sizes(), 1] if self._nodes_sync else [len(self._cluster.nodes)]

    async def _take_down(self, nodes: Sequence[str]) -> str:
        launcher = self._cluster.launcher
        launcher.require_processes(nodes)  # The restart would hide that a node had crashed by itself.
        # Its own generator keeps the number of unsynced files from changing the victims of later rounds.
        tearing = Random(self._random.random()) if self._tears_writes else None
        lost_bytes = await cut_power(launcher, nodes, tearing)
        self._tears_writes = self._nodes_sync
        return f"{lost_bytes:,} unsynced bytes were discarded"


JOINT_ROUNDS: dict[str, type[FaultRounds]] = {KILL_ALL: MassKills, POWER: PowerCuts}
