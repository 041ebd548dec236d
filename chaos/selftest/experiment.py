"""Run one chaos experiment: start a cluster, run workloads under faults, heal it, read back, and check the history.

A workload is a set of clients that use one service. The history is the record of their operations and of the faults.
To heal the cluster is to undo all faults, which is also done after an error or an interruption. To read back is to
record the final state of the data for the checkers, which then give their verdict from the history alone.

Most faults follow a random schedule. The others run in rounds, which are fixed sequences of steps, such as a restart of
every node in turn.

The results go to one directory:

OUT/options.json    the options, including the seed
OUT/history.jsonl   every operation and every fault
OUT/report.html     the verdict for people, with charts
OUT/report.md       the verdict as text, with its plots beside it
OUT/logs/           the nodes' logs
OUT/cluster/        the nodes' directories; deleted if the verdict is ok
"""

from __future__ import annotations

import asyncio
import secrets
import shutil
import time
from collections.abc import Coroutine, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from tenfold.chaos.base.convergence import RecoveryError, ShardsLost, wait_until_converged
from tenfold.chaos.base.report.clock import counting_from
from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.report.page import HTML_REPORT
from tenfold.chaos.base.running_cluster import with_stable_endpoints
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.ambush import Ambush
from tenfold.chaos.nemesis.blob_files import ChunkInspector
from tenfold.chaos.nemesis.catalog import cuts_clients, fault_named, has_effect, step_named
from tenfold.chaos.nemesis.client_links import ClientLinks
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.faults.clock import ClockFaults
from tenfold.chaos.nemesis.faults.outages import PowerCuts
from tenfold.chaos.nemesis.real_target import PausableWorkers, RealTarget
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.random import PlannedFault, RandomSchedule, plan_faults
from tenfold.chaos.nemesis.schedules.staged import TimelineProbes
from tenfold.chaos.nemesis.schedules.timeline import Timeline
from tenfold.chaos.selftest.bugs.planted_node import wrapper_for
from tenfold.chaos.selftest.checkers.leaders import record_loop_lag
from tenfold.chaos.selftest.checkers.losses import record_destroyed_shards
from tenfold.chaos.selftest.checkers.result import CheckResult, Progress
from tenfold.chaos.selftest.history import (
    INTERRUPTED,
    PROBE,
    Header,
    Recorder,
    make_header,
    merge_worker_histories,
    read_history,
)
from tenfold.chaos.selftest.recovery.limits import use_small_limits
from tenfold.chaos.selftest.recovery.monitor import RecoveryMonitor
from tenfold.chaos.selftest.recovery.stalled_watch import check_stalled_watch
from tenfold.chaos.selftest.report import summary
from tenfold.chaos.selftest.report.experiment_page import repeat_command, write_experiment_report
from tenfold.chaos.selftest.verdict import check_history, probes_by_workload, workload_names
from tenfold.chaos.selftest.waiting import PROGRESS_INTERVAL_S, wait_with_progress
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, run_together, start_task
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, ProcessContext, WorkloadContext
from tenfold.chaos.selftest.workloads.generic.register import RegisterWorkload
from tenfold.chaos.selftest.workloads.probes.runner import CALL_DEADLINE_S, ProbeRunner
from tenfold.chaos.selftest.workloads.registry import DEFAULT_WORKLOAD, is_workload_file, load_spec
from tenfold.chaos.selftest.workloads.requirements import load_model
from tenfold.client.client import Client
from tenfold.client.clusters import create_client
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.power import prepare_for_power_cuts
from tenfold.cluster.renamed import standard_fault_name
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology

HISTORY = "history.jsonl"
REPORT = "report.md"

