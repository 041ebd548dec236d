"""The zone writers: a client in each zone that keeps writing, so that each zone's experience is measured alike.

The workloads' clients cannot show that. Their callers share a client and wait for each other, and for locks. A writer
has one request at a time in each of a few shards. `checkers/zones.py` describes the events, and computes the figures.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

from tenfold.chaos.selftest.checkers.zones import ZONE_WRITE
from tenfold.chaos.selftest.history import CLUSTER, EventType, Recorder
from tenfold.chaos.selftest.recovery.canary import VotersOf
from tenfold.chaos.selftest.workloads.generic.clients import run_together, start_task
from tenfold.chaos.selftest.workloads.generic.register import keys_in_shard
from tenfold.client.client import Client
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError

SHARDS_MAX = 6
PAUSE_S = 1.0
"""The time between two writes to a shard. More writes would overload a small host, and then measure that."""
DEADLINE_TIMEOUTS = 4
"""A write outlasts a usual failover, and still fails while its zone is cut off."""


@dataclass(frozen=True)
class ZoneWriters:
    """Writes to the first of the data `shards`, except while one `must_rest`. `unit_s` is the failover unit."""

    recorder: Recorder
    shards: int
    voters_of: VotersOf
    unit_s: float
    must_rest: Callable[[int], bool] = lambda shard: False

    @asynccontextmanager
    async def writing(self, clients: Mapping[str, Client]) -> AsyncIterator[None]:
        """Start a client for each zone, write with them during a block, and close them."""
        async with AsyncExitStack() as stack:
            for client in clients.values():
                await stack.enter_async_context(client)
            tasks = [start_task(self.run(zone, client), "zone writer") for zone, client in clients.items()]
            stack.push_async_callback(cancel_and_wait, tasks)
            yield
            for task in tasks:
                if task.done():
                    task.result()  # It ends only with an error.

    async def run(self, zone: str, client: Client) -> None:
        """Write with a client that has started, until cancelled."""
        shards = range(1, min(self.shards, SHARDS_MAX) + 1)
        await run_together(self._keep_writing(zone, client, shard, shard / len(shards)) for shard in shards)

    async def _keep_writing(self, zone: str, client: Client, shard: int, phase: float) -> None:
        key = next(keys_in_shard(shard, self.shards, f"{ZONE_WRITE}/{zone}"))
        await asyncio.sleep(phase * PAUSE_S)
        while True:
            if not self.must_rest(shard):
                await self._write(zone, client, shard, key)
            await asyncio.sleep(PAUSE_S)

    async def _write(self, zone: str, client: Client, shard: int, key: str) -> None:
        sent_ns = self.recorder.now_ns()
        outcome: EventType = "info"
        error_name = leader = None
        try:
            await client.kv.put(key, zone, deadline_s=DEADLINE_TIMEOUTS * self.unit_s)
            outcome, leader = "ok", client._router.leader(shard)
        except TenfoldError as error:
            outcome, error_name = "fail" if error.definite else "info", error.code.name
        finally:
            facts = {"zone": zone, "shard": shard, "node": leader, "error": error_name, "voters": self.voters_of(shard)}
            self.recorder.record(CLUSTER, outcome, ZONE_WRITE, occurred_ns=sent_ns, **facts)
