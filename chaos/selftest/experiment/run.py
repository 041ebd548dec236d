"""Starts the cluster of an experiment, opens its workloads, and records its history."""

import asyncio
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.base.running_cluster import with_stable_endpoints
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.catalog import cuts_clients, step_named
from tenfold.chaos.nemesis.client_links import ClientLinks
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.failover import Moment
from tenfold.chaos.nemesis.faults.clock import ClockFaults
from tenfold.chaos.nemesis.real_target import PausableWorkers, RealTarget
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.random import PlannedFault, RandomSchedule, plan_faults
from tenfold.chaos.selftest.bugs.planted_node import wrapper_for
from tenfold.chaos.selftest.checkers.leaders import record_loop_lag
from tenfold.chaos.selftest.checkers.result import CheckResult, Progress
from tenfold.chaos.selftest.experiment.alarms import Alarms
from tenfold.chaos.selftest.experiment.artifacts import (
    CLUSTER_DIRECTORY,
    HISTORY,
    LOGS,
    check_run,
    describe_cluster,
    keep_logs,
    remove_secrets,
    write_options,
)
from tenfold.chaos.selftest.experiment.faults import FaultPhase
from tenfold.chaos.selftest.experiment.forecast import reading_phase, starting_phase
from tenfold.chaos.selftest.experiment.open_files import with_enough_files
from tenfold.chaos.selftest.experiment.options import Options
from tenfold.chaos.selftest.experiment.phases import STEP_TIMEOUT_S, run_final_checks, run_under_load
from tenfold.chaos.selftest.experiment.scenarios import choose_scenarios, create_stage
from tenfold.chaos.selftest.experiment.sequences import (
    create_sequences,
    create_twin,
    record_absence,
    workload_rate_beside_sequences,
)
from tenfold.chaos.selftest.history import (
    INTERRUPTED,
    Header,
    Recorder,
    make_header,
    merge_worker_histories,
)
from tenfold.chaos.selftest.progress import Setup
from tenfold.chaos.selftest.recovery.limits import use_small_limits
from tenfold.chaos.selftest.recovery.monitor import RecoveryMonitor
from tenfold.chaos.selftest.recovery.node_logs import NodeLogs
from tenfold.chaos.selftest.recovery.protocol_canary import ProtocolCanary
from tenfold.chaos.selftest.recovery.write_cost import record_write_cost
from tenfold.chaos.selftest.recovery.zone_writers import ZoneWriters
from tenfold.chaos.selftest.scenarios.failovers import FailoverProbes
from tenfold.chaos.selftest.scenarios.runner import ScenarioRunner
from tenfold.chaos.selftest.tap.connections import follow_partitions
from tenfold.chaos.selftest.waiting import wait_with_progress
from tenfold.chaos.selftest.workloads.generic.clients import (
    CLIENTS,
    BaseWorkload,
    Work,
    run_together,
    start_task,
    start_task_in_zone,
)
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, FinalCheck, ProcessContext, WorkloadContext
from tenfold.chaos.selftest.workloads.registry import load_spec, shown_workload_name
from tenfold.client.clusters import create_client
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.power import prepare_for_power_cuts
from tenfold.cluster.ring.zones import zones_of
from tenfold.cluster.topology import Topology


class Outcome(NamedTuple):
    """How an experiment ended."""

    check: CheckResult
    recovery_error: str
    """Why the cluster did not recover, or "" if it did."""


async def run(options: Options, directory: Path, progress: Progress) -> Outcome:
    """Run an experiment on a new cluster in `directory`, and write its results there.

    The nodes' data is deleted if the verdict is ok and the cluster healed, and is otherwise kept without its secrets.
    Raises TenfoldError if the cluster cannot start.
    """
    try:
        return await _run_on_new_cluster(options, directory, progress)
    finally:
        remove_secrets(directory)