REPAIR_AFTER_S = 3.0
"""With membership changes, how long a node may be away before its replicas are rebuilt elsewhere."""
REPAIR_AFTER_S_WITH_OTHER_FAULTS = 20.0
"""The same delay if other faults run too. It is longer, so that a temporary fault does not start a repair."""
CLIENTS = 4
RATE_PER_S = 800.0
"""Operations per second of all workloads together."""
WARM_UP_WORKLOADS_MIN = 10
WARM_UP_S = 10.0
"""So many workloads keep two cores busy for their first seconds, in which requests with short deadlines time out.

The faults wait this long. Otherwise those seconds would be all that a checker sees of a cluster without faults.
"""
FULL_RATE_WORKLOADS_MAX = 4
REDUCED_INTENSITY = 0.1
"""With more workloads, each runs at this share of its rate, so that they do not overload a small host."""
AIMED_RUN_S_MIN = 10.0
"""A shorter schedule is not prolonged for an aimed kill."""
HEAL_TIMEOUT_S = 60.0
READ_BACK_TIMEOUT_S = 600.0
"""The limit for one workload's final reads. It is generous, because a long run leaves many keys to read."""
UNHEALED_READ_BACK_TIMEOUT_S = 15.0
"""The limit if the cluster did not recover. The shards that still work answer at once, and the others never."""
LOST_SHARDS_READ_BACK_TIMEOUT_S = 4.0
"""The limit if all nodes respond, and it is certain that some shards never will."""
STEP_TIMEOUT_S = 180.0
"""The limit for opening a workload, and for its last operations. It is well above the deadline of any client."""


class Options(msgspec.Struct, frozen=True):
    """The options of `chaos run`, as stored in `options.json` and in the header of the history."""

    nodes: int = 5
    replicas: int = 3
    shards: int = 12
    duration_s: float = 60.0
    seed: int = 0
    """The seed fixes the workloads and the fault schedule. How they interleave depends on the machine."""
    rounds: int = 0
    """The number of rounds of each fault that has rounds. 0 runs as many as start within its share of the time."""
    fencing: bool = True
    """Whether writes under a lock carry its fencing token."""
    strict_timing: bool = False
    """Whether the limits on the speed of locks count for the verdict."""
    faults: tuple[str, ...] = ("kill",)
    workloads: tuple[str, ...] = msgspec.field(default=(DEFAULT_WORKLOAD,), name="loads")
    zones: tuple[str, ...] = ()
    """Assigned to the nodes in turn."""
    topology: Topology = DEFAULT_TOPOLOGY
    require: tuple[str, ...] = ()
    """The guarantees that must have been exercised for the verdict to be ok, or `all`."""
    bug: str = ""
    """The planted bug with which the nodes and the clients of this process run."""
    sync: bool = True
    """Whether the nodes sync their logs before they acknowledge a write."""
    small_limits: bool = False
    """Whether a temporary cluster gets the limits of `recovery/limits.py`, and faults are aimed at its recovery."""
    rate: int | None = None
    """Replaces `RATE_PER_S`."""
    file: str = ""
    """The experiment file, if there is one."""
    has_faults_of_file: bool = False
    """Whether the random faults are the file's, because no `--faults` has replaced them."""
    timeline: tuple[Entry, ...] = ()

    @property
    def all_faults(self) -> list[str]:
        """The names of the random faults and of those in the timeline."""
        return [*self.faults, *(entry.kind for entry in self.timeline)]

    def has_effect(self, effects: Effect) -> bool:
        """Return whether a requested fault of nodes has any of these effects."""
        return any(has_effect(name, effects) for name in self.all_faults)


class Outcome(NamedTuple):
    """How an experiment ended."""

    check: CheckResult
    recovery_error: str
    """Why the cluster did not recover, or "" if it did."""


def draw_seed() -> int:
    """Return a random seed that is short enough to type."""
    return secrets.randbelow(1_000_000)


