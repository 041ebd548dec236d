"""The holders that a timeline kills or pauses, and the clients that wait for their locks.

A random holder may have no lock when a fault is due, and its lock may have no waiter. Each entry therefore gets a
holder process that does nothing but keep its locks. When the entry is due, the observer asks for each of those locks,
and then injects the fault. `checks/waits.py` measures the wait from the history.

A holder may run in a zone, and its waiter is then in another. A partition `with_clients` gets such a holder too, and so
does each zone that the fault `zone` loses.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress

import msgspec

from tenfold.chaos.nemesis.entry import KILL_HOLDER, Entry
from tenfold.chaos.nemesis.faults.clients import ClientFault
from tenfold.chaos.nemesis.faults.holders import LOCK_ROLE, zone_of_holder
from tenfold.chaos.selftest.services.lock.clients.names import Resource, probe_resources
from tenfold.chaos.selftest.services.lock.clients.probes import STEP_S, WAIT_MS, WORK_S, Actor
from tenfold.chaos.selftest.services.lock.clients.turns import LockClients
from tenfold.chaos.selftest.services.lock.holds import LONG_TTL_MS
from tenfold.chaos.selftest.workloads.generic.clients import run_together, start_task
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext
from tenfold.chaos.selftest.workloads.generic.workers import Worker, WorkerPool
from tenfold.client.lock.arguments import LockOptions
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ring.ring import shard_of

DEFAULT_TTL_MS = 2000
SHARDS_MAX = 12
"""An entry without a target has a lock in each of the first so many shards."""
ZONE_SHARDS_MAX = 4
"""The same for the holder of a zone, where the run also measures latency."""
COMPARED_ZONE_SHARDS_MAX = 2
"""A comparison starts two holders in every zone at once, and all of them renew throughout the run."""
WRITE_EVERY_S = 0.5
SUCCESSION_S = 15.0
"""Beyond the TTL, a zone stays lost for at most this long to let its locks pass on."""


class Assignment(msgspec.Struct, frozen=True):
    """The locks that the holder of one entry keeps."""

    resources: list[Resource]
    ttl_ms: int
    delay_ms: int
    zone: str = ""
    keeps_writing: bool = True
    """Otherwise the holder writes only when it gets a lock, and when it has lost it."""


def assign_locks(entry: Entry, position: int, context: WorkloadContext, ttl_ms: int | None) -> Assignment:
    """Choose the locks of an entry. A target only selects the shard, because the checker needs names of its own."""
    zone = zone_of_holder(entry)
    zone_shards_max = COMPARED_ZONE_SHARDS_MAX if context.is_compared else ZONE_SHARDS_MAX
    shards = list(range(1, min(context.shards, zone_shards_max if zone else SHARDS_MAX) + 1))
    if entry.target.startswith(LOCK_ROLE):
        shards = [shard_of(entry.target.removeprefix(LOCK_ROLE).encode(), context.shards)]
    resources = [probe_resources(context.seed, f"entry{position}", shard, context.shards)[0] for shard in shards]
    delay_ms = round(1000 * (entry.amount_s or 0))
    return Assignment(resources, ttl_ms or DEFAULT_TTL_MS, delay_ms, zone, keeps_writing=not context.is_compared)


def choose_waiter(slot_zones: Sequence[str], holder_zone: str, cut_zones: Collection[str]) -> int:
    """Return the position of the slot that waits: outside the holder's zone, and preferably not cut off."""
    return min(
        range(len(slot_zones)), key=lambda slot: (slot_zones[slot] == holder_zone, slot_zones[slot] in cut_zones)
    )


async def keep_locks(clients: LockClients, assignment: Assignment, report_ready: Callable[[], None]) -> None:
    """In a holder process, keep the locks until `clients` are stopped. Call `report_ready` once all were granted."""
    not_granted = set(assignment.resources)

    async def keep(resource: Resource) -> None:
        while not await clients.wait_for_stop(STEP_S):
            holder = Actor.of(clients, assignment.ttl_ms)
            if not await holder.acquire(resource, LockOptions(delay_ms=assignment.delay_ms)):
                continue
            if not_granted == {resource}:
                report_ready()
            not_granted.discard(resource)
            await _write_until_lost(clients, holder, keeps_writing=assignment.keeps_writing)
            await holder.leave()

    await run_together(map(keep, assignment.resources))


