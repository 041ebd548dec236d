"""Inject faults into nodes and undo them a moment later: kills, pauses, network and disk faults, and clock jumps.

Kills and pauses act on a node's process. The other faults are rules, such as "drop the messages that n1 sends", which
the cluster enforces until they are removed. Every step is recorded in the history, the log of the chaos run.

The victim of a fault is the node that it hits. The cluster can spare a node if every replica set keeps a majority
without it. A recovery is the task that undoes one fault and waits until the victim has caught up.

Invariants:

* At most a minority of any replica set is down. A node counts as down from just before its fault until it has caught
  up again. If only one link is cut, the node that cannot send counts as down.
* Every fault is recorded before it is injected.
* `heal` undoes everything, and callers run it in a `finally` block.

A paused node keeps its connections and its outdated view of the cluster. Clients can still reach a partitioned node.
Both faults last longer than leases and elections.

If the run has probes, some faults are staged for them (`failovers.py`). The victim of a staged kill or pause is cut off
from the other nodes first, as part of the same step.

A fault has the name that the history records, such as `cut-pair`. `schedule.FAULTS_BY_KIND` explains these names.

A draw is a random number in [0, 1) from the schedule. It selects among choices that are known only when the fault is
due, such as the peers of a node, so that the schedule depends on the seed alone.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import permutations
from typing import NamedTuple, Protocol, runtime_checkable

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.nemesis.faults.clock import JUMP_S_MAX, ClockFaults
from tenfold.chaos.nemesis.schedules.random import (
    DELAY_S,
    FAULTS_BY_KIND,
    JITTER_SHARE,
    PlannedFault,
    ReplicaSets,
    choose_victim,
    faults_of_same_kind,
    keeps_majorities,
)
from tenfold.chaos.nemesis.schedules.staged import Failover, FailoverObserver, stage_failover
from tenfold.chaos.nemesis.steps import StepRunner
from tenfold.chaos.selftest.history import Recorder
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.handles import Handle
from tenfold.cluster.faults.kinds import Direction, Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.health import CatchUpGoal, describe_quarantined, voters_by_shard
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.node_client import current_leaders
from tenfold.proto.gen import node_pb2

POLL_S = 0.1
"""How often a recovering node is asked whether it has caught up."""
VICTIM_POLL_S = 0.3
"""How often a fault that is due looks for a node that the cluster can spare."""
RECOVERY_TIMEOUT_S = 60.0
STATUS_TIMEOUT_S = 10.0
"""Long, because a node that seems not to respond cannot be spared, and the workloads may starve this process."""
OVERTIME_S = 4 * STATUS_TIMEOUT_S
"""How long past the end of the run the first fault of a kind may look for a victim. It allows several attempts.