async def run(options: Options, directory: Path, progress: Progress) -> Outcome:
    """Run an experiment on a new cluster in `directory`, and write its results there.

    The nodes' data is deleted if the verdict is ok and the cluster healed. Raises TenfoldError if it cannot start.
    """
    write_options(options, directory)
    size = f"{options.nodes} nodes, {options.shards} shards, {options.replicas} replicas"
    progress(f"starting {size}; seed {options.seed}")
    recovery_error = ""
    timeline = ClusterTimeline()
    cluster_directory = directory / "cluster"
    cluster = LocalCluster(
        options.nodes,
        options.replicas,
        options.shards,
        cluster_directory,
        zones=options.zones,
        **options.topology.arguments(),
        repair_after_s=_repair_after_s(options),
    )
    try:
        async with AsyncExitStack() as stack:
            if options.has_effect(Effect.LOSES_UNSYNCED_DATA) or not options.sync:
                prepare_for_power_cuts(cluster.launcher, sync=options.sync)
            if options.small_limits:
                use_small_limits(cluster.launcher, options.seed)
            if options.bug:
                _plant_bug(options.bug, cluster, stack)
            await stack.enter_async_context(cluster)
            try:
                await _Experiment(cluster, options, directory, progress).record_history(timeline)
            except RecoveryError as error:
                recovery_error = str(error)
            progress("stopping the nodes")
    finally:
        keep_logs(cluster_directory, directory / "logs")  # also after an error, which the logs may explain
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
    progress(f"using the {options.nodes} nodes of the cluster {cluster.location}; seed {options.seed}")
    recovery_error = ""
    timeline = ClusterTimeline()
    try:
        async with with_stable_endpoints(cluster):
            await _Experiment(cluster, options, directory, progress).record_history(timeline)
    except RecoveryError as error:
        recovery_error = str(error)
    return Outcome(check_run(directory, progress, timeline), recovery_error)


def _plant_bug(name: str, cluster: LocalCluster, stack: AsyncExitStack) -> None:
    """Make the nodes that start from now on run with a bug, and this process too until `stack` is closed."""
    from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS  # It imports most of the node.
    from tenfold.chaos.selftest.bugs.patch import inject_bug

    cluster.launcher.wrapper = wrapper_for(name)
    stack.enter_context(inject_bug(ALL_BUGS[name]))


def write_options(options: Options, directory: Path) -> None:
    (directory / "options.json").write_bytes(msgspec.json.format(msgspec.json.encode(options)) + b"\n")


def _repair_after_s(options: Options) -> float | None:
    """Return how long a node may be away before its replicas are rebuilt elsewhere, or None to use the default."""
    if "members" not in options.faults:
        return None
    repair_after_s = REPAIR_AFTER_S if options.all_faults == ["members"] else REPAIR_AFTER_S_WITH_OTHER_FAULTS
    later_suspicion_ms = options.topology.limits(DEFAULT).suspect_after_ms - DEFAULT.suspect_after_ms
    return repair_after_s + later_suspicion_ms / 1000