async def _run_on_new_cluster(options: Options, directory: Path, progress: Progress) -> Outcome:
    write_options(options, directory)
    size = ", ".join(
        map(format_count, (options.nodes, options.shards, options.replicas), ("node", "shard", "replica"), strict=False)
    )
    progress(Setup(f"starting {size}; seed {options.seed}"))
    progress(starting_phase(options))
    recovery_error = ""
    timeline = ClusterTimeline()
    cluster_directory = directory / CLUSTER_DIRECTORY
    cluster = LocalCluster(
        options.nodes,
        options.replicas,
        options.shards,
        cluster_directory,
        zones=options.zones,
        **options.topology.arguments(),
        repair_after_s=options.repair_after_s,
    )
    try:
        async with with_enough_files(), AsyncExitStack() as stack:
            if options.has_effect(Effect.LOSES_UNSYNCED_DATA) or not options.sync:
                prepare_for_power_cuts(cluster.launcher, sync=options.sync)
            if options.small_limits:
                use_small_limits(cluster.launcher, options.seed, options.storage_scale)
            twin = create_twin(options)
            sides = [side for side in (cluster, twin) if side is not None]
            if options.bug:  # A real regression would be in the twin too.
                _plant_bug(options.bug, sides, stack)
            await run_together(_start(side, stack) for side in sides)
            try:
                await _Experiment(cluster, options, directory, progress, twin).record_history(timeline)
            except RecoveryError as error:
                recovery_error = str(error)
            progress("stopping the nodes")
    finally:
        keep_logs(cluster_directory, directory / LOGS)  # also after an error, which the logs may explain
    check = check_run(directory, progress, timeline)
    if check.result.verdict is Verdict.OK and not recovery_error:
        shutil.rmtree(cluster_directory)
    return Outcome(check, recovery_error)


async def run_on(cluster: ClusterHandle, options: Options, directory: Path, progress: Progress) -> Outcome:
    """Run an experiment on an empty cluster that is running, and leave it healed, with the workloads' data in it.

    The results go to `directory`. If the cluster does not recover, the outcome has a `recovery_error` and nothing is
    raised for that.
    """
    write_options(options, directory)
    progress(Setup(f"using the {options.nodes} nodes of the cluster {cluster.location}; seed {options.seed}"))
    progress(starting_phase(options))
    recovery_error = ""
    timeline = ClusterTimeline()
    try:
        async with with_enough_files(), with_stable_endpoints(cluster):
            await _Experiment(cluster, options, directory, progress).record_history(timeline)
    except RecoveryError as error:
        recovery_error = str(error)
    return Outcome(check_run(directory, progress, timeline), recovery_error)


async def _start(cluster: LocalCluster, stack: AsyncExitStack) -> None:
    await stack.enter_async_context(cluster)


def _plant_bug(name: str, clusters: list[LocalCluster], stack: AsyncExitStack) -> None:
    """Make the nodes that start from now on run with a bug, and this process too until `stack` is closed."""
    from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS  # It imports most of the node.
    from tenfold.chaos.selftest.bugs.patch import inject_bug

    for cluster in clusters:
        cluster.launcher.wrapper = wrapper_for(name)
    stack.enter_context(inject_bug(ALL_BUGS[name]))


