"""The faults of an experiment: which schedules and rounds run, and for how long.

Most faults follow a random schedule, which may begin with a tour, or a timeline. The others run in rounds, which are
fixed sequences of steps, such as a restart of every node in turn.
"""

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from tenfold.chaos.base.convergence import wait_until_converged
from tenfold.chaos.nemesis.ambush import Ambush
from tenfold.chaos.nemesis.catalog import fault_named, step_named
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.failover import Moment
from tenfold.chaos.nemesis.faults.clock import ClockFaults
from tenfold.chaos.nemesis.faults.holders import TimedHolders, ZoneHolders
from tenfold.chaos.nemesis.faults.process import Kill, Pause
from tenfold.chaos.nemesis.faults.replacements import Replace
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.moments import MomentStager
from tenfold.chaos.nemesis.schedules.random import RandomSchedule, plan_faults
from tenfold.chaos.nemesis.schedules.rounds import FaultRounds
from tenfold.chaos.nemesis.schedules.staged import TimelineProbes
from tenfold.chaos.nemesis.schedules.timeline import Timeline
from tenfold.chaos.selftest.checkers.result import Progress
from tenfold.chaos.selftest.experiment.artifacts import keep_log
from tenfold.chaos.selftest.experiment.forecast import fault_phases
from tenfold.chaos.selftest.experiment.idle import inject_while_idle
from tenfold.chaos.selftest.experiment.options import Options
from tenfold.chaos.selftest.experiment.phases import HEAL_TIMEOUT_S
from tenfold.chaos.selftest.experiment.sharing import HostSharing
from tenfold.chaos.selftest.experiment.tour import Stop, plan_tour
from tenfold.chaos.selftest.history import FAILED_FAST, Recorder
from tenfold.chaos.selftest.progress import Notice, Phase
from tenfold.chaos.selftest.recovery.monitor import RecoveryMonitor
from tenfold.chaos.selftest.scenarios.failovers import FailoverProbes
from tenfold.chaos.selftest.service import CORE_SERVICES
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, Work, run_together
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.topology import Topology

WARM_UP_S = 10.0
"""A crowded run keeps two cores busy for its first seconds, in which requests with short deadlines time out.

The faults wait this long. Otherwise those seconds would be all that a checker sees of a cluster without faults.
"""
AIMED_RUN_S_MIN = 10.0
"""A shorter schedule is not prolonged for an aimed kill, nor a shorter run for faults that hit idle services."""
LOAD_S_MIN = 1.0
"""A tour gives the workloads this long before its first fault."""
STEP_POLL_S = 0.05


async def _do_nothing() -> None:
    pass