class _Experiment:
    """The part of an experiment in which the cluster is running."""

    def __init__(self, cluster: ClusterHandle, options: Options, directory: Path, progress: Progress) -> None:
        self._cluster = cluster
        self._clocks = ClockFaults(cluster.faults, cluster.nodes, options.seed) if "clock" in options.faults else None
        self._links = ClientLinks(cluster) if any(map(cuts_clients, options.all_faults)) else None
        self._options = options
        self._progress = progress
        self._history_path = directory / HISTORY
        # Some workloads start worker processes. Each writes its own history here, in a folder named after the workload.
        self._worker_histories = directory / "parts"
        self._logs = directory / "logs"
        self._probes: ProbeRunner | None = None
        self._monitor: RecoveryMonitor  # created with the history
        self._canary_client = self._links.attach(create_client(cluster)) if self._links else create_client(cluster)
        self._open_workloads = AsyncExitStack()
        self._start_ns = time.monotonic_ns()

    async def record_history(self, timeline: ClusterTimeline) -> None:
        """Run the workloads under faults and leave one merged history file. Raises RecoveryError.

        Meanwhile, `timeline` is filled with the leaders and the events of the cluster. The histories of worker
        processes are merged even if the run fails.
        """
        header = await self._make_header()
        fault_names = ", ".join(dict.fromkeys(map(standard_fault_name, self._options.all_faults))) or "none"
        self._progress(f"workload: {', '.join(self._options.workloads)}; faults: {fault_names}")
        try:
            async with AsyncExitStack() as stack:
                if self._clocks is not None:
                    stack.push_async_callback(self._clocks.reset)  # in case the run fails before it can heal
                    await self._clocks.start()
                recorder = stack.enter_context(Recorder(self._history_path, header, start=self._start_ns))
                stack.callback(start_task(record_loop_lag(recorder), "lag").cancel)
                self._monitor = RecoveryMonitor(self._cluster, recorder, timeline)
                watching = timeline.watching(lambda: self._cluster.addresses, recorder.now_ns(), self._cluster.dial)
                await stack.enter_async_context(watching)
                slots = await open_client_slots(stack, self._cluster, self._links)
                await stack.enter_async_context(self._canary_client)
                await self._inject_while_idle(recorder)
                await stack.enter_async_context(self._open_workloads)
                workloads = [await self._open_workload(name, recorder, slots) for name in self._options.workloads]
                self._probes = self._open_probes(stack, recorder)
                workloads += [self._probes] if self._probes is not None else []
                await self._run_workloads(workloads, recorder, slots[0].client)
        finally:
            files = sorted(self._worker_histories.glob("*/*.jsonl"))
            merge_worker_histories(self._history_path, {file: file.parent.name for file in files})
            shutil.rmtree(self._worker_histories, ignore_errors=True)

    async def _make_header(self) -> Header:
        """Return the history's header: the options and the cluster's layout."""
        options = msgspec.to_builtins(self._options)
        options["lying_clocks"] = self._options.has_effect(Effect.SKEWS_CLOCK)
        return make_header(self._options.seed, options, await describe_cluster(self._cluster))

    async def _create_nemesis(self, recorder: Recorder, worker_pools: Sequence[PausableWorkers] = ()) -> Nemesis:
        timeout_s = Topology.of(await self._cluster.shard_map()).election_timeout_s
        target = RealTarget(self._cluster, worker_pools, clients=self._links, election_timeout_s=timeout_s)
        return Nemesis(target, recorder)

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

    async def _open_workload(self, name: str, recorder: Recorder, slots: Sequence[ClientSlot]) -> BaseWorkload:
        """Create and open the workload `name`, with its share of the request rate."""
        options = self._options
        history_directory = self._worker_histories / Path(name).name  # The name of a workload file is its path.
        history_directory.mkdir(parents=True)
        intensity = 1.0 if len(options.workloads) <= FULL_RATE_WORKLOADS_MAX else REDUCED_INTENSITY
        processes = ProcessContext(
            addresses=self._cluster.addresses,
            history_directory=history_directory,
            start_ns=self._start_ns,
            faults=options.faults,
            fencing=options.fencing,
            variables=self._cluster.env(),
            logs=self._logs,
            intensity=intensity,
            topology=options.topology,
        )
        rate_per_s = intensity * (options.rate or RATE_PER_S) / len(options.workloads)
        context = WorkloadContext(
            recorder.for_workload(name), slots, options.shards, options.seed, rate_per_s, processes
        )
        workload: BaseWorkload = load_spec(name).create(context)
        self._open_workloads.push_async_callback(workload.close)
        await wait_with_progress(f"the start of {name}", workload.open(), STEP_TIMEOUT_S, self._progress)
        return workload

    def _open_probes(self, stack: AsyncExitStack, recorder: Recorder) -> ProbeRunner | None:
        """Return the runner of the workloads' probes, or None if none are to run. `stack` closes it."""
        options = self._options
        probes = [probe for group in probes_by_workload(options.workloads).values() for probe in group]
        if not probes:
            return None
        if len(options.workloads) >= WARM_UP_WORKLOADS_MIN:  # On a saturated host, most probes miss their occasion.
            advice = f"run fewer than {WARM_UP_WORKLOADS_MIN} workloads at once"
            for probe in probes:
                recorder.record(PROBE, "info", probe.name, note=advice)
            return None
        if options.timeline and not options.faults:  # This is shown if the timeline gives a probe no occasion.
            for probe in probes:
                advice = f"needs a staged failover; add `faults: [{probe.guarantee.faults}]`"
                recorder.record(PROBE, "info", probe.name, note=advice)
        new_client = partial(create_client, self._cluster, deadline_s=CALL_DEADLINE_S)
        runner = ProbeRunner(
            recorder.for_workload("probes"), probes, new_client, options.shards, options.seed, options.all_faults
        )
        stack.push_async_callback(runner.close)
        return runner

    async def _run_workloads(self, workloads: Sequence[BaseWorkload], recorder: Recorder, client: Client) -> None:
        """Run the workloads under faults, then wait until all files of the object store are intact.

        `client` lists the stored objects. Raises RecoveryError, after recording in the history that healing failed.
        """
        worker_pools = [workload for workload in workloads if isinstance(workload, PausableWorkers)]
        nemesis = await self._create_nemesis(recorder, worker_pools)
        faults = self._observe_faults(nemesis, recorder, workloads)
        try:
            # A comparison blocks its nodes for a moment, and for long if their feeds have the shipped size.
            compares_under_load = self._options.small_limits and not self._options.strict_timing
            async with self._monitor.observing(self._progress, compares_under_load=compares_under_load):
                await run_under_load(self._cluster, workloads, recorder, nemesis, faults, self._progress)
            repairs = ChunkInspector(self._cluster, client, recorder).wait_until_intact()
            await wait_with_progress("the repair of blob files", repairs, None, self._progress)
            if self._options.small_limits and "kv" in self._options.workloads:
                await self._open_workloads.aclose()  # A gap in their feeds would weaken their checks.
                stalled_watch = check_stalled_watch(client, recorder)
                await wait_with_progress("a stalled watch", stalled_watch, STEP_TIMEOUT_S, self._progress)
        except RecoveryError as error:  # recorded, because the verdict comes from the history alone
            recorder.record_fault("fail", "healed", error=str(error))
            raise
        except asyncio.CancelledError:
            recorder.record_fault("fail", INTERRUPTED)
            raise

    def _create_ambush(self, nemesis: Nemesis) -> Ambush | None:
        options = self._options
        if not options.small_limits or not isinstance(self._cluster, LocalCluster):
            return None
        may_partition = options.has_effect(Effect.PARTITIONS)
        return Ambush(nemesis, self._cluster, options.seed, self._monitor.record_hit, may_partition=may_partition)

    async def _observe_faults(self, nemesis: Nemesis, recorder: Recorder, workloads: Sequence[BaseWorkload]) -> None:
        """Inject the faults, and observe meanwhile whether the cluster serves."""
        async with self._monitor.observing_service(self._canary_client, nemesis):
            await self._inject_faults(nemesis, recorder, workloads)

    async def _inject_faults(self, nemesis: Nemesis, recorder: Recorder, workloads: Sequence[BaseWorkload]) -> None:
        """Run the scheduled faults, then each kind of fault in rounds. These phases share the duration by weight."""
        options = self._options
        all_rounds = [fault.rounds for fault in map(fault_named, options.faults) if fault.rounds]
        # Without any fault, an empty schedule takes the time.
        has_schedule = len(all_rounds) < len(options.faults) or not all_rounds or bool(options.timeline)
        total_weight = sum(rounds.weight for rounds in all_rounds) + (1 if has_schedule else 0)
        phase_s = options.duration_s / total_weight
        if len(options.workloads) >= WARM_UP_WORKLOADS_MIN:
            await asyncio.sleep(WARM_UP_S)
        ambush = self._create_ambush(nemesis)
        if has_schedule:
            await self._run_schedules(nemesis, ambush, options.duration_s if options.timeline else phase_s)
        for create_rounds in all_rounds:
            assert isinstance(self._cluster, LocalCluster), "these faults need the nodes' directories"
            keep_node_log = partial(keep_log, self._cluster.layout, into=self._logs)
            rounds = create_rounds(self._cluster, recorder, options.seed, self._progress, keep_node_log)
            rounds.probes = self._probes
            rounds.ambush = ambush
            if isinstance(rounds, PowerCuts):
                await run_together(
                    workload.leave_finished_keys() for workload in workloads if isinstance(workload, RegisterWorkload)
                )
            await rounds.run(rounds.weight * phase_s, options.rounds)
        if self._clocks is not None:
            await self._clocks.reset()

    async def _run_schedules(self, nemesis: Nemesis, ambush: Ambush | None, duration_s: float) -> None:
        """Run the timeline and the random faults side by side, and wait until their nodes have caught up."""
        options = self._options
        probes = None if self._probes is None else TimelineProbes(nemesis, self._probes, self._cluster)
        timeline = Timeline(nemesis, options.timeline, duration_s, options.seed, probes)
        schedule = RandomSchedule(
            nemesis,
            clocks=self._clocks,
            probes=self._probes,
            ambush=None if options.timeline else ambush,  # An aimed kill could last into a fault of the timeline.
            must_wait=timeline.takes_node_down_soon,
        )
        await schedule.start()
        await run_together(
            [timeline.run(), schedule.run(plan_faults(options.seed, duration_s, options.faults), duration_s)]
        )
        await schedule.settle()
        if options.timeline:  # It may have destroyed a shard, which this reports without waiting for a timeout.
            await wait_until_converged(self._cluster, HEAL_TIMEOUT_S)
            await timeline.settle()
        if duration_s >= AIMED_RUN_S_MIN:
            await schedule.add_aimed_kill()
        await schedule.repeat_missed_failovers()


