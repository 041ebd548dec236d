"""The lock workload on real processes. The clients run in holder processes, into which faults are injected.

Holders are killed and replaced, paused for longer than their leases, and partitioned from the nodes in one or both
directions. A holder runs turns: in each, a client acquires some locks, writes under them and gives them up.

Each holder runs this module as a program. It reads its `HolderConfig` from the first line of stdin, prints a line when
it has reached a node, and writes its own part of the history. Further lines begin and end partitions, which it applies
to its own connections with the fault injection code of the nodes. When stdin closes, it finishes its turns and exits.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import sys
from collections.abc import Callable
from contextlib import suppress

import structlog

from tenfold.chaos.nemesis.faults.clients import ClientFault, Holder
from tenfold.chaos.nemesis.schedules.clients import ClientSchedule
from tenfold.chaos.selftest.checkers.leaders import LeaderWatch, record_loop_lag
from tenfold.chaos.selftest.workloads.generic import clients
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, open_worker_history, start_task
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, WorkloadContext
from tenfold.chaos.selftest.workloads.generic.workers import HEAL, PARTITION_DIRECTIONS, Worker, WorkerPool
from tenfold.chaos.selftest.workloads.lock.clients.observer import Observer
from tenfold.chaos.selftest.workloads.lock.clients.pacing import keep_fitting_to_host
from tenfold.chaos.selftest.workloads.lock.clients.turns import LockClients, Options
from tenfold.chaos.selftest.workloads.lock.holds import HOLDER_FAULTS
from tenfold.client.client import Client
from tenfold.cluster.errors import DeadlinePassed, Unreachable
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.ports import Dial
from tenfold.cluster.wire import channel
from tenfold.cluster.wire.secure import TokenDial
from tenfold.node.faults.channels import faulty_dial
from tenfold.node.faults.network import Network
from tenfold.node.faults.table import FaultTable

HOLDER_COUNT = 4
KILLS = ClientSchedule([ClientFault.KILL], interval_s=(1.4, 2.2))
INTERRUPTIONS = ClientSchedule([ClientFault.PAUSE, ClientFault.PARTITION], interval_s=(1.5, 4.0), duration_s=(1.0, 4.0))
STDIN_BYTES = 65_536
"""The most that a holder reads from stdin at once."""


class HolderConfig(clients.WorkerConfig, kw_only=True):
    """The settings of a holder process."""

    addresses: list[str]
    token: str = ""
    """The secret with which the holder authenticates to the nodes, or "" for none. It is not a fencing token."""
    shards: int
    options: Options


class HolderProcesses(Observer, WorkerPool):
    """Starts the holder processes and injects their faults.

    It runs no turns itself. It records each shard's leader and change feed, which reports who holds each lock, and it
    makes the final reads. `Observer` provides the feeds, the probes and those reads, and `WorkerPool` the processes.
    """

    counted_faults = HOLDER_FAULTS

    def __init__(self, context: WorkloadContext) -> None:
        assert context.processes is not None
        turns_per_s = context.processes.intensity * Options().turns_per_s
        super().__init__(context, Options(fencing=context.processes.fencing, turns_per_s=turns_per_s))
        nodes = NodeClient(_dial_with(context.processes.token))
        self._leader_watch = LeaderWatch(context.recorder, self._process_context.addresses, nodes)

    async def open(self) -> None:
        """Start recording, start the holders, and wait until each has reached a node."""
        await super().open()
        self._background_tasks.append(asyncio.create_task(self._leader_watch.run(), name="who leads"))
        for _ in range(HOLDER_COUNT):
            self.workers.append(await self.start_replacement())
        for holder in self.workers:
            await holder.wait_until_ready()

    async def run(self) -> None:
        requested = self._process_context.faults
        kills = KILLS if Holder.name in requested else KILLS.limited_to(requested)
        schedules = kills.at_intensity(self._process_context.intensity), INTERRUPTIONS.limited_to(requested)
        await self.run_clients([self.run_under_faults(*schedules), self.run_probes()])

    async def close(self) -> None:
        """Stop recording, and stop the holders in case `run` was never reached."""
        await super().close()
        await self.stop_workers()

    async def start_replacement(self, worker: Worker | None = None) -> Worker:
        """Start a holder process. All holders are alike, so the `worker` that it replaces does not matter."""
        addresses = list(self._process_context.addresses.values())
        settings = {"addresses": addresses, "shards": self._context.shards, "options": self.options}
        return await self.start_worker("holder", __name__, HolderConfig, token=self._process_context.token, **settings)


def _dial_with(token: str) -> Dial:
    """Return a function that connects to a node, and authenticates with `token` unless that is empty."""
    return TokenDial(token) if token else channel.dial


async def run_holder(config: HolderConfig, workload: BaseWorkload) -> None:
    """Run turns in this process until stdin is closed. Meanwhile, apply the partitions that its lines name.

    `workload` only provides the recorder for this process's part of the history.
    """
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()

    faults = FaultTable(config.name)
    network = Network(faults)
    network.node_at = lambda address: address  # A partition covers all nodes, so their names do not matter.

    def read_stdin() -> None:
        """Apply the lines that have arrived. At the end of the input, end the partition and set `ended`."""
        lines = os.read(sys.stdin.fileno(), STDIN_BYTES).decode().split()  # short writes to a pipe are atomic
        for line in lines:
            set_partition(faults, line)
        if not lines:
            set_partition(faults, HEAL)
            loop.remove_reader(sys.stdin)
            ended.set()

    def new_client() -> Client:
        return Client(config.addresses, dial=faulty_dial(network, _dial_with(config.token)))

    loop.add_reader(sys.stdin, read_stdin)
    client = await connect_when_reachable(new_client, ended)
    if client is None:
        return
    print("serves", flush=True)  # any line shows the parent that this process is ready
    slots = [ClientSlot(client, start_task)]
    # The context's rate is not used, because `config.options` sets the rate of turns.
    context = WorkloadContext(workload.recorder, slots, config.shards, config.seed, rate_per_s=0)
    lock_clients = LockClients(context, config.options, number=config.number)
    lock_clients.stopping = ended  # The clients stop when stdin is closed.
    lag_probe = start_task(record_loop_lag(workload.recorder, config.name), "lag")
    pacing = start_task(keep_fitting_to_host(lock_clients), "pacing")
    try:
        await lock_clients.open()
        await lock_clients.run()
        # Closing the client would fail the releases of the last turns, which would count against the cluster.
        with suppress(TimeoutError):
            async with asyncio.timeout(config.options.deadline_s):
                await client.lock.wait_for_releases()
    finally:
        lag_probe.cancel()
        pacing.cancel()
        await lock_clients.close()
        await client.close()


def set_partition(faults: FaultTable, line: str) -> None:
    """End the holder's partition, and begin the one that `line` names unless it is HEAL."""
    for rule_id in list(faults.entries):
        faults.remove(rule_id)
    if line != HEAL:
        faults.add(Rule(Kind.PARTITION, (faults.node,), direction=PARTITION_DIRECTIONS[line], id=secrets.token_hex(4)))


async def connect_when_reachable(new_client: Callable[[], Client], ended: asyncio.Event) -> Client | None:
    """Return a started client, or None if `ended` is set first.

    It retries without a limit, because the nodes may be down, this process partitioned, or the machine overloaded.
    """
    while not ended.is_set():
        client = new_client()
        try:
            await client.start()
        except (Unreachable, DeadlinePassed):
            continue
        return client
    return None


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # The fault table would log to stdout.
    with open_worker_history(HolderConfig) as (config, workload):
        asyncio.run(run_holder(config, workload))
