"""The part of the lock workload that is never killed: it records the feeds and the censuses, and runs the probes."""

import asyncio
import itertools
from collections.abc import Iterable

from tenfold.chaos.selftest.services.lock.clients.census import COMPARED_INTERVAL_S, INTERVAL_S, CensusTaker
from tenfold.chaos.selftest.services.lock.clients.names import Resource, lock_prefix, probe_resources
from tenfold.chaos.selftest.services.lock.clients.probes import (
    DELAY_MS,
    RESIDENT_SCRIPTS,
    TOURING_SCRIPTS,
    LockProbe,
    Script,
)
from tenfold.chaos.selftest.services.lock.clients.recording import FeedRecorder
from tenfold.chaos.selftest.services.lock.clients.turns import LockClients, Options
from tenfold.chaos.selftest.services.lock.holds import LONG_TTL_MS
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext
from tenfold.chaos.selftest.workloads.generic.register import read_final_values
from tenfold.client.core.tasks import cancel_and_wait

RESIDENT_SHARDS_MAX = 6
PROBE_PAUSE_S = 0.5


class Observer(LockClients):
    """Adds the recordings, the probes and the final reads to the random turns. They all use the first client."""

    reads_back_unhealed = True

    def __init__(self, context: WorkloadContext, options: Options) -> None:
        super().__init__(context, options)
        self._slot = context.slots[0]
        self._shards = range(1, context.shards + 1)
        self._census = CensusTaker(self._slot.client._context, self.recorder, lock_prefix(context.seed))
        self._census_tasks: list[asyncio.Task[None]] = []
        self._background_tasks: list[asyncio.Task[None]] = []
        self._probed: dict[Resource, None] = {}  # an ordered set
        self._longest_claim_ms = max(LONG_TTL_MS, options.ttl_ms[1]) + DELAY_MS  # a TTL and a lock-delay

    def include_locks(self, resources: Iterable[Resource], claim_ms: int) -> None:
        """Add locks to the final reads. `claim_ms` is their TTL together with their lock-delay."""
        self._probed.update(dict.fromkeys(resources))
        self._longest_claim_ms = max(self._longest_claim_ms, claim_ms)

    async def open(self) -> None:
        await super().open()
        feeds = FeedRecorder(self._slot.client._context, self.recorder, lock_prefix(self._context.seed))
        self._background_tasks.append(self._slot.start(feeds.run(), "feeds"))
        every_s = COMPARED_INTERVAL_S if self._context.is_compared else INTERVAL_S
        self._census_tasks = [self._slot.start(self._census.run(shard, every_s), "census") for shard in self._shards]

    async def run(self) -> None:
        await self.run_clients([super().run(), self.run_probes()])

    async def run_probes(self) -> None:
        """Repeat all probes side by side until the workload stops."""
        probes = [self._repeat(script, self._shards) for script in TOURING_SCRIPTS]
        for shard in self._shards[:RESIDENT_SHARDS_MAX]:
            probes += [self._repeat(script, [shard]) for script in RESIDENT_SCRIPTS]
        await run_together(self._slot.start(probe, "probe") for probe in probes)

    async def _repeat(self, script: Script, shards: Iterable[int]) -> None:
        intensity = self._context.processes.intensity if self._context.processes is not None else 1.0
        for shard in itertools.cycle(shards):
            resources = probe_resources(self._context.seed, script.__name__, shard, self._context.shards)
            self._probed[resources[0]] = None
            await LockProbe(self, self._slot, self._calls_by_slot[0], resources).perform(script)
            await self.wait_for_stop(PROBE_PAUSE_S / intensity)
            while self.quiet and not await self.wait_for_stop(PROBE_PAUSE_S):
                pass
            if self.stopping.is_set():
                return

    async def read_back(self) -> None:
        """Read both registers of every lock that has been used, and wait until all locks are free."""
        for task in (*self._background_tasks, *self._census_tasks):
            if task.done():
                task.result()  # It ends only with an error, after which the checker would lack its evidence.
        await cancel_and_wait(self._census_tasks)
        resources = [*(resource for lane in self.lanes for resource in lane.resources), *self._probed]
        registers = [register for resource in resources for register in resource.registers]
        slot = self._slot
        await read_final_values(self, slot.client.kv, slot.start, registers, self.options.deadline_s)
        waits = (self._census.wait_until_free(shard, self._longest_claim_ms / 1000) for shard in self._shards)
        await run_together(slot.start(wait, "census") for wait in waits)

    async def close(self) -> None:
        await cancel_and_wait([*self._background_tasks, *self._census_tasks])