async def open_client_slots(
    stack: AsyncExitStack, cluster: ClusterHandle, links: ClientLinks | None = None
) -> list[ClientSlot]:
    """Open `CLIENTS` clients, each with its own connections and session. `stack` closes them.

    A slot is a client together with the function that starts the tasks that use it. All workloads share the slots.
    Faults can cut the clients off through `links`. If zones are at a distance, the clients are placed in them in turn.
    """
    topology = Topology.of(await cluster.shard_map())
    clients = [create_client(cluster, zone=topology.client_zone(position)) for position in range(CLIENTS)]
    if links:
        clients = [links.attach(client) for client in clients]
    return [ClientSlot(await stack.enter_async_context(client), start_task) for client in clients]


async def run_under_load(
    cluster: ClusterHandle,
    workloads: Sequence[BaseWorkload],
    recorder: Recorder,
    nemesis: Nemesis,
    faults: Coroutine[Any, Any, None],
    progress: Progress,
) -> None:
    """Run the workloads until `faults` returns. Then heal the cluster, wait for it to converge, and read back.

    Raises RecoveryError if the cluster does not recover. What can still be read is read first, since a lost write is
    often the reason.

    `faults` is the coroutine that injects the faults, and `nemesis` undoes them, also after an error or a
    cancellation. If a workload fails, the faults are stopped and its error is raised.
    """
    try:
        await _run_until_faults_end(workloads, nemesis, faults, progress)
        progress("healing: all nodes are running; waiting for the replicas to catch up")
        await wait_with_progress("the replicas", wait_until_converged(cluster, HEAL_TIMEOUT_S), None, progress)
    except RecoveryError as error:
        progress(f"{error}; reading back what can still be read")
        timeout_s = UNHEALED_READ_BACK_TIMEOUT_S
        if isinstance(error, ShardsLost):
            record_destroyed_shards(recorder, error.shards)
            timeout_s = LOST_SHARDS_READ_BACK_TIMEOUT_S
        await run_together(_try_to_read_back(workload, timeout_s, progress) for workload in workloads)
        raise
    recorder.record_fault("ok", "healed")
    progress("the cluster is healthy; reading the data back")
    for workload in workloads:
        await _read_back(workload, READ_BACK_TIMEOUT_S, progress)


