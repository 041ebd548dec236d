"""The holder processes of the lock workload as simulated processes, which a timeline can kill, pause and cut off."""

import asyncio
import copy
from contextlib import suppress
from functools import partial
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals

from tenfold.chaos.selftest.checkers.leaders import LeaderWatch
from tenfold.chaos.selftest.history import Event, EventType, Json, Recorder
from tenfold.chaos.selftest.services.lock.clients.holders import LIGHT_LEADER_POLL_S, HolderProcesses
from tenfold.chaos.selftest.services.lock.clients.timeline import Assignment, keep_locks
from tenfold.chaos.selftest.services.lock.clients.turns import LockClients
from tenfold.chaos.selftest.sim.cluster import SimCluster
from tenfold.chaos.selftest.sim.runtime.channel import SimChannel
from tenfold.chaos.selftest.sim.runtime.loop import Process
from tenfold.chaos.selftest.workloads.generic.clients import start_task
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, WorkloadContext
from tenfold.chaos.selftest.workloads.generic.workers import Worker
from tenfold.client.client import Client
from tenfold.cluster.local.node_client import NodeClient


def _until_death(recorder: Recorder, process: Process) -> Recorder:
    """Return a recorder that drops what the tasks of a killed process record while they unwind."""

    def record(client: int | str, type: EventType, f: str, **fields: Json) -> Event:
        return Event(0, 0, client, type, f) if process.dead else recorder.record(client, type, f, **fields)

    gated = copy.copy(recorder)
    gated.record = record  # type: ignore[method-assign,assignment]  # instruments this instance
    return gated


class _Holder(Worker):
    """Runs `clients` in a simulated process."""

    def __init__(
        self, cluster: SimCluster, process: Process, client: Client, clients: LockClients, assignment: Assignment | None
    ) -> None:
        super().__init__(process.host, None)  # type: ignore[arg-type]  # Every use of the real process is overridden.
        self._cluster = cluster
        self._process = process
        self._clients = clients
        self._ready = asyncio.Event()
        self._task = cluster.loop.start(process, self._run(client, assignment), process.host)

    async def _run(self, client: Client, assignment: Assignment | None) -> None:
        clients = self._clients
        async with client:
            try:
                await clients.open()
                if assignment is None:
                    self._ready.set()
                    await clients.run()
                else:
                    await keep_locks(clients, assignment, self._ready.set)
                with suppress(TimeoutError):
                    async with asyncio.timeout(clients.options.deadline_s):
                        await client.lock.wait_for_releases()
            finally:
                await clients.close()

    @property
    def exit_code(self) -> int | None:
        """Raises the exception with which the holder has failed."""
        if self.was_killed:
            return -SIGKILL
        return self._task.result() or 0 if self._task.done() else None

    def signal(self, number: Signals) -> None:
        loop = self._cluster.loop
        if self.exit_code is not None:
            return
        if number is SIGKILL:
            self.was_killed = True
            self._cluster.network.process_ended(self._process, silent=False)
        {SIGKILL: loop.kill, SIGSTOP: loop.pause, SIGCONT: loop.resume}[number](self._process)

    def ask_to_exit(self) -> None:
        self._clients.stop()

    async def wait_until_ready(self) -> str:
        await self._ready.wait()
        return "serves"

    async def wait_for_exit(self) -> None:
        if not self.was_killed:
            await asyncio.shield(self._task)


class SimulatedHolders(HolderProcesses):
    def __init__(self, cluster: SimCluster, context: WorkloadContext) -> None:
        super().__init__(context)
        self._cluster = cluster
        nodes = NodeClient(partial(SimChannel, cluster.network))
        self._leader_watch = LeaderWatch(context.recorder, self._process_context.addresses, nodes, LIGHT_LEADER_POLL_S)

    async def _launch_holder(self, zone: str, assignment: Assignment | None) -> Worker:
        self._workers_started += 1
        process, client = self._cluster.add_client(f"holder-{self._workers_started}", zone)
        recorder = _until_death(self.recorder, process)
        context = self._context._replace(recorder=recorder, slots=[ClientSlot(client, start_task)], processes=None)
        clients = LockClients(context, self.options, number=self._workers_started)
        return _Holder(self._cluster, process, client, clients, assignment)
