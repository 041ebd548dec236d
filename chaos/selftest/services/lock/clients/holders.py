"""The lock workload on real processes. The clients run in holder processes, into which faults are injected.

Holders are killed and replaced, paused for longer than their leases, and partitioned from the nodes in one or both
directions. A holder runs turns: in each, a client acquires some locks, writes under them and gives them up.

Each holder runs this module as a program. It reads its `HolderConfig` from the first line of stdin, prints a line when
it has reached a node, and writes its own part of the history. Further lines begin and end partitions, which it applies
to its own connections with the fault injection code of the nodes. When stdin closes, it finishes its turns and exits.
"""

import asyncio
import os
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

import structlog

from tenfold.chaos.nemesis.entry import KILL_HOLDER, Entry
from tenfold.chaos.nemesis.faults.clients import ClientFault, Holder
from tenfold.chaos.nemesis.faults.holders import TIMED_HOLDER_FAULTS, zone_of_holder
from tenfold.chaos.nemesis.schedules.clients import ClientSchedule
from tenfold.chaos.selftest.checkers.leaders import POLL_S, LeaderWatch, record_loop_lag
from tenfold.chaos.selftest.services.lock.clients.observer import Observer
from tenfold.chaos.selftest.services.lock.clients.pacing import keep_fitting_to_host
from tenfold.chaos.selftest.services.lock.clients.timeline import (
    Assignment,
    TimedHolder,
    assign_locks,
    choose_waiter,
    keep_locks,
)
from tenfold.chaos.selftest.services.lock.clients.turns import LockClients, Options
from tenfold.chaos.selftest.services.lock.holds import HOLDER_FAULTS
from tenfold.chaos.selftest.workloads.generic import clients
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, open_worker_history, run_together, start_task
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, WorkloadContext
from tenfold.chaos.selftest.workloads.generic.worker_network import WorkerNetwork, dial_with
from tenfold.chaos.selftest.workloads.generic.workers import HEAL, Worker, WorkerPool
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.ring.zones import ZONE_PREFIX

HOLDER_COUNT = 4
LIGHT_INTENSITY_MAX = 0.2
"""Up to this intensity the workload is *light*, because other checks need the host. It then uses the next three."""
LIGHT_HOLDER_COUNT = 2
LIGHT_TURNS_PER_S = 1.0
LIGHT_LEADER_POLL_S = 0.3
KILLS = ClientSchedule([ClientFault.KILL], interval_s=(1.4, 2.2))
INTERRUPTIONS = ClientSchedule([ClientFault.PAUSE, ClientFault.PARTITION], interval_s=(1.5, 4.0), duration_s=(1.0, 4.0))
STDIN_BYTES = 65_536
"""The most that a holder reads from stdin at once."""


class HolderConfig(clients.WorkerConfig, kw_only=True):
    """The settings of a holder process."""

    addresses: list[str]
    token: str = ""
    """The secret with which the holder authenticates to the nodes, or "" for none. It is not a fencing token."""
    zone: str = ""
    shards: int
    options: Options
    assignment: Assignment | None = None
    """The locks to keep instead of running turns, for a holder of the timeline."""


