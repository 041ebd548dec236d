"""Runs the clients of `tenfold chaos watch` until they are stopped, reads their data back, and removes it."""

import asyncio
import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random, SystemRandom
from typing import NamedTuple

from tenfold.chaos.base.report.markup import format_count, format_duration
from tenfold.chaos.selftest.checkers.leaders import LAG_MS_MIN
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.chaos.watch.figures import LOCK, TITLES, Figures, Notice, Tone
from tenfold.chaos.watch.holders import Holders
from tenfold.chaos.watch.journal import Journal
from tenfold.chaos.watch.lane import Lane, LaneContext, wait_for
from tenfold.chaos.watch.observer import Observer
from tenfold.chaos.watch.ownership import Names, Ownership, ProcessId
from tenfold.chaos.watch.refusals import Refusals
from tenfold.chaos.watch.stores import (
    DURABLE_DATABASE,
    MEMORY_DATABASE,
    BlobStore,
    CacheStore,
    KeyStore,
    QueueStore,
    Store,
    StreamStore,
)
from tenfold.client.client import Client
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError

KEY_WRITES_PER_S = 20
KEY_PAUSE_S_MIN = 0.25
CONTAINER_PAUSE_S = 0.8
CACHE_PAUSE_S = 0.4
TICK_S = 0.25
OWN_STALL_S = 1.0
SLOW_WARM_UP_S = 2.0
RENEW_EVERY_S = 5.0
RETRY_REMOVAL_EVERY_S = 30.0
FIRST_KILL_S = 4.0
KILL_EVERY_S = 30.0
LOSSES_ANNOUNCED_EVERY_NS = 2 * 10**9
NOTICES_MAX = 100
ID_CANDIDATES = 200
FENCED = "this watcher seemed to be gone, so another one has removed its data"


