"""Runs one experiment of a comparison in virtual time.

Unlike `run.py`, this searches for no bug. The hardware is fixed, the limits are the shipped ones, and the only faults
are those of the timeline. The clients and the observers are those of `chaos run`, so the history is the same kind.
"""

import asyncio
import io
import time
import traceback
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import msgspec

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.faults.holders import TimedHolders
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.timeline import Timeline
from tenfold.chaos.selftest.bugs.patch import patched
from tenfold.chaos.selftest.checkers.cluster import COMPARED, CONVERGED, CRASHED
from tenfold.chaos.selftest.checkers.node_exceptions import EXCEPTION, LOG_READ
from tenfold.chaos.selftest.checkers.settings import describe_layout
from tenfold.chaos.selftest.history import CLUSTER, Json, Recorder, make_header
from tenfold.chaos.selftest.recovery.canary import Canary
from tenfold.chaos.selftest.recovery.node_watch import NodeWatch
from tenfold.chaos.selftest.recovery.write_cost import record_write_cost
from tenfold.chaos.selftest.recovery.zone_writers import ZoneWriters
from tenfold.chaos.selftest.sim.cluster import LOOPBACK_LATENCY_S, SimCluster
from tenfold.chaos.selftest.sim.convergence import describe_unconverged
from tenfold.chaos.selftest.sim.faults.target import SimulatedTarget
from tenfold.chaos.selftest.sim.oracles.failures import FailureKind
from tenfold.chaos.selftest.sim.oracles.placement import describe_pending_placement
from tenfold.chaos.selftest.sim.progress import Progress
from tenfold.chaos.selftest.sim.run import CHECK_INTERVAL_S, CONVERGE_TIMEOUT_S, Options, SeedResult
from tenfold.chaos.selftest.sim.runtime.channel import SimChannel
from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.chaos.selftest.sim.runtime.loop import PROCESS, Process, SimLoop, run
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.chaos.selftest.sim.stores import omit_unused_stores
from tenfold.chaos.selftest.workloads.generic.clients import CLIENTS, BaseWorkload, run_together, start_task
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, ProcessContext, WorkloadContext
from tenfold.chaos.selftest.workloads.registry import LOCK_WORKLOAD, load_spec
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ports import Channel
from tenfold.cluster.ring.leaders import acceptable_leaders
from tenfold.node.engines.database.vfs import closing_new_connections

ROUND_TRIP_S = 4 * LOOPBACK_LATENCY_S
"""The mean round trip between two machines, to which that between their zones is added."""


class Measurement(msgspec.Struct, frozen=True):
    """What a run needs beside its `Options`."""

    sync_s: float
    rate_per_s: float
    """That of each workload."""
    intensity: float
    lock_ttl_ms: int | None
    header_options: dict[str, Json]


def measure(measurement: Measurement, options: Options) -> SeedResult:
    """Return a result with the history, which the caller checks. The verdict is only "ok" or "crash"."""
    started = time.perf_counter()
    with closing_new_connections(), patched([omit_unused_stores(options.workload)]):
        experiment = _Experiment(measurement, options)
        restore_logging = experiment.cluster.transcript.capture_logs()
        try:
            run(experiment.loop, experiment.run())
            reasons = list(experiment.loop.problems)
        except Exception:
            reasons = [traceback.format_exc()]
        finally:
            restore_logging()
    return SeedResult(
        options.seed,
        Verdict.CRASH if reasons else Verdict.OK,
        experiment.cluster.transcript.hash(),
        operations=0,
        faults=0,
        virtual_s=experiment.loop.now,
        wall_s=time.perf_counter() - started,
        reasons=reasons,
        history=experiment.file.getvalue(),
    )