class HolderProcesses(Observer, WorkerPool):
    """Starts the holder processes and injects their faults.

    It runs no turns itself. It records each shard's leader and change feed, which reports who holds each lock, and it
    makes the final reads. `Observer` provides the feeds, the probes and those reads, and `WorkerPool` the processes.
    """

    counted_faults = HOLDER_FAULTS

    def __init__(self, context: WorkloadContext) -> None:
        assert context.processes is not None
        is_light = context.processes.intensity <= LIGHT_INTENSITY_MAX
        self._holder_count = LIGHT_HOLDER_COUNT if is_light else HOLDER_COUNT
        turns_per_s = LIGHT_TURNS_PER_S if is_light else context.processes.intensity * Options().turns_per_s
        ttl_ms = context.processes.lock_ttl_ms
        ttl_range_ms = (ttl_ms, ttl_ms) if ttl_ms else Options().ttl_ms
        options = Options(fencing=context.processes.fencing, turns_per_s=turns_per_s, ttl_ms=ttl_range_ms)
        super().__init__(context, options)
        self._timed_holders: dict[int, TimedHolder] = {}  # by the position of the entry
        timeline = context.processes.timeline
        cut_targets = dict.fromkeys(target for entry in timeline if entry.with_clients for target in entry.targets)
        self._cut_zones = [target.removeprefix(ZONE_PREFIX) for target in cut_targets]
        for position, entry in enumerate(timeline):
            if entry.kind in TIMED_HOLDER_FAULTS:
                self._timed_holders[position] = self._create_timed_holder(entry, position, position)
        self._zone_holders = {  # Their processes start only if a fault needs them.
            zone: self._create_timed_holder(Entry(KILL_HOLDER, ZONE_PREFIX + zone), None, number)
            for number, zone in enumerate(context.processes.zones, len(timeline))
        }
        nodes = NodeClient(dial_with(context.processes.token))
        poll_s = LIGHT_LEADER_POLL_S if is_light else POLL_S
        self._leader_watch = LeaderWatch(context.recorder, self._process_context.addresses, nodes, poll_s)

    def _create_timed_holder(self, entry: Entry, position: int | None, number: int) -> TimedHolder:
        """`number` gives the holder locks of its own."""
        assignment = assign_locks(entry, number, self._context, self._process_context.lock_ttl_ms)
        slot_zones = [slot.zone for slot in self._context.slots]
        waiter = choose_waiter(slot_zones, zone_of_holder(entry), self._cut_zones)
        return TimedHolder(entry, position, assignment, self, waiter, self, self._start_holder)

    async def open(self) -> None:
        """Start recording, start the holders, and wait until each has reached a node."""
        await super().open()
        self._background_tasks.append(asyncio.create_task(self._leader_watch.run(), name="who leads"))
        for _ in range(self._holder_count):
            self.workers.append(await self.start_replacement())
        for holder in self.workers:
            await holder.wait_until_ready()
        timed = [*self._timed_holders.values(), *(self._zone_holders[zone] for zone in self._cut_zones)]
        await run_together(holder.start() for holder in timed)

    async def run(self) -> None:
        requested = self._process_context.faults
        kills = KILLS if Holder.name in requested else KILLS.limited_to(requested)
        schedules = kills.at_intensity(self._process_context.intensity), INTERRUPTIONS.limited_to(requested)
        timed = [holder.run() for holder in (*self._timed_holders.values(), *self._zone_holders.values())]
        probes = [] if self._context.is_compared else [self.run_probes()]
        await self.run_clients([self.run_under_faults(*schedules), *probes, *timed])

    async def hit_holder(self, position: int, for_s: float) -> None:
        """Implement `TimedHolders`."""
        await self._timed_holders[position].hit(for_s)

    async def place_holder(self, zone: str) -> None:
        """Implement `ZoneHolders`, as the next three methods do."""
        await self._zone_holders[zone].start()

    async def kill_holder(self, zone: str) -> None:
        await self._zone_holders[zone].hit(0.0)

    def note_cut_off(self, zones: Collection[str]) -> Callable[[], None]:
        endings = [self._zone_holders[zone].note_cut_off() for zone in zones]

        def note_reconnection() -> None:
            for note_end in endings:
                note_end()

        return note_reconnection

    async def wait_for_successors(self, zone: str) -> None:
        await self._zone_holders[zone].wait_for_successors()

    async def close(self) -> None:
        """Stop recording, and stop the holders in case `run` was never reached."""
        await super().close()
        await self.stop_workers()

    async def start_replacement(self, worker: Worker | None = None) -> Worker:
        """Start a holder process. All holders are alike, so the `worker` that it replaces does not matter."""
        return await self._start_holder(None)

    async def _start_holder(self, assignment: Assignment | None) -> Worker:
        """Start a holder. Those that run turns are spread over the zones."""
        zone = self._process_context.topology.client_zone(self._workers_started, self._process_context.zones)
        if assignment is not None:
            zone = assignment.zone
            self.include_locks(assignment.resources, assignment.ttl_ms + assignment.delay_ms)
        return await self._launch_holder(zone, assignment)

    async def _launch_holder(self, zone: str, assignment: Assignment | None) -> Worker:
        return await self.start_worker(
            "holder",
            __name__,
            HolderConfig,
            addresses=list(self._process_context.addresses.values()),
            token=self._process_context.token,
            zone=zone,
            shards=self._context.shards,
            options=self.options,
            assignment=assignment,
        )


async def run_holder(config: HolderConfig, workload: BaseWorkload) -> None:
    """Run turns in this process until stdin is closed. Meanwhile, apply the partitions that its lines name.

    `workload` only provides the recorder for this process's part of the history.
    """
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()

    clients.CLIENT_ZONE.set(config.zone or None)
    network = WorkerNetwork(config.name, config.addresses, config.token)

    def read_stdin() -> None:
        """Apply the lines that have arrived. At the end of the input, end the partition and set `ended`."""
        lines = os.read(sys.stdin.fileno(), STDIN_BYTES).decode().split()  # short writes to a pipe are atomic
        for line in lines:
            network.set_partition(line)
        if not lines:
            network.set_partition(HEAL)
            loop.remove_reader(sys.stdin)
            ended.set()

    loop.add_reader(sys.stdin, read_stdin)
    client = await network.connect(ended, config.zone)
    if client is None:
        return
    report_ready = partial(print, "serves", flush=True)  # any line shows the parent that this process is ready
    slots = [ClientSlot(client, start_task)]
    # The context's rate is not used, because `config.options` sets the rate of turns.
    context = WorkloadContext(workload.recorder, slots, config.shards, config.seed, rate_per_s=0)
    lock_clients = LockClients(context, config.options, number=config.number)
    lock_clients.stopping = ended  # The clients stop when stdin is closed.
    lag_probe = start_task(record_loop_lag(workload.recorder, config.name), "lag")
    pacing = start_task(keep_fitting_to_host(lock_clients), "pacing")
    try:
        await lock_clients.open()
        if config.assignment is None:
            report_ready()
            await lock_clients.run()
        else:
            await keep_locks(lock_clients, config.assignment, report_ready)
        # Closing the client would fail the releases of the last turns, which would count against the cluster.
        with suppress(TimeoutError):
            async with asyncio.timeout(config.options.deadline_s):
                await client.lock.wait_for_releases()
    finally:
        lag_probe.cancel()
        pacing.cancel()
        await lock_clients.close()
        await client.close()


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # The fault table would log to stdout.
    with open_worker_history(HolderConfig) as (config, workload):
        asyncio.run(run_holder(config, workload))