class _Experiment:
    """The part of an experiment in which the cluster is running."""

    def __init__(
        self,
        cluster: ClusterHandle,
        options: Options,
        directory: Path,
        progress: Progress,
        twin: LocalCluster | None = None,
    ) -> None:
        self._cluster = cluster
        self._twin = twin
        self._favours_sequences = twin is not None and options.favours_sequences
        self._clocks = ClockFaults(cluster.faults, cluster.nodes, options.seed) if "clock" in options.faults else None
        self._links = ClientLinks(cluster) if any(map(cuts_clients, options.all_faults)) else None
        self._options = options
        self._progress = progress
        self._history_path = directory / HISTORY
        # Some workloads start worker processes. Each writes its own history here, in a folder named after the workload.
        self._worker_histories = directory / "parts"
        self._logs = directory / LOGS
        self._probes: FailoverProbes | None = None
        self._moments: dict[Moment, FailoverProbes] = {}
        self._alarms = Alarms(progress)
        self._monitor: RecoveryMonitor  # created with the history
        self._canary_client = follow_partitions(create_client(cluster), self._links)
        self._open_workloads = AsyncExitStack()
        self._start_ns = time.monotonic_ns()

    async def record_history(self, timeline: ClusterTimeline) -> None:
        """Run the workloads under faults and leave one merged history file. Raises RecoveryError.

        Meanwhile, `timeline` is filled with the leaders and the events of the cluster. The histories of worker
        processes are merged even if the run fails.
        """
        header = await self._make_header()
        fault_names = ", ".join(dict.fromkeys(self._options.all_faults)) or "none"
        workload_names = ", ".join(map(shown_workload_name, self._options.workloads))
        self._progress(Setup(f"workload: {workload_names}; faults: {fault_names}"))
        try:
            async with AsyncExitStack() as stack:
                if self._clocks is not None:
                    stack.push_async_callback(self._clocks.reset)  # in case the run fails before it can heal
                    await self._clocks.start()
                recorder = stack.enter_context(Recorder(self._history_path, header, start=self._start_ns))
                recorder.listeners.append(self._alarms.notice)
                stack.callback(start_task(record_loop_lag(recorder), "lag").cancel)
                stack.enter_context(logs := NodeLogs(self._cluster, recorder))
                self._monitor = RecoveryMonitor(self._cluster, recorder, timeline, logs)
                watching = timeline.watching(
                    lambda: self._cluster.node_addresses, recorder.now_ns(), self._cluster.dial
                )
                await stack.enter_async_context(watching)
                slots = await open_client_slots(stack, self._cluster, self._links)
                await stack.enter_async_context(self._canary_client)
                if self._options.is_variant:
                    await self._record_write_cost(recorder, slots)
                await self._inject_while_idle(recorder)
                await stack.enter_async_context(self._open_workloads)
                context = self._create_context(recorder, slots, await find_client_zones(self._cluster))
                await self._run_workloads(await self._open_all(context), context)
        finally:
            files = sorted(self._worker_histories.glob("*/*.jsonl"))
            merge_worker_histories(self._history_path, {file: file.parent.name for file in files})
            shutil.rmtree(self._worker_histories, ignore_errors=True)

    async def _make_header(self) -> Header:
        """Return the history's header: the options and the cluster's layout."""
        return make_header(self._options.seed, self._options.for_header(), await describe_cluster(self._cluster))

    async def _create_nemesis(self, recorder: Recorder, worker_pools: Sequence[PausableWorkers] = ()) -> Nemesis:
        timeout_s = Topology.of(await self._cluster.shard_map()).election_timeout_s
        target = RealTarget(self._cluster, worker_pools, clients=self._links, election_timeout_s=timeout_s)
        return Nemesis(target, recorder, self._progress)

    async def _record_write_cost(self, recorder: Recorder, slots: Sequence[ClientSlot]) -> None:
        """Wait until the new cluster is at rest, so that all variants start alike, and measure its writes."""
        cluster = self._cluster
        assert isinstance(cluster, LocalCluster), "a comparison has temporary clusters"
        await cluster.rebalance()
        await cluster.wait_for_preferred_leaders()
        await record_write_cost(recorder, slots, self._options.shards, cluster)

    async def _inject_while_idle(self, recorder: Recorder) -> None:
        """Inject each fault that needs idle shards once before the workloads start. Raises RecoveryError.

        Leases keep a shard busy, and the failover of one busy shard wakes all others that have the same leader.
        """
        for name in self._options.faults:
            if not step_named(name).needs_idle_shards:
                continue
            self._progress(f"injecting {name} once while all shards are idle")
            nemesis = await self._create_nemesis(recorder)
            schedule = RandomSchedule(nemesis)
            try:
                async with self._monitor.observing_service(self._canary_client, nemesis):
                    await schedule.start()
                    await schedule.run([PlannedFault(0.0, "leader", victim_draw=0.0, down_s=0.0, form=name)], 0.0)
                    await schedule.settle()
            finally:
                await nemesis.heal()

    def _create_context(self, recorder: Recorder, slots: Sequence[ClientSlot], zones: Sequence[str]) -> WorkloadContext:
        """Return what all workloads share."""
        options = self._options
        processes = ProcessContext(
            addresses=self._cluster.addresses,
            history_directory=self._worker_histories,
            start_ns=self._start_ns,
            faults=options.faults,
            fencing=options.fencing,
            lock_ttl_ms=options.lock_ttl_ms,
            timeline=options.timeline,
            variables=self._cluster.env(),
            logs=self._logs,
            intensity=options.intensity,
            topology=options.topology,
            zones=zones,
            cluster=self._cluster,
            small_limits=options.small_limits,
        )
        rate_per_s = workload_rate_beside_sequences(options) if self._favours_sequences else options.workload_rate_per_s
        return WorkloadContext(recorder, slots, options.shards, options.seed, rate_per_s, processes, options.is_variant)

    async def _open_all(self, context: WorkloadContext) -> list[BaseWorkload]:
        """Open the workloads, the canaries, the sequences and the scenarios, and return them in that order."""
        checks: list[BaseWorkload] = []
        workloads: list[BaseWorkload] = []

        async def open_checks() -> None:
            checks.extend([*await self._open_sequences(context), *await self._open_scenarios(context)])

        async def open_workloads() -> None:
            for name in self._options.workloads:
                workloads.append(await self._open_workload(name, load_spec(name).create, context))

        if self._favours_sequences:  # Both mostly wait for other processes to start.
            await run_together([open_checks(), open_workloads()])
        else:
            await open_checks()
            await open_workloads()
        return [*workloads, *await self._open_canaries(context), *checks]

    async def _open_workload(
        self, name: str, create: Callable[[WorkloadContext], BaseWorkload], shared: WorkloadContext
    ) -> BaseWorkload:
        """Create and open a workload, whose events and worker histories are marked with `name`."""
        assert shared.processes is not None
        history_directory = self._worker_histories / Path(name).name  # The name of a workload file is its path.
        history_directory.mkdir(parents=True)
        processes = shared.processes._replace(history_directory=history_directory)
        workload = create(shared._replace(recorder=shared.recorder.for_workload(name), processes=processes))
        self._open_workloads.push_async_callback(workload.close)
        await wait_with_progress(f"the start of {name}", workload.open(), STEP_TIMEOUT_S, self._progress)
        return workload

    async def _open_canaries(self, context: WorkloadContext) -> list[BaseWorkload]:
        """Open one for each protocol of the workloads. On several hosts, no address leads to whichever node is up."""
        if not isinstance(self._cluster, LocalCluster):
            return []
        users = {line: name for name in self._options.workloads if (line := load_spec(name).canary)}
        return [
            await self._open_workload(
                f"{name} canary", partial(ProtocolCanary, self._cluster, line, self._monitor.voters_of), context
            )
            for line, name in users.items()
        ]

    async def _open_sequences(self, context: WorkloadContext) -> list[BaseWorkload]:
        if self._twin is None:
            record_absence(self._options, context.recorder)
            return []
        create = partial(create_sequences, self._options, self._cluster, self._twin, self._links)
        return [await self._open_workload("sequences", create, context)]

    async def _open_scenarios(self, context: WorkloadContext) -> list[BaseWorkload]:
        has_twin = self._twin is not None
        scenarios = choose_scenarios(self._options, context.recorder, has_twin=has_twin)
        if not scenarios:
            return []
        recorder = context.recorder.for_workload("scenarios")
        stage = create_stage(self._options, self._cluster, self._links, recorder, has_twin=has_twin)
        runner = ScenarioRunner(stage, scenarios)
        self._probes = runner.failovers
        self._moments = runner.moments
        return [await self._open_workload("scenarios", lambda _: runner, context)]

    async def _run_workloads(self, workloads: Sequence[BaseWorkload], context: WorkloadContext) -> None:
        """Run the workloads under faults, and then their final checks.

        Raises RecoveryError, after recording in the history that healing failed.
        """
        recorder = context.recorder
        worker_pools = [workload for workload in workloads if isinstance(workload, PausableWorkers)]
        nemesis = await self._create_nemesis(recorder, worker_pools)
        specs = [load_spec(name) for name in self._options.workloads]
        is_short = self._options.is_quick or self._options.is_variant
        checks = [check for spec in specs for check in spec.final_checks if not (check.runs_alone and is_short)]
        compares_under_load = self._options.compares_under_load
        try:
            async with AsyncExitStack() as observers:
                for observe in dict.fromkeys(observe for spec in specs for observe in spec.observers):
                    await observers.enter_async_context(observe(context))
                async with self._monitor.observing(self._progress, compares_under_load=compares_under_load):
                    inspect = partial(self._inspect, checks, context)
                    faults = self._observe_faults(nemesis, recorder, workloads, inspect)
                    await run_under_load(
                        self._cluster,
                        workloads,
                        recorder,
                        nemesis,
                        faults,
                        self._progress,
                        reading_phase(self._options),
                        reads_together=self._favours_sequences,
                        crashed_nodes=self._monitor.crashed_nodes,
                    )
            await run_final_checks(checks, context, self._open_workloads, self._progress)
        except RecoveryError as error:  # recorded, because the verdict comes from the history alone
            recorder.record_fault("fail", "healed", error=str(error))
            raise
        except asyncio.CancelledError:
            recorder.record_fault("fail", INTERRUPTED)
            raise

    async def _inspect(self, checks: Sequence[FinalCheck], context: WorkloadContext) -> None:
        """Run the final checks that are also due after the tour. Raises RecoveryError."""
        due = [check for check in checks if check.runs_after_tour]
        with suppress(TenfoldError):  # The cluster has not been healed yet, and they run again when it has.
            await run_final_checks(due, context, self._open_workloads, self._progress)

    async def _observe_faults(
        self,
        nemesis: Nemesis,
        recorder: Recorder,
        workloads: Sequence[BaseWorkload],
        inspect: Callable[[], Work],
    ) -> None:
        """Inject the faults, and observe meanwhile whether the cluster serves."""

        def must_rest(shard: int) -> bool:
            return shard in nemesis.resting_shards or any(workload.quiet for workload in workloads)

        clients = {
            zone: follow_partitions(create_client(self._cluster, zone=zone), self._links)
            for zone in await find_client_zones(self._cluster)
        }
        writers = ZoneWriters(
            recorder, self._options.shards, self._monitor.voters_of, nemesis.target.failover_unit_s, must_rest
        )
        async with self._monitor.observing_service(self._canary_client, nemesis), writers.writing(clients):
            await FaultPhase(
                cluster=self._cluster,
                options=self._options,
                nemesis=nemesis,
                recorder=recorder,
                monitor=self._monitor,
                workloads=workloads,
                probes=self._probes,
                clocks=self._clocks,
                logs=self._logs,
                progress=self._progress,
                must_end=self._alarms.raised if self._options.fails_fast else asyncio.Event(),
                inspect=inspect,
                moments=self._moments,
            ).run()