This overtime starts once all nodes are back.
"""
FAULT_DURATION_S = 2.5
"""The minimum duration of every fault except a kill. It is longer than an election and most leases."""
PARTITION_DIRECTIONS = {"cut-in": Direction.IN, "cut-out": Direction.OUT, "cut-off": Direction.BOTH}
UNDO_STEPS = {Kind.PARTITION: "join", Kind.DISK_FULL: "make-room", Kind.LATENCY: "speed-up", Kind.SLOW_DISK: "speed-up"}
"""The names under which the history records the end of a rule."""
DEPOSING_FAULTS = frozenset({"kill", "pause", "pause-both", *PARTITION_DIRECTIONS})
STAGED_EVERY = 3
"""The first of this many faults of a kind is staged. The others keep their random timing, and may overlap."""
REPEATED_FAILOVERS_MAX = 6
"""On a busy host, a probe can miss its occasion in several failovers in a row."""
RESERVED_PAUSES = 2
CUT_OFF_BEFORE_KILL_S = 0.5
"""Half of the shortest election timeout, so that the victim still takes itself for the leader when it dies."""


@runtime_checkable
class PausableWorkers(Protocol):
    """A workload with worker processes that can be paused together with a node."""

    def pause_worker(self, draw: float) -> Callable[[], None]:
        """Record and inject a pause of the worker that `draw`, in [0, 1), selects. Return a function to resume it."""
        ...


class _ActiveFault(NamedTuple):
    """How and when to undo a fault."""

    undo_step: str
    """The name under which `undo` is recorded."""
    undo: Callable[[], Awaitable[object]]
    resume_worker: Callable[[], None] | None = None
    """Resumes the worker that was paused with the node, if any."""
    is_kill: bool = False
    """Whether the node was killed. Only a kill may be undone before `FAULT_DURATION_S` has passed."""


class FaultInjector:
    """Injects the faults of one run (Jepsen's nemesis). Call `start`, then `run`, and finally `heal`."""

    def __init__(
        self,
        cluster: ClusterHandle,
        recorder: Recorder,
        progress: Callable[[str], None] = lambda line: None,
        *,
        clocks: ClockFaults | None = None,
        worker_pools: Sequence[PausableWorkers] = (),
        probes: FailoverObserver | None = None,
    ) -> None:
        """Create an injector. Clock jumps need `clocks`, and `progress` is called with one line per step.

        `worker_pools` are the workloads of which `pause-both` pauses a worker process together with a node.
        """
        self._cluster = cluster
        self._clocks = clocks
        self._worker_pools = worker_pools
        self._probes = probes
        self._failovers: dict[str, Failover] = {}  # by node
        self._steps = StepRunner(recorder, progress)
        self._replica_sets: ReplicaSets = {}
        self._down: set[str] = set()
        self._active_faults: dict[str, _ActiveFault] = {}  # by node
        self._rule_handles: dict[str, list[Handle]] = {}  # by node
        self._recoveries: dict[str, asyncio.Task[None]] = {}  # by node
        self._recovery_ended = asyncio.Event()
        self.injected: Counter[str] = Counter()
        """How often each fault was injected, by its name."""

    async def start(self) -> None:
        """Read the replica sets. A node that does not respond now counts as down and is left alone."""
        self._replica_sets = voters_by_shard(await self._cluster.shard_map())
        self._down = {status.node for status in await self._cluster.status(STATUS_TIMEOUT_S) if status.reply is None}

    async def run(self, schedule: Iterable[PlannedFault], duration_s: float) -> None:
        """Inject the planned faults for `duration_s` seconds. Raises RecoveryError if a node does not recover.

        Slow recoveries delay the schedule. A fault that has not started when the time is up is dropped, unless no fault
        of its kind has run yet. Which kinds run therefore depends on the schedule and not on the speed of the machine.
        If no node can be spared for such a first fault even after all recoveries, the cluster is too small and the rest
        of the schedule is dropped.

        Recoveries may still be running on return. `settle` waits for them.
        """
        loop = asyncio.get_running_loop()
        start = loop.time()
        end = start + duration_s
        for planned in schedule:
            await asyncio.sleep(max(0.0, start + planned.at_s - loop.time()))
            is_first_of_kind = not any(self.injected[fault] for fault in faults_of_same_kind(planned.fault))
            if loop.time() >= end and not is_first_of_kind:
                continue
            if planned.fault == "jump":
                await self._inject_clock_jump(planned)
                continue
            is_staged = self._is_staged(planned.fault)
            if is_staged:  # With another node down, the wanted leader might not be spared, or a probe be held up.
                await self.settle()
            node = await self._wait_for_victim(planned, end, is_staged=is_staged)
            if node is None and is_first_of_kind:
                node = await self._wait_for_victim_in_overtime(planned, is_staged=is_staged)
            if node is not None:
                node = await self._stage(node, planned.fault) if is_staged else node
                await self.inject(node, planned.fault, planned.detail_draw)
                self.recover(node, planned.down_s)
            elif is_first_of_kind:  # no node could be spared even in overtime, so the cluster is too small
                break
        while (remaining_s := end - loop.time()) > 0:
            self._reap_recoveries()
            await self._wait_for_recovery(remaining_s)
        self._reap_recoveries()

    async def repeat_missed_failovers(self) -> None:
        """Stage further pauses or kills, if those have run, while a probe has had no occasion. Call `settle` first."""
        has_paused = any(self.injected[fault] for fault in FAULTS_BY_KIND["pause"])
        if self._probes is None or not (has_paused or self.injected["kill"]):
            return
        for attempt in range(REPEATED_FAILOVERS_MAX):
            if not await self._probes.have_missed(is_pause=has_paused):
                return
            # Only a kill leaves unconfirmed writes on purpose. The last attempts are kept for probes that need a pause.
            may_kill = self.injected["kill"] and attempt < REPEATED_FAILOVERS_MAX - RESERVED_PAUSES
            wants_kill = may_kill and self._probes.wants_unconfirmed_writes
            is_kill = not has_paused or (wants_kill and await self._probes.have_missed(is_pause=False))
            planned = PlannedFault(0.0, "leader", victim_draw=0.0, down_s=0.0, fault="kill" if is_kill else "pause")
            if node := await self._wait_for_victim_in_overtime(planned, is_staged=True):
                node = await self._stage(node, planned.fault)
                await self.inject(node, planned.fault)
                await self.recover(node, planned.down_s)

    async def _stage(self, node: str, fault: str) -> str:
        """Prepare the probes for a fault of `node`. Return the victim, which changes if their shard's leader does."""
        assert self._probes is not None
        failover = await stage_failover(self._cluster, node, self._probes, is_pause=fault in FAULTS_BY_KIND["pause"])
        await failover.follow_leader(self._cluster)
        if not keeps_majorities(self._replica_sets, {*self._down, failover.node}):
            failover.end(moved_shards=())
            return node
        self._failovers[failover.node] = failover
        return failover.node

    def _is_staged(self, fault: str) -> bool:
        if self._probes is None or fault not in DEPOSING_FAULTS:
            return False
        earlier = sum(self.injected[variant] for variant in DEPOSING_FAULTS.intersection(faults_of_same_kind(fault)))
        return earlier % STAGED_EVERY == 0

    async def _wait_for_victim(self, planned: PlannedFault, deadline: float, *, is_staged: bool) -> str | None:
        """Return a node that the cluster can spare, or None if there is none before `deadline` (loop time).

        Raises RecoveryError if a recovery fails or a node exits in the meantime.
        """
        loop = asyncio.get_running_loop()
        while loop.time() < deadline:
            self._reap_recoveries()
            replies = await self._status_replies()
            unavailable = self._down | (self._voters() - replies.keys())
            leaders = current_leaders(replies.values())
            if self._probes is not None and is_staged:
                planned = planned._replace(target="leader")
                leaders = {shard: leader for shard, leader in leaders.items() if shard in self._probes.wanted_shards}
            node = choose_victim(planned, self._replica_sets, leaders, unavailable)
            if node is not None:
                return node
            await self._wait_for_recovery(min(VICTIM_POLL_S, deadline - loop.time()))
        return None

    async def _wait_for_victim_in_overtime(self, planned: PlannedFault, *, is_staged: bool) -> str | None:
        """Wait for all recoveries, and then up to `OVERTIME_S` for a node that the cluster can spare.

        Return None at once if the cluster could not spare one even if all its running nodes responded.
        """
        await self.settle()
        if choose_victim(planned, self._replica_sets, leaders={}, down=self._down) is None:
            return None
        return await self._wait_for_victim(planned, asyncio.get_running_loop().time() + OVERTIME_S, is_staged=is_staged)

    def _voters(self) -> set[str]:
        """Return the nodes that have a voting replica of any shard."""
        return {node for nodes in self._replica_sets.values() for node in nodes}

    def _reap_recoveries(self) -> None:
        """Forget the recoveries that have ended, and raise the error of one that failed."""
        self._recovery_ended.clear()
        for node in [node for node, task in self._recoveries.items() if task.done()]:
            self._recoveries.pop(node).result()

    async def _wait_for_recovery(self, timeout_s: float) -> None:
        """Wait until a recovery has ended since the last `_reap_recoveries`, but at most `timeout_s`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(max(0.0, timeout_s)):
                await self._recovery_ended.wait()

    # -- injection -----------------------------------------------------------------------------------------------------

    async def inject(self, node: str, fault: str = "kill", detail_draw: float = 0.0) -> None:
        """Inject a fault of `FAULTS_BY_KIND`, other than a clock jump. It lasts until `recover` or `heal` undoes it.

        `detail_draw`, in [0, 1), selects the worker of `pause-both`, the peer of `cut-pair`, or the delay of `latency`
        and `slow-disk`. The caller must know that the cluster can spare the node. Raises RecoveryError.
        """
        leaders = current_leaders((await self._status_replies()).values())
        led_shards = sorted(shard for shard, leader in leaders.items() if leader == node)
        note = f"leads shards {led_shards}" if led_shards else "leads no shard"
        self._down.add(node)
        self.injected[fault] += 1
        if node in self._failovers:
            note += "; cut off first"
        if fault == "kill":
            work = self._kill(node)
            active = _ActiveFault("restart", partial(self._restart, node), is_kill=True)
        elif fault in ("pause", "pause-both"):
            resume_worker = self._pause_worker(detail_draw) if fault == "pause-both" else None
            work = self._pause(node)
            active = _ActiveFault("resume", partial(self._resume, node), resume_worker)
        else:
            rule = self._choose_rule(node, fault, detail_draw)
            if rule.kind is Kind.PARTITION:
                note = self._describe_partition(rule)
            elif rule.settings:
                note = rule.settings
            work = self._add_rule(node, rule)
            active = _ActiveFault(UNDO_STEPS[rule.kind], partial(self._remove_rule, node))
        self._active_faults[node] = active
        await self._steps.run(fault, node, work, note=note)
        if node in self._failovers:
            self._failovers[node].injected_at = time.monotonic()

    async def _kill(self, node: str) -> None:
        if node in self._failovers:
            if self._probes is not None and self._probes.wants_unconfirmed_writes:
                await self._cut_off(node, Direction.IN)
                await asyncio.sleep(POLL_S)
            await self._cut_off(node)
            await asyncio.gather(
                asyncio.sleep(CUT_OFF_BEFORE_KILL_S), self._failovers[node].confirm_leader(self._cluster)
            )
        await self._cluster.kill(node)

    async def _restart(self, node: str) -> None:
        await self._remove_rule(node)
        await self._cluster.restart(node)

    async def _pause(self, node: str) -> None:
        if node in self._failovers:
            await self._cut_off(node)
        await self._cluster.pause(node)

    async def _resume(self, node: str) -> None:
        await self._cluster.resume(node)
        if node in self._failovers:
            await self._failovers[node].wait_for_answers(self._cluster)
        await self._remove_rule(node)

    async def _cut_off(self, node: str, direction: Direction = Direction.BOTH) -> None:
        failover = self._failovers[node]
        try:
            await self._add_rule(node, Rule(Kind.PARTITION, (node,), direction=direction))
        except TenfoldError:  # A cluster that refuses rules can still have its nodes killed.
            failover.end(moved_shards=())

    def _pause_worker(self, draw: float) -> Callable[[], None] | None:
        """Pause the worker that `draw`, in [0, 1), selects among those of all workloads.

        Return the function that resumes it, or None if no workload has workers.
        """
        if not self._worker_pools:
            return None
        # The draw is scaled by the number of pools. The integer part selects the pool, and the fraction the worker.
        pool_index, worker_draw = divmod(draw * len(self._worker_pools), 1)
        return self._worker_pools[int(pool_index)].pause_worker(worker_draw)

    def _choose_rule(self, node: str, fault: str, draw: float) -> Rule:
        """Return the rule for a fault. `draw`, in [0, 1), selects the delay, or the peer of `cut-pair`."""
        if fault == "full":
            return Rule(Kind.DISK_FULL, (node,))
        if fault == "cut-pair":
            peers = sorted(self._voters() - {node})
            return Rule(Kind.PARTITION, (node,), (peers[int(draw * len(peers))],), Direction.OUT)
        if fault in PARTITION_DIRECTIONS:
            return Rule(Kind.PARTITION, (node,), direction=PARTITION_DIRECTIONS[fault])
        shortest_s, longest_s = DELAY_S
        delay_s = round(shortest_s + draw * (longest_s - shortest_s), 3)
        return Rule(Kind(fault), (node,), amount_s=delay_s, jitter_s=round(delay_s * JITTER_SHARE, 3))

    def _describe_partition(self, rule: Rule) -> str:
        """List the traffic that a partition blocks, as in `n1 > n2, n1 > n3`."""
        links = permutations(sorted(self._voters()), 2)
        return ", ".join(f"{source} > {target}" for source, target in links if rule.affects_link(source, target))

    async def _add_rule(self, node: str, rule: Rule) -> None:
        handle = await self._cluster.faults.add(rule)
        self._rule_handles.setdefault(node, []).append(handle)

    async def _remove_rule(self, node: str) -> None:
        """Remove the node's rules. There is none if adding it was interrupted."""
        while handles := self._rule_handles.get(node):
            await handles[-1].remove()
            handles.pop()

    async def _inject_clock_jump(self, planned: PlannedFault) -> None:
        """Set one node's wall clock up to `JUMP_S_MAX` ahead of or behind the real time, if any clock can jump."""
        assert self._clocks is not None, "jumps are planned only if clocks can be moved"
        if not self._clocks.jumping_nodes:  # a single node has a skewed rate instead
            return
        node = self._clocks.jumping_nodes[int(planned.victim_draw * len(self._clocks.jumping_nodes))]
        signed_draw = 2 * planned.detail_draw - 1  # in [-1, 1)
        offset_s = round(signed_draw * JUMP_S_MAX, 1)
        self.injected["jump"] += 1
        await self._steps.run("jump", node, self._clocks.jump(node, offset_s), note=f"{offset_s:+g} s from now on")

    # -- recovery ------------------------------------------------------------------------------------------------------

    def recover(self, node: str, down_s: float) -> asyncio.Task[None]:
        """Start a task that undoes the node's fault and ends when the node has caught up.

        A kill is undone after `down_s` seconds, and any other fault `FAULT_DURATION_S` later than that.
        """
        task = asyncio.create_task(self._recover(node, down_s), name=f"recovery of {node}")
        task.add_done_callback(lambda _: self._recovery_ended.set())
        self._recoveries[node] = task
        return task

    async def _recover(self, node: str, down_s: float) -> None:
        """Wait, undo the node's fault, and count the node as up once it has caught up. Raises RecoveryError."""
        minimum_s = 0.0 if self._active_faults[node].is_kill else FAULT_DURATION_S
        await asyncio.gather(asyncio.sleep(minimum_s + down_s), self._complete_failover(node))
        await self._undo(node)
        self._failovers.pop(node, None)
        await self._wait_until_caught_up(node)
        self._steps.record_recovery(node)
        self._down.discard(node)

    async def _complete_failover(self, node: str) -> None:
        """If the node's fault is staged, wait until other nodes lead its shards and the probes have asked it."""
        if node in self._failovers:
            await self._failovers[node].wait_for_successors(self._cluster)
            await self._failovers[node].asked.wait()

    async def _undo(self, node: str, note: str = "") -> None:
        """Undo the node's fault, and record that step with `note`. Raises RecoveryError.

        If this fails, the fault stays active, so that `heal` tries again. A worker that was paused with the node is
        resumed exactly once in either case.
        """
        active = self._active_faults[node]
        # The `finally` block resumes the worker, so a second attempt must not do it again.
        self._active_faults[node] = active._replace(resume_worker=None)
        try:
            await self._steps.run(active.undo_step, node, active.undo(), note=note)
            del self._active_faults[node]
        finally:
            if active.resume_worker is not None:
                active.resume_worker()

    async def _wait_until_caught_up(self, node: str) -> None:
        """Wait until the node's shards have leaders and it has applied what they committed. Raises RecoveryError."""
        goal = CatchUpGoal(node, {shard for shard, nodes in self._replica_sets.items() if node in nodes})
        problem = "no status was received"
        try:
            async with asyncio.timeout(RECOVERY_TIMEOUT_S):
                while problem := goal.problem(await self._status_replies()):
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            reasons = "; ".join([problem, *describe_quarantined(await self._status_replies())])
            raise RecoveryError(f"{RECOVERY_TIMEOUT_S:g} s after the fault of {node} was undone: {reasons}") from None

    async def _status_replies(self) -> dict[str, node_pb2.StatusReply]:
        """Return the status of each node that responds. Raises RecoveryError if a local node has exited by itself."""
        statuses = await self._cluster.status(STATUS_TIMEOUT_S)
        for status in statuses:
            # A remote node that seems to be down may only be slow to respond.
            has_exited = status.condition is Condition.DOWN and self._cluster.is_local
            if has_exited and status.node not in self._down:
                raise RecoveryError(f"{status.node} exited unexpectedly; see its log")
        return {status.node: status.reply for status in statuses if status.reply is not None}

    async def settle(self) -> None:
        """Wait until every recovering node has caught up. Raises RecoveryError."""
        await asyncio.gather(*self._recoveries.values())
        self._recoveries.clear()

    async def heal(self) -> None:
        """Undo all active faults and reset the clocks, without waiting for nodes to catch up.

        Raises RecoveryError at the end if a fault could not be undone.
        """
        tasks = list(self._recoveries.values())
        self._recoveries.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._failovers.clear()
        failures = []
        for node in sorted(self._active_faults):
            try:
                await self._undo(node, "healing")
            except RecoveryError as error:
                failures.append(str(error))
        if self._clocks is not None:
            await self._clocks.reset()
        if failures:
            raise RecoveryError("; ".join(failures))