@dataclass
class FaultPhase:
    """Injects the faults of `options` while the workloads run. The caller heals the nemesis afterwards."""

    cluster: ClusterHandle
    options: Options
    nemesis: Nemesis
    recorder: Recorder
    monitor: RecoveryMonitor
    workloads: Sequence[BaseWorkload]
    probes: FailoverProbes | None
    clocks: ClockFaults | None
    logs: Path
    progress: Progress
    must_end: asyncio.Event = field(default_factory=asyncio.Event)
    """Once it is set, no further fault begins."""
    inspect: Callable[[], Work] = _do_nothing
    """Checks that the cluster has made up for the faults of the tour so far. The workloads rest."""
    moments: Mapping[Moment, FailoverProbes] = field(default_factory=dict)
    """The moments to stage, with their probes."""

    def __post_init__(self) -> None:
        self._sharing = HostSharing(self.workloads if self.options.has_tour else (), self.recorder)

    async def run(self) -> None:
        """Run the scheduled faults, then each kind of fault in rounds. These phases share the duration by weight."""
        options = self.options
        phases = iter(fault_phases(options))
        if options.is_crowded:
            await asyncio.sleep(WARM_UP_S)
        if "kill" in options.faults:
            for workload in self.workloads:
                await workload.stage_kills(self.nemesis)
        ambush = self._create_ambush()
        if options.has_schedule:
            await self._unless_ended(self._run_schedules(ambush, options.schedule_s, phases))
        for create_rounds in (fault.rounds for fault in map(fault_named, options.faults) if fault.rounds):
            if not self.must_end.is_set():
                self.progress(next(phases))
                await self._run_rounds(create_rounds, ambush)
        if self.must_end.is_set():
            self.recorder.record_fault("info", FAILED_FAST)
            self.progress(Notice("--fail-fast: no further fault is injected"))
        if self.clocks is not None:
            await self.clocks.reset()

    async def _unless_ended(self, schedules: Coroutine[Any, Any, None]) -> None:
        """Run the schedules, but abandon them once the faults must end. Healing then undoes the active ones."""

        async def wait_for_end() -> None:
            await self.must_end.wait()
            while self.nemesis.steps.in_progress:  # A node that is half started could not be healed.
                await asyncio.sleep(STEP_POLL_S)
            work.cancel()
            await self.nemesis.stop()

        work = asyncio.create_task(schedules, name="schedules")
        ending = asyncio.create_task(wait_for_end(), name="fail fast")
        try:
            (outcome,) = await asyncio.gather(work, return_exceptions=True)
            if isinstance(outcome, Exception):
                raise outcome
        finally:
            await cancel_and_wait([work, ending])

    async def _run_rounds(self, create_rounds: type[FaultRounds], ambush: Ambush | None) -> None:
        """A round cannot be undone, so one that has begun is finished even if the faults must end."""
        options = self.options
        assert isinstance(self.cluster, LocalCluster), "these faults need the nodes' directories"
        keep_node_log = partial(keep_log, self.cluster.layout, into=self.logs)
        rounds = create_rounds(self.cluster, self.recorder, options.seed, self.progress, keep_node_log)
        rounds.is_brief = options.is_brief
        rounds.follows_schedule = options.has_schedule
        rounds.probes = self.probes
        rounds.pending_sync_probes = self.moments.get(Moment.PENDING_SYNCS)
        rounds.ambush = ambush
        rounds.zone_holders = next((load for load in self.workloads if isinstance(load, ZoneHolders)), None)
        rounds.has_extensions = not set(options.workloads).issubset(CORE_SERVICES)
        rounds.must_end = self.must_end.is_set
        rounds.exercise = partial(self._sharing.sprint, self.must_end.is_set)
        rounds.resting = self._sharing.resting
        rounds.crashed_nodes = self.monitor.crashed_nodes
        effects = step_named(rounds.evidence).effects
        await run_together(workload.before_rounds(effects) for workload in self.workloads)
        plain_rounds = partial(_run_plain_rounds, rounds, options.rounds or 1)
        # Without a schedule before them, the workloads would rest before they have stored anything.
        runs_only_idle = rounds.is_slow_under_load and options.has_many_workloads and options.has_schedule
        if runs_only_idle and await inject_while_idle(self.workloads, plain_rounds, self.recorder):
            return
        async with self._sharing.expecting_fault() if effects & Effect.KILLS else nullcontext():
            await rounds.run(rounds.weight * options.share_s, options.rounds)
        await self._sharing.sprint(self.must_end.is_set)
        if rounds.repeats_idle and self._has_idle_faults and not options.rounds and not self.must_end.is_set():
            await inject_while_idle(self.workloads, plain_rounds, self.recorder)

    async def _run_schedules(self, ambush: Ambush | None, duration_s: float, phases: Iterator[Phase]) -> None:
        """Run the timeline and the random faults side by side, and wait until their nodes have caught up."""
        options = self.options
        nemesis = self.nemesis
        probes = None if self.probes is None else TimelineProbes(nemesis, self.probes, self.cluster)
        holders = next((workload for workload in self.workloads if isinstance(workload, TimedHolders)), None)
        timeline = Timeline(nemesis, options.timeline, duration_s, options.seed, probes, holders)
        schedule = RandomSchedule(
            nemesis,
            clocks=self.clocks,
            probes=self.probes,
            ambush=None if options.timeline else ambush,  # An aimed kill could last into a fault of the timeline.
            must_wait=timeline.takes_node_down_soon,
        )
        await schedule.start()
        if options.has_tour:
            duration_s -= await self._run_tour(schedule, phases)
        phase = next(phases)
        if duration_s > 0:
            self.progress(phase)
            if not options.has_tour:
                await self._stage_moments()
            # Plan for the whole run, because the schedule's share of it may be too short for every kind of fault.
            plan = plan_faults(options.seed, options.duration_s, options.faults)
            await run_together([timeline.run(), schedule.run(plan, duration_s)])
            await schedule.settle()
        if options.timeline:  # It may have destroyed a shard, which this reports without waiting for a timeout.
            await wait_until_converged(self.cluster, HEAL_TIMEOUT_S, self.monitor.crashed_nodes)
            await timeline.settle()
        if options.has_random_faults and not options.is_quick:
            self.progress(next(phases))
            if duration_s >= AIMED_RUN_S_MIN:
                await schedule.add_aimed_kill()
            await self._finish_schedule(schedule)

    async def _stage_moments(self) -> None:
        """Stage the moments that come before all scheduled faults. Other writes would get in the probes' way."""
        if self.moments.keys() <= {Moment.PENDING_SYNCS} or self.nemesis.down:
            return
        election_timeout_s = Topology.of(await self.cluster.shard_map()).election_timeout_s
        stager = MomentStager(self.nemesis, self.cluster, election_timeout_s, partial(self.cluster.restart, wait=False))
        with self._sharing.resting():
            if probes := self.moments.get(Moment.SLOW_SYNCS):
                await stager.slow_syncs(probes)
            if probes := self.moments.get(Moment.TRANSFER):
                await stager.transfer(probes)

    async def _run_tour(self, schedule: RandomSchedule, phases: Iterator[Phase]) -> float:
        """Inject the faults of the tour, each followed by a sprint. Return how many seconds that took."""
        now_s = asyncio.get_running_loop().time
        self.progress(next(phases))
        await self._stage_moments()
        await self._sharing.sprint(self.must_end.is_set)
        stops = plan_tour(self.options)
        begins_with_probes = self.probes is not None and any(stop.is_staged for stop in stops[:1])
        # The workloads also run while the probes prepare, which takes over a second with many services.
        if not (begins_with_probes and self.options.has_many_workloads):
            await asyncio.sleep(LOAD_S_MIN)
        began_s = now_s()
        shards = range(1, self.options.shards + 1)
        wanted = self.probes.wanted_shards if self.probes else shards
        staged_shard = min(wanted)
        other_shards = itertools.cycle([shard for shard in shards if shard != staged_shard] or shards)
        for (fault, is_planned_staged), following in itertools.zip_longest(stops, stops[1:]):
            self.progress(next(phases))
            # A quick run repeats no failover, so its second kill stands in for a first that no probe has met.
            stands_in = self.options.is_quick and self.probes is not None and self.probes.have_all_missed
            is_staged = is_planned_staged or (stands_in and fault.kind is Kill)
            fault = fault._replace(shard=staged_shard if is_staged else next(other_shards))
            # The probes of a pause must reach the deposed leader within an election timeout of its return.
            async with self._sharing.expecting_fault(holds_to_end=fault.kind is Pause):
                await schedule.run_alone(fault, may_stage=is_staged)
            await self._look_after_stop(following)
            if self.probes is not None and is_staged:
                self.probes.keep_to_missed()
        if self.probes is not None and now_s() - began_s < self.options.schedule_s:
            self.probes.include_all()
        return now_s() - began_s

    async def _look_after_stop(self, following: Stop | None) -> None:
        """Sprint, except at the end of a tour that leaves this time to the replacement of a node.

        The nodes compare their files again when one restarts, so an earlier omission shows only before the next kill.
        """
        if following is None and Replace.name in self.options.faults:
            return
        inspections = [self.inspect()] if following is not None and following.fault.kind is Kill else []
        await run_together([self._sharing.sprint(self.must_end.is_set), *inspections])

    async def _finish_schedule(self, schedule: RandomSchedule) -> None:
        """Repeat the failovers that probes have missed, and kill a leader of idle services.

        The workloads rest for the repeats too, because their load is what makes a probe late.
        """

        async def repeat_and_kill() -> bool:
            if self.options.has_tour:
                await self.inspect()
            await schedule.repeat_missed_failovers()
            return await schedule.add_plain_kill()

        wants_idle_kill = schedule.has_killed and self._has_idle_faults
        if not (wants_idle_kill and await inject_while_idle(self.workloads, repeat_and_kill, self.recorder)):
            await schedule.repeat_missed_failovers()

    @property
    def _has_idle_faults(self) -> bool:
        options = self.options
        return options.duration_s >= AIMED_RUN_S_MIN and not options.timeline and not options.is_quick

    def _create_ambush(self) -> Ambush | None:
        options = self.options
        if not options.aims_faults or options.is_quick or not isinstance(self.cluster, LocalCluster):
            return None
        may_partition = options.has_effect(Effect.PARTITIONS)
        return Ambush(self.nemesis, self.cluster, options.seed, self.monitor.record_hit, may_partition=may_partition)


async def _run_plain_rounds(rounds: FaultRounds, count: int) -> bool:
    rounds.ambush = None  # An idle node reaches no flush or sync.
    await rounds.run(0.0, count)
    return True