def _boot_time_ns() -> int:
    """Unlike the monotonic clock, this one goes on while the host sleeps, as the leases of a remote cluster do."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


class Environment(NamedTuple):
    """What a watcher takes from its process. Tests replace it."""

    clock: Callable[[], int] = _boot_time_ns
    random: Random = SystemRandom()
    process: ProcessId | None = None


THIS_PROCESS = Environment()


class Watcher:
    """Call `start`, then `run` until `stopping` is set, then `write_history`, and always `remove_data`.

    `client` must be started. With `kills_holders`, a holder of the lock is killed from time to time without a request.
    """

    def __init__(self, client: Client, *, kills_holders: bool, environment: Environment = THIS_PROCESS) -> None:
        self.stopping = asyncio.Event()
        self._client = client
        self._router = client._context.router
        self._kills_holders = kills_holders
        self._environment = environment
        self._notices = deque[Notice](maxlen=NOTICES_MAX)
        self._journal = Journal(environment.clock)
        self._refusals = Refusals(self._announce)
        self.observer = Observer(client, self._journal, self._announce)
        self._first_nodes = list(self._router.placement.addresses)
        self._lanes: list[Lane] = []
        self._last_outage = ""
        self._has_had_outage = False
        self._announced_losses = dict.fromkeys(TITLES, 0)
        self._losses_announced_ns = -LOSSES_ANNOUNCED_EVERY_NS
        self._has_removed_abandoned = False
        self.names: Names  # These three are created by `start`.
        self.holders: Holders
        self._ownership: Ownership

    def _announce(self, text: str, tone: Tone = Tone.MUTED) -> None:
        self._notices.append(Notice(time.time(), text, tone))

    # -- starting ------------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Store the watcher's record. Raises TenfoldError if the cluster takes no write."""
        await self.observer.observe()
        self.names = self._choose_names()
        process = self._environment.process or ProcessId.of(os.getpid())
        self._ownership = Ownership(self._client, self.names, process)
        await self._ownership.renew()
        lock = self.names.lock
        self.holders = Holders(self._client, self._journal, lock, self._shard_of(lock), self._announce, self._refusals)
        self._lanes = list(self._create_lanes())

    def _shard_of(self, name: str) -> int:
        return self._router.shard_of(name.encode())

    def _choose_names(self) -> Names:
        """Prefer an id whose record is in a shard that works, so that the watcher can start during an outage."""
        candidates = [Names(f"{self._environment.random.getrandbits(32):08x}") for _ in range(ID_CANDIDATES)]
        return max(candidates, key=lambda names: self.observer.is_serving(self._shard_of(names.record)))

    def _create_lanes(self) -> Iterator[Lane]:
        client, names, shards = self._client, self.names, self._router.shards
        context = LaneContext(
            self._journal, self.stopping, self._ownership.require_unfenced, self._announce, self._refusals
        )
        rng = Random(names.id)
        key_pause_s = max(KEY_PAUSE_S_MIN, shards / KEY_WRITES_PER_S)
        for shard in range(1, shards + 1):
            yield Lane(context, "kv", KeyStore(client, names.keys, shard, shards), key_pause_s, rng)
        kinds: list[tuple[str, Callable[[Client, str, int], Store], Callable[[str], int]]] = [
            ("queue", QueueStore, self._shard_of),
            ("stream", StreamStore, lambda topic: client.stream._topics.shard_of(topic, 0)),
            ("blob", BlobStore, client.blob._store.shard_of),
        ]
        for service, create_store, shard_of in kinds:
            for shard, name in names.choose_containers(service, shard_of, shards).items():
                yield Lane(context, service, create_store(client, name, shard), CONTAINER_PAUSE_S, rng)
        for database in (DURABLE_DATABASE, MEMORY_DATABASE):
            store = CacheStore(client, names.keys, database, shards)
            yield Lane(context, "cache", store, CACHE_PAUSE_S, rng, may_forget=database == MEMORY_DATABASE)

    # -- running -------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the clients until `stopping` is set, and read back what they have written."""
        jobs = [self.observer.run(), self._keep_ticking(), self._keep_renewing()]
        jobs += [self._remove_abandoned_soon(), self._disregard_warm_up(), self._announce_read_back()]
        if self._kills_holders:
            jobs.append(self._keep_killing_holders())
        background = asyncio.create_task(run_together(jobs), name="watcher")
        background.add_done_callback(lambda _: self.stopping.set())  # It ends by itself only after a defect.
        try:
            await run_together([*(lane.run() for lane in self._lanes), self.holders.run(self.stopping)])
            if background.done():
                background.result()
        finally:
            await cancel_and_wait([background])
        self._announce_news(is_last=True)

    async def _disregard_warm_up(self) -> None:
        """A node loads a service with its first request. That can take longer than a failover, and would hide it."""
        for lane in self._lanes:
            await lane.has_warmed_up.wait()
        self._journal.meter.end_warm_up()
        if (warm_up_s := self._journal.now_ns() / 1e9) >= SLOW_WARM_UP_S:
            self._announce(
                f"The clients took {format_duration(warm_up_s)} to start. A node loads a service on first use."
            )

    async def _announce_read_back(self) -> None:
        await self.stopping.wait()
        self._announce("The clients have stopped writing, and read their data back.")

    async def _keep_ticking(self) -> None:
        while True:
            slept_ns = self._journal.now_ns()
            await asyncio.sleep(TICK_S)
            stall_s = (self._journal.now_ns() - slept_ns) / 1e9 - TICK_S
            if stall_s * 1000 >= LAG_MS_MIN:
                self._journal.note_own_stall(slept_ns + round(TICK_S * 1e9))
            if stall_s >= OWN_STALL_S:
                self._announce(
                    f"The clients themselves did not run for {format_duration(stall_s)}, which adds to waits."
                )
            self._announce_news(is_last=False)
            self._journal.drop_old()
            if self._ownership.is_fenced:
                self.stopping.set()

    def _announce_news(self, *, is_last: bool) -> None:
        meter = self._journal.meter
        self._journal.election_timeout_s = self._router.placement.topology.election_timeout_s
        text, is_outage = meter.take_ended_outage(self._journal.explain)
        if text:
            self._last_outage = text if is_outage or not self._has_had_outage else self._last_outage
            self._has_had_outage |= is_outage
            self._announce(text, Tone.GOOD)
        losses = {service: counts.lost for service, counts in meter.services.items()}
        new_losses = {service: lost - self._announced_losses[service] for service, lost in losses.items()}
        is_due = is_last or self._journal.now_ns() >= self._losses_announced_ns + LOSSES_ANNOUNCED_EVERY_NS
        if any(new_losses.values()) and is_due:
            self._announced_losses, self._losses_announced_ns = losses, self._journal.now_ns()
            by_service = ", ".join(f"{TITLES[service]} {lost:,}" for service, lost in new_losses.items() if lost)
            self._announce(
                f"Lost {format_count(sum(new_losses.values()), 'acknowledged write')}: {by_service}.", Tone.BAD
            )

    async def _keep_renewing(self) -> None:
        while True:
            await asyncio.sleep(RENEW_EVERY_S)
            with suppress(TenfoldError):  # A lease does not run out while its shard is down.
                await self._ownership.renew()

    async def _keep_killing_holders(self) -> None:
        pause_s = FIRST_KILL_S
        while not await wait_for(self.stopping, pause_s):
            await self.holders.has_had_holder.wait()  # The workers may be slow to start.
            if not self.holders.kill_holder() and not self.stopping.is_set() and LOCK not in self._refusals:
                self._announce("No worker holds the lock, so none was killed.")
            pause_s = KILL_EVERY_S

    async def _remove_abandoned_soon(self) -> None:
        while not await self._try_removing_abandoned():
            await asyncio.sleep(RETRY_REMOVAL_EVERY_S)

    async def _try_removing_abandoned(self) -> bool:
        with suppress(TenfoldError):  # It needs every shard.
            removed, refusal = await self._ownership.remove_abandoned()
            if removed:
                self._announce(f"Removed the data that {format_count(removed, 'earlier watcher')} had left.")
            if refusal:
                self._announce(f"An earlier watcher may have left data that this one cannot remove: {refusal}.")
            self._has_removed_abandoned = True
        return self._has_removed_abandoned

    def take_figures(self) -> Figures:
        """Return the figures now, with the notices since the last call."""
        meter = self._journal.meter
        unreadable = dict.fromkeys(TITLES, 0)
        for lane in self._lanes:
            unreadable[lane.service] += lane.unreadable
        notices = list(self._notices)
        self._notices.clear()
        return Figures(
            time_s=time.time(),
            services=[meter.figures_of(service, unreadable[service]) for service in TITLES],
            stalled=meter.stalled_shards(self.observer.explain),
            forgotten=sum(lane.forgotten for lane in self._lanes),
            lock=self.holders.figures(),
            last_outage=self._last_outage,
            notices=notices,
        )

    # -- ending --------------------------------------------------------------------------------------------------------

    def write_history(self, path: Path) -> None:
        placement = self._router.placement
        cluster = {
            "nodes": list(dict.fromkeys([*self._first_nodes, *placement.addresses])),
            "shards": placement.shards,
            "election_timeout_s": placement.topology.election_timeout_s,
        }
        unchecked = [FENCED] if self._ownership.is_fenced else []
        self._journal.write(path, int(self.names.id, 16), cluster, [*unchecked, *self._refusals.describe()])

    def _used_services(self) -> set[str]:
        """Return the services that may have data of this watcher. Its lease is a key."""
        unrefused = (service for service in TITLES if service not in self._refusals)
        return {"kv", *unrefused, *(lane.service for lane in self._lanes if lane.has_written)}

    async def remove_data(self) -> None:
        """Remove what this watcher has stored. Raises TenfoldError if some of it is left for the next one."""
        await self._ownership.remove_own(self._used_services())
        if not self._has_removed_abandoned:
            await self._try_removing_abandoned()