class _Experiment:
    """One run. It is also the `WatchedCluster` of its `NodeWatch`."""

    directory: Path | None = None
    is_local = False

    def __init__(self, measurement: Measurement, options: Options) -> None:
        self._measurement = measurement
        self._options = options
        self.file = io.BytesIO()
        self.loop = loop = SimLoop(options.seed, permute=False)
        self.cluster = cluster = SimCluster(
            loop,
            Transcript(lambda: loop.now),
            options.seed,
            DEFAULT,
            nodes=options.nodes,
            shards=options.shards,
            replicas=options.replicas,
            zones=options.zones,
            topology=options.topology,
        )
        cluster.network.set_latency(LOOPBACK_LATENCY_S, LOOPBACK_LATENCY_S)
        for host in cluster.hosts.values():
            host.storage.sync_s = measurement.sync_s
            host.clock_read_cost_s = 0.0
        progress = Progress(lambda: f"running seed {options.seed}: {loop.now:.0f} of {options.duration_s:g} virtual s")
        loop.periodic_callbacks.append(progress.print_if_due)
        self._zones = options.topology.client_zones(cluster.zones.values())
        self._stack = AsyncExitStack()
        self._recorder: Recorder  # created once the cluster is at rest

    @property
    def node_addresses(self) -> Mapping[str, str]:
        return self.cluster.configured_addresses

    def dial(self, address: str) -> Channel:
        return SimChannel(self.cluster.network, address)

    async def run(self) -> None:
        for name in self.cluster.hosts:
            self.cluster.boot(name)
        try:
            await self.loop.start(Process("observer", HostClock(self.loop)), self._record_history(), "experiment")
        finally:
            await self.cluster.close()

    async def _record_history(self) -> None:
        cluster = self.cluster
        await self._wait_until(self._describe_unrest)
        layout = describe_layout(cluster.shard_map(), list(cluster.hosts))
        header = make_header(self._options.seed, self._measurement.header_options, layout)
        self._recorder = Recorder(self.file, header, lambda: round(self.loop.now * 1e9), buffered=False)
        cluster.transcript.on_exception = self._record_exception
        try:
            async with self._stack:
                await self._run_workloads(await self._open_workloads())
        except RecoveryError as error:
            self._recorder.record(CLUSTER, "fail", CONVERGED, note=str(error))
            self._recorder.record_fault("fail", "healed", error=str(error))
        cluster.oracles.check_all(thorough=True)
        for failure in cluster.oracles.violations:
            name = CRASHED if failure.kind is FailureKind.NODE_EXITED else COMPARED
            self._recorder.record(CLUSTER, "fail", name, note=failure.text)
        for node in cluster.hosts:
            self._recorder.record(CLUSTER, "ok", LOG_READ, node=node)
        cluster.transcript.on_exception = lambda *_: None

    def _record_exception(self, node: str, event: str, error: BaseException) -> None:
        host = self.cluster.hosts.get(node)
        if host is not None and host.process is PROCESS.get():  # A killed process only unwinds its tasks.
            code = error.code.name if isinstance(error, TenfoldError) else None
            facts = {"value": "".join(traceback.format_exception(error)), "note": event, "error": code}
            self._recorder.record(CLUSTER, "info", EXCEPTION, node=node, occurred_ns=self._recorder.now_ns(), **facts)

    async def _open_slot(self, name: str, zone: str) -> ClientSlot:
        process, client = self.cluster.add_client(name, zone)
        start = partial(self.loop.start, process)
        await start(client.start(), "client")
        self._stack.push_async_callback(lambda: start(client.close(), "close"))
        return ClientSlot(client, start, zone)

    async def _open_workloads(self) -> list[BaseWorkload]:
        options, measurement, zones = self._options, self._measurement, self._zones or [""]
        slots = [await self._open_slot(f"c{number + 1}", zones[number % len(zones)]) for number in range(CLIENTS)]
        await record_write_cost(self._recorder, slots, options.shards, self)
        shared = WorkloadContext(
            self._recorder, slots, options.shards, options.seed, measurement.rate_per_s, is_compared=True
        )
        workloads = []
        for name in options.workload.split(","):
            context = shared._replace(recorder=self._recorder.for_workload(name))
            workload = self._create_holders(context) if name == LOCK_WORKLOAD else load_spec(name).create(context)
            self._stack.push_async_callback(workload.close)
            await workload.open()
            workloads.append(workload)
        return workloads

    def _create_holders(self, context: WorkloadContext) -> BaseWorkload:
        from tenfold.chaos.selftest.sim.holders import SimulatedHolders  # A run imports only its own workloads.

        processes = ProcessContext(
            self.node_addresses,
            history_directory=Path("/dev/null"),  # The holders record into the run's own history.
            start_ns=0,
            faults=(),
            intensity=self._measurement.intensity,
            topology=self._options.topology,
            lock_ttl_ms=self._measurement.lock_ttl_ms,
            timeline=self._options.timeline,
            zones=self._zones,
        )
        return SimulatedHolders(self.cluster, context._replace(processes=processes))

    async def _run_workloads(self, workloads: list[BaseWorkload]) -> None:
        """Raises RecoveryError."""
        nemesis = Nemesis(SimulatedTarget(self.cluster), self._recorder)
        load = start_task(run_together(workload.run() for workload in workloads), "load")
        self._stack.push_async_callback(cancel_and_wait, [load])
        try:
            await self._observe_faults(nemesis, workloads)
        finally:
            await nemesis.heal()
        for workload in workloads:
            workload.stop()
        await load
        self._recorder.record(CLUSTER, "ok", CONVERGED)
        self._recorder.record_fault("ok", "healed")
        for workload in workloads:
            await workload.read_back()

    async def _observe_faults(self, nemesis: Nemesis, workloads: list[BaseWorkload]) -> None:
        options, cluster = self._options, self.cluster
        watch = NodeWatch(self, self._recorder, cluster.shard_map())
        canary = await self._open_slot("canary", "")
        writers = ZoneWriters(self._recorder, options.shards, watch.voters_of, nemesis.target.failover_unit_s)
        slots = [await self._open_slot(f"writer-{zone}", zone) for zone in self._zones]
        asking = Canary(canary.client, options.shards).record(
            self._recorder, watch.voters_of, lambda shard: shard in nemesis.resting_shards
        )
        observers = [start_task(watch.run(), "watch"), canary.start(asking, "canary")]
        observers += [slot.start(writers.run(slot.zone, slot.client), "zone writer") for slot in slots]
        holders = next((workload for workload in workloads if isinstance(workload, TimedHolders)), None)
        timeline = Timeline(nemesis, options.timeline, options.duration_s, options.seed, holders=holders)
        try:
            await run_together([timeline.run(), asyncio.sleep(options.duration_s)])
            await self._wait_until(lambda: describe_unconverged(cluster, list(cluster.hosts)))
            await timeline.settle()
            for observer in filter(asyncio.Task.done, observers):
                observer.result()  # It ends only with an error.
        finally:
            await cancel_and_wait(observers)

    def _describe_unrest(self) -> str:
        """Return what keeps a new cluster from being at rest, with every leader in its place, or ""."""
        cluster = self.cluster
        if problem := describe_unconverged(cluster, list(cluster.hosts)):
            return problem
        shard_map = cluster.shard_map()
        is_placed = all(cluster.leader(row.id) in acceptable_leaders(shard_map, row) for row in shard_map.shards)
        return describe_pending_placement(shard_map) or ("" if is_placed else "some leaders have yet to move")

    async def _wait_until(self, describe_problem: Callable[[], str]) -> None:
        """Wait until there is no problem. Raises RecoveryError."""
        deadline_s = self.loop.now + CONVERGE_TIMEOUT_S
        while problem := describe_problem():
            if self.loop.now > deadline_s:
                raise RecoveryError(f"after {CONVERGE_TIMEOUT_S:g} s, {problem}")
            await asyncio.sleep(CHECK_INTERVAL_S)
