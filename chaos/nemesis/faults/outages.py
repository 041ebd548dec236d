"""The faults that take many nodes down at once: `kill-all` and `power`.

Their rounds record an ordinary `kill` and `restart` for each node, so that every checker knows that the node was down.
Both are joint faults: their kills name them, and one event without a node follows when all are dead.
"""

import asyncio
from collections.abc import Iterator, Sequence
from itertools import cycle
from random import Random

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.effects import Effect, Step
from tenfold.chaos.nemesis.failover import Failover, prepare_moment
from tenfold.chaos.nemesis.fault import Fault
from tenfold.chaos.nemesis.faults.process import Kill
from tenfold.chaos.nemesis.schedules.rounds import LEAD_IN_S, FaultRounds
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.local.power import cut_power, power_cut_mode
from tenfold.cluster.protocols import PowerCutMode
from tenfold.cluster.topology import Topology

HEAD_START_S = 2.0
"""After all nodes were down, one runs alone for this long, so that clients reach a node without a majority."""
WITHOUT_MINORITY_S_MIN = 1.0
"""The last node then stays down for at least this long after the others have elected leaders."""
REPLICAS_MIN = 3
PENDING_SYNCS = 2
"""For how many slow syncs the probes write before a staged power cut."""
AFTERMATH_S = 1.0
"""How long the clients keep running after the last recovery, so that they notice any damage that it has left."""


