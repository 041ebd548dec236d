"""The schedule of faults that run in rounds over a whole local cluster, such as a rolling restart.

A round is a fixed sequence of steps, which is repeated while the workloads run. The cluster moves and repairs its
replicas by itself. A round only requests a change and waits for it, so there is nothing to undo. At the end of a round,
the cluster has as many nodes as before, and every shard is fully replicated.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING, Protocol

from tenfold.chaos.base.convergence import wait_until_converged
from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.effects import Step
from tenfold.chaos.nemesis.failover import FailoverObserver
from tenfold.chaos.nemesis.faults.holders import ZoneHolders
from tenfold.chaos.nemesis.steps import FaultLog, StepRunner

if TYPE_CHECKING:
    from tenfold.cluster.local.local_cluster import LocalCluster

STEP_TIMEOUT_S = 120.0
ELECTION_WAIT_S = 30.0
"""It outlasts the time in which a majority must answer, so `cluster-available` judges a shard that needs longer."""
POLL_S = 0.1
LEAD_IN_S = 2.5
"""How long the clients write before a fault that can destroy data, so that there is something to lose."""


class RoundAmbush(Protocol):
    """The part of `ambush.Ambush` that rounds use."""

    async def freeze(self, nodes: Sequence[str], situation: Situation) -> None: ...

    async def partition_during(self, move: Awaitable[object]) -> None: ...


class FaultRounds:
    """The base class of faults that run in rounds. A subclass implements `run_round`."""

    steps: tuple[Step, ...] = ()
    """The steps that only these rounds record."""
    evidence: str
    """The step whose success shows that the fault has run."""
    kill_note = ""
    """The note of the kill with which a round begins, if the reports count that kill as this fault."""
    weight = 1.0
    """Its share of a run's duration, relative to that of all scheduled faults together."""
    round_s = 0.0
    """About how long a round takes, if that is much more than one fault with its recovery."""
    repeats_idle = False
    """Whether one more round follows while the workloads are idle."""
    is_slow_under_load = False
    """Whether many workloads should rest for all its rounds, because they would starve its checks."""
    is_brief = False
    """Whether a round omits the waits that only give further checks their occasion. The clients have written before."""
    follows_schedule = False
    """Whether the clients have been writing during other faults."""
    probes: FailoverObserver | None = None
    """The probes for which a subclass may stage its faults."""
    pending_sync_probes: FailoverObserver | None = None
    """The probes of `Moment.PENDING_SYNCS`, which a power cut stages."""
    ambush: RoundAmbush | None = None
    """Aims its faults, if the cluster allows that."""
    zone_holders: ZoneHolders | None = None
    """The lock workload, if the run has it."""
    has_extensions = True
    """Whether a workload uses more than the core services, which may fail over more slowly."""
    must_end: Callable[[], bool] = staticmethod(lambda: False)
    """Returns whether no further round may start."""
    exercise: Callable[[], Awaitable[None]] = staticmethod(lambda: asyncio.sleep(0))
    """Runs the generated steps that are due after a fault, if the run has a budget for them."""
    resting: Callable[[], AbstractContextManager[None]] = nullcontext
    """Lets the clients rest, if the run shares the host among many."""
    crashed_nodes: Container[str] = ()
    """The nodes that have crashed so far. A round does not wait for one that is down."""

    @classmethod
    def has_begun_with(cls, step: str, note: str | None, joint_fault: str | None) -> bool:
        """Return whether a recorded step shows that the fault has hit the cluster, even if its round never ends."""
        is_own_step = step == cls.evidence or any(step == own.name for own in cls.steps)
        return is_own_step or joint_fault == cls.evidence or (bool(note) and note == cls.kill_note)

    def __init__(
        self,
        cluster: LocalCluster,
        recorder: FaultLog,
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
            if (rounds and completed >= rounds) or self.must_end():
                return
            if not rounds and loop.time() >= end:
                return

    async def run_round(self) -> None:
        """Inject the fault once and wait until the cluster has recovered. Raises RecoveryError."""
        raise NotImplementedError

    def _restoring_files(self, node: str) -> AbstractAsyncContextManager[None]:
        """Return a context for destroying a node, at whose end its blob files are restored."""
        from tenfold.chaos.nemesis.blob_files import restoring_files  # The help of the commands loads this module.

        return restoring_files(self._cluster, self._recorder, node)

    async def _restart_and_recover(self, *nodes: str) -> None:
        """Start killed nodes, and wait until the cluster is healthy."""
        for node in nodes:
            await self._steps.run("restart", node, self._cluster.restart(node, wait=False))
        await self._wait_until_converged()
        for node in nodes:
            self._steps.record_recovery(node)

    async def _wait_for_leaders(self) -> None:
        """Give the running nodes the time to elect a leader for every shard."""
        shards = len((await self._cluster.shard_map()).shards)
        with suppress(TimeoutError):
            async with asyncio.timeout(ELECTION_WAIT_S):
                while len(await self._cluster.leaders()) < shards:
                    await asyncio.sleep(POLL_S)

    async def _wait_until_converged(self) -> None:
        await wait_until_converged(self._cluster, STEP_TIMEOUT_S, self.crashed_nodes)