async def _run_until_faults_end(
    workloads: Sequence[BaseWorkload], nemesis: Nemesis, faults: Coroutine[Any, Any, None], progress: Progress
) -> None:
    """Run the workloads until `faults` returns or either fails. Then undo the faults and stop the workloads."""
    workload_task = start_task(run_together(workload.run() for workload in workloads), "loads")
    fault_task = start_task(faults, "faults")
    progress_task = start_task(_report_progress(workloads, nemesis, progress), "progress")
    workload_task.add_done_callback(lambda _: fault_task.cancel())  # workloads end early only if they fail
    try:
        await fault_task
    except asyncio.CancelledError:
        this_task = asyncio.current_task()
        if not workload_task.done() or workload_task.cancelled() or (this_task and this_task.cancelling()):
            raise
        workload_task.result()  # This raises the workload's error. A workload file has recorded its own instead.
    finally:
        fault_task.cancel()
        progress_task.cancel()
        for workload in workloads:
            workload.stop()
        # Healing comes first, because a client's last operation may be waiting for a node that is down. The workloads
        # are awaited even if healing fails, so that none of them writes to the history after it is closed.
        try:
            await wait_with_progress("the nodes' return", nemesis.heal(), STEP_TIMEOUT_S, progress)
        finally:
            await wait_with_progress("the clients' last operations", workload_task, STEP_TIMEOUT_S, progress)