async def _write_until_lost(clients: LockClients, holder: Actor, *, keeps_writing: bool) -> None:
    """The last write follows the loss, like that of a program that was paused after it had checked its lock.

    A holder that is cut off repeats it until it gets an answer.
    """
    was_answered = False
    while True:
        is_lost = not holder.held.remaining_s
        if keeps_writing or is_lost or not was_answered:
            was_answered = await holder.write_both()
        if (is_lost and was_answered) or await clients.wait_for_stop(WRITE_EVERY_S):
            return


class TimedHolder:
    """The holder process of the entry at `position`, or with None, of a zone. `pool` records its faults.

    The client of `observer` at the position `waiter` waits for its locks.
    """

    def __init__(
        self,
        entry: Entry,
        position: int | None,
        assignment: Assignment,
        observer: LockClients,
        waiter: int,
        pool: WorkerPool,
        start_process: Callable[[Assignment], Awaitable[Worker]],
    ) -> None:
        self._assignment = assignment
        self._entry = entry
        self._position = position
        self._observer = observer
        self._waiter = waiter
        self._pool = pool
        self._start_process = start_process
        self._worker: Worker | None = None  # None from a kill until the next process has its locks
        self._waiters: dict[Resource, asyncio.Task[None]] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Start a process unless one runs, and wait until it has its locks. Raises RecoveryError."""
        if self._worker is not None:
            return
        worker = await self._start_process(self._assignment)
        worker.zone = self._assignment.zone or None
        self._pool.reserved_workers.append(worker)
        await worker.wait_until_ready()
        self._worker = worker

    async def hit(self, for_s: float) -> None:
        """Inject the fault, and return when a pause is over. Raises a TenfoldError if there is no holder to hit."""
        worker = self._worker
        if worker is None:
            raise TenfoldError(Code.UNAVAILABLE, "the holder that was killed before had not been replaced yet")
        self._start_waiters()
        if self._entry.kind == KILL_HOLDER:
            self._worker = None
            await self._pool.end_worker(worker, ClientFault.KILL, self._position)
            if self._entry.every_s is not None:
                self._tasks.append(start_task(self._replace(), "replacement"))
            return
        resume = self._pool.inject_into(worker, ClientFault.PAUSE, Worker.pause, entry=self._position)
        try:
            await asyncio.sleep(for_s)
        finally:
            resume()

    def note_cut_off(self) -> Callable[[], None]:
        """Record that a partition has cut the holder off with its zone. Return the function that records its end."""
        if self._worker is None:
            return lambda: None
        self._start_waiters()
        return self._pool.inject_into(self._worker, "partition", lambda _: lambda: None, note="with its zone")

    async def wait_for_successors(self) -> None:
        with suppress(TimeoutError):  # The lock checker judges a lock that does not pass on.
            async with asyncio.timeout(self._assignment.ttl_ms / 1000 + SUCCESSION_S):
                await asyncio.shield(asyncio.gather(*self._waiters.values()))

    def _start_waiters(self) -> None:
        for resource in self._assignment.resources:
            if resource not in self._waiters or self._waiters[resource].done():
                slot, _ = self._observer.client_at(self._waiter)
                self._waiters[resource] = slot.start(self._wait_for_lock(resource), "next holder")
                self._tasks.append(self._waiters[resource])

    async def _wait_for_lock(self, resource: Resource) -> None:
        """Ask for the lock until it is granted, and write under it. After the stop, ask only once more."""
        wait_ms = self._assignment.ttl_ms + self._assignment.delay_ms + WAIT_MS
        is_last = False
        while not is_last:
            is_last = self._observer.stopping.is_set()
            waiter = Actor.of(self._observer, LONG_TTL_MS, self._waiter)
            # The check of a lapse relies on the censuses, which only the first client takes.
            acquire = waiter.acquire if self._waiter else waiter.take
            if await acquire(resource, LockOptions(), wait_ms):
                await waiter.write_both()
                await self._observer.wait_for_stop(WORK_S)
                await waiter.leave()
                return
            await asyncio.sleep(STEP_S)

    async def _replace(self) -> None:
        """Start the next process once the locks have passed on. An earlier start would slow down the wait."""
        await self._observer.wait_for_stop(self._entry.for_s or 0.0)
        await asyncio.gather(*self._waiters.values())
        if not self._observer.stopping.is_set():
            await self.start()

    async def run(self) -> None:
        """Return once the workload has stopped, the process has exited, and the waiters have had the locks."""
        try:
            await self._observer.stopping.wait()
            if self._worker is not None:
                self._worker.ask_to_exit()
        except asyncio.CancelledError:
            for task in self._tasks:
                task.cancel()
            raise
        await run_together(self._tasks)
        if self._worker is not None:  # It may be a replacement that was starting.
            self._worker.ask_to_exit()
            await self._worker.wait_or_kill()