async def find_client_zones(cluster: ClusterHandle) -> list[str]:
    shard_map = await cluster.shard_map()
    return Topology.of(shard_map).client_zones(zones_of(shard_map).values())


async def open_client_slots(
    stack: AsyncExitStack, cluster: ClusterHandle, links: ClientLinks | None = None
) -> list[ClientSlot]:
    """Open `CLIENTS` clients, each with its own connections and session. `stack` closes them.

    A slot is a client together with the function that starts the tasks that use it. All workloads share the slots.
    Faults can cut the clients off through `links`. The clients are placed in the zones in turn.
    """
    zones = await find_client_zones(cluster) or [""]
    slots = []
    for zone in islice(cycle(zones), CLIENTS):
        client = follow_partitions(create_client(cluster, zone=zone), links)
        slots.append(ClientSlot(await stack.enter_async_context(client), partial(start_task_in_zone, zone), zone))
    return slots


async def inject_kills(cluster: LocalCluster, duration_s: float, seed: int, path: Path, progress: Progress) -> int:
    """Kill and restart nodes of a running cluster, and record that at `path`. Return the number of kills.

    Raises RecoveryError if a node does not recover.
    """
    options = {"duration_s": duration_s, "only": "nemesis"}  # the history has only faults, and no workload
    with Recorder(path, make_header(seed, options, await describe_cluster(cluster))) as recorder:
        nemesis = Nemesis(RealTarget(cluster), recorder, progress)
        schedule = RandomSchedule(nemesis)
        await schedule.start()
        try:
            await schedule.run(plan_faults(seed, duration_s), duration_s)
            await schedule.settle()
        finally:
            await nemesis.heal()
        recorder.record_fault("ok", "healed")
    return nemesis.injected["kill"]