async def _read_back(workload: BaseWorkload, timeout_s: float, progress: Progress) -> None:
    """Make a workload's final reads. Raises RecoveryError if they do not end."""
    name = workload.recorder.workload or DEFAULT_WORKLOAD
    await wait_with_progress(f"the final reads of {name}", workload.read_back(), timeout_s, progress)


async def _try_to_read_back(workload: BaseWorkload, timeout_s: float, progress: Progress) -> None:
    """Make the final reads that an unhealed cluster allows, if the workload's checker can trust them."""
    if workload.reads_back_unhealed:
        with suppress(RecoveryError, TenfoldError):
            await _read_back(workload, timeout_s, progress)


async def _report_progress(workloads: Sequence[BaseWorkload], nemesis: Nemesis, progress: Progress) -> None:
    """Report the counts of operations and faults periodically, until cancelled."""
    previous_operations = 0
    while True:
        await asyncio.sleep(PROGRESS_INTERVAL_S)
        operations = sum(workload.operations for workload in workloads)
        unknown = sum(workload.unknown for workload in workloads)
        rate_per_s = (operations - previous_operations) / PROGRESS_INTERVAL_S
        injected = sum((workload.injected for workload in workloads), nemesis.injected)
        kinds = ", ".join(f"{standard_fault_name(fault)} {count}" for fault, count in sorted(injected.items()))
        faults = f"; faults: {injected.total()} ({kinds})" if injected else ""  # Rounds report their own steps.
        progress(f"{operations} operations ({rate_per_s:.0f}/s), {unknown} unknown outcomes{faults}")
        previous_operations = operations


async def describe_cluster(cluster: ClusterHandle) -> dict[str, object]:
    """Return the nodes, the replicas of each shard and the election timeout, for the header of a history."""
    shard_map = await cluster.shard_map()
    replicas = {str(shard.id): [replica.node for replica in shard.replicas] for shard in shard_map.shards}
    data_shards = len(shard_map.shards) - 1  # without the metadata shard
    timeout_s = Topology.of(shard_map).election_timeout_s
    return {"nodes": cluster.nodes, "shards": data_shards, "replicas": replicas, "election_timeout_s": timeout_s}


def check_run(directory: Path, progress: Progress, timeline: ClusterTimeline) -> CheckResult:
    """Check the history in `directory`, and write the reports beside it."""
    path = directory / HISTORY
    progress("checking the history")
    history = read_history(path)
    for name in filter(is_workload_file, workload_names(history.header)):
        with suppress(TenfoldError):  # The checker then reports that it lacks the model.
            history.model = load_model(Path(name))
    check = check_history(history, path)
    with counting_from(check.zero_s):
        summary.write_report(directory / REPORT, history, check, progress)
        write_experiment_report(directory / HTML_REPORT, history, check, timeline)
    return replace(check, figures=[*check.figures, ("replay", repeat_command(history.header))])


def keep_logs(cluster_directory: Path, into: Path) -> None:
    """Copy the logs of all nodes from the cluster's directory, if it exists, to the directory `into`."""
    layout = Layout(cluster_directory)
    if layout.exists():
        for node in layout.read().names:
            keep_log(layout, node, into)


def keep_log(layout: Layout, node: str, into: Path) -> None:
    """Copy the log of one node, and the logs of its child processes such as Postgres, to the directory `into`."""
    into.mkdir(exist_ok=True)
    if layout.log_path(node).exists():
        shutil.copyfile(layout.log_path(node), into / f"{node}.log")
    for log in layout.node_directory(node).glob("*/*.log"):
        if log.stem == log.parent.name:  # a text log is named after its folder; other `.log` files are binary
            shutil.copyfile(log, into / f"{node}-{log.name}")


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