class MassKills(FaultRounds):
    """Kills all nodes in one round and a majority in the next, and starts them again. A majority must serve alone."""

    weight = 0.25
    repeats_idle = True
    steps: tuple[Step, ...] = (
        Step(
            "kill-all",
            "A majority of the nodes, or all, were killed at once. Their unsynced writes stayed in the page cache.",
            Effect.KILLS,
            noun="majority kill",
        ),
    )
    evidence = "kill-all"
    aims: Sequence[Situation | None] = (None, Situation.CRASH_IN_FLUSH, Situation.CRASH_BEFORE_SYNC)
    """The moments that the successive rounds wait for."""
    _victim_counts: Iterator[int]
    _next_aims: Iterator[Situation | None]

    async def run(self, duration_s: float, rounds: int = 0) -> None:
        self._victim_counts = cycle(self._sizes())
        self._next_aims = cycle(self.aims)
        await super().run(duration_s, rounds)
        await asyncio.sleep(AFTERMATH_S)

    @property
    def _needs_lead_in(self) -> bool:
        return not self.is_brief

    def _sizes(self) -> list[int]:
        """Return how many nodes the successive rounds hit."""
        nodes = len(self._cluster.nodes)
        return [nodes, nodes // 2 + 1]

    async def run_round(self) -> None:
        if self._needs_lead_in:
            await asyncio.sleep(LEAD_IN_S)
        nodes = sorted(self._random.sample(self._cluster.nodes, next(self._victim_counts)))
        await self._kill_and_restart(nodes)
        await self._wait_until_converged()
        for node in nodes:
            self._steps.record_recovery(node)

    async def _kill_and_restart(self, nodes: Sequence[str]) -> None:
        await self._aim_at(nodes)
        note = await self._steps.run_on_all("kill", nodes, self._take_down(nodes), joint_fault=self.evidence)
        self._steps.record_joint_fault(self.evidence, nodes, note)
        await self._restart(nodes)

    async def _aim_at(self, nodes: Sequence[str]) -> None:
        if self.ambush is not None and (situation := next(self._next_aims)):
            await self.ambush.freeze(nodes, situation)

    async def _restart(self, nodes: Sequence[str]) -> None:
        cluster = self._cluster
        if len(nodes) < len(cluster.nodes) or len(nodes) == 1 or self.is_brief:
            await self._steps.run_on_all("restart", nodes, cluster.restart(*nodes, wait=False))
        elif min(len(nodes), cluster.settings.replication_factor) < REPLICAS_MIN:
            await self._steps.run_on_all("restart", nodes, self._restart_one_first(nodes))
        else:
            *majority, last = nodes
            await self._steps.run_on_all("restart", majority, self._restart_one_first(majority))
            await self._restart_late(last)

    async def _restart_late(self, node: str) -> None:
        """Let the other nodes serve without one that they have not heard from since their start."""
        await self._wait_for_leaders()
        await asyncio.gather(self.exercise(), asyncio.sleep(WITHOUT_MINORITY_S_MIN))
        await self._steps.run("restart", node, self._cluster.restart(node, wait=False))

    async def _restart_one_first(self, nodes: Sequence[str]) -> None:
        first, *others = nodes
        await self._cluster.restart(first, wait=False)
        await asyncio.sleep(HEAD_START_S)
        await self._cluster.restart(*others, wait=False)

    async def _take_down(self, nodes: Sequence[str]) -> str:
        """Inject the fault, and return a note on what it did."""
        await self._cluster.kill(*nodes)
        return "killed at once"


class KillAll(Fault):
    """Kill all nodes, or a majority, at once."""

    name = "kill-all"
    rounds = MassKills


class PowerCuts(MassKills):
    """Cuts the power of all nodes, a majority and one node in turn. A cut tears the unsynced writes.

    With probes, the first cut hits while the followers' syncs are slow, and the old leader returns last.
    """

    steps = ()
    evidence = "power"
    aims = (Situation.CRASH_BEFORE_SYNC, Situation.CRASH_IN_FLUSH, Situation.CRASH_BEFORE_SYNC, None)

    @property
    def _nodes_sync(self) -> bool:
        return power_cut_mode(self._cluster.launcher) is PowerCutMode.SYNC

    @property
    def _needs_lead_in(self) -> bool:
        """After other faults there is old data to lose, and the probes write the new."""
        return super()._needs_lead_in and not (self.follows_schedule and self.pending_sync_probes)

    def _sizes(self) -> list[int]:
        # Without syncs, all nodes must go back to the same moment. Otherwise one knows of a commit that the others have
        # forgotten, and stops at an assertion of Raft before the loss can be read back.
        return [*super()._sizes(), 1] if self._nodes_sync else [len(self._cluster.nodes)]

    async def _kill_and_restart(self, nodes: Sequence[str]) -> None:
        """Stage `Moment.PENDING_SYNCS` once. A leader that returned in time would hide a loss with its own copy."""
        cluster = self._cluster
        probes, self.pending_sync_probes = self.pending_sync_probes, None
        failover = None
        if probes is not None:
            failover = await prepare_moment(cluster, probes, Topology.of(await cluster.shard_map()).election_timeout_s)
        if failover is None:
            await super()._kill_and_restart(nodes)
            return
        cut = self._cut_during_syncs(nodes, failover)
        note = await self._steps.run_on_all("kill", nodes, cut, joint_fault=self.evidence)
        self._steps.record_joint_fault(self.evidence, nodes, note)
        followers = [node for node in nodes if node != failover.node]
        await self._steps.run_on_all("restart", followers, self._restart_one_first(followers))
        await failover.wait_for_successors(cluster)
        await self._restart_late(failover.node)

    async def _cut_during_syncs(self, nodes: Sequence[str], failover: Failover) -> str:
        followers = tuple(node for node in nodes if node != failover.node)
        delay_s = failover.tolerable_delay_s
        async with self._cluster.faults.add(Rule(Kind.SLOW_DISK, followers, amount_s=delay_s)):
            await asyncio.sleep(PENDING_SYNCS * delay_s)
            await self._aim_at([failover.node])  # Its next write follows an acknowledgement.
            note = await self._take_down(nodes)
        failover.note_injection()
        return f"{note}; syncs took {delay_s:g} s except on the leader {failover.node}, which returns last"

    async def _take_down(self, nodes: Sequence[str]) -> str:
        launcher = self._cluster.launcher
        launcher.require_processes(nodes)  # The restart would hide that a node had crashed by itself.
        # Its own generator keeps the number of unsynced files from changing the victims of later rounds.
        tearing = Random(self._random.random()) if self._nodes_sync else None
        lost_bytes = await cut_power(launcher, nodes, tearing)
        return f"{lost_bytes:,} unsynced bytes were discarded"


class PowerCut(Kill):
    """Cut the power of nodes, which also loses their unsynced data."""

    name = "power"
    meaning = "The nodes were killed at once, and lost what they had not synced to their logs and blob files."
    effects = Effect.KILLS | Effect.LOSES_UNSYNCED_DATA
    noun = "power cut"
    rounds = PowerCuts

    async def inject(self) -> None:
        await self.target.cut_power(self.nodes)
