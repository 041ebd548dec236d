"""A lane is one client of one store. It writes items, and reads each of them back before it removes it.

No item is overwritten, so nothing that the watcher does can hide a loss. A lane keeps its newest `KEPT_ITEMS`, and
reads the oldest for the last time when it writes another. It makes no progress while its shard is down, so the writes
from before a fault are always read after it. After one loss, it reads all of its items at once.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from random import Random
from typing import NamedTuple

from tenfold.chaos.selftest.history import Operation
from tenfold.chaos.selftest.workloads.generic.register import PAUSE_JITTER_RANGE
from tenfold.chaos.watch.journal import Journal
from tenfold.chaos.watch.refusals import Refusals
from tenfold.chaos.watch.stores import Item, Store, Unsuitable, read_if_exists
from tenfold.chaos.watch.totals import GET, PUT
from tenfold.cluster.errors import NotFound, TenfoldError

KEPT_ITEMS = 32
REMOVED_AT_ONCE = 8
STORED_ITEMS_MAX = 64
"""A lane that cannot read or remove its items stops writing here. They must fit on one page of a queue's peek."""
READ_BACK_S = 4.0
"""At the end, a lane gives up once no read has succeeded for this long."""
RETRY_S = 0.1
FIRST_PAUSE_S_MAX = 0.5
STALLED_PAUSE_S_MAX = 0.5
OPEN = "open"
REMOVE = "remove"
REMEMBER = "remember"
RECALL = "recall"
"""A write and a read of a store that may forget. No checker looks at them."""


class LaneContext(NamedTuple):
    """What all lanes share."""

    journal: Journal
    stopping: asyncio.Event
    confirm_absence: Callable[[], Awaitable[None]]
    """Raises TenfoldError unless a read that has just found nothing proves a loss."""
    announce: Callable[[str], None]
    refusals: Refusals


class _Written(NamedTuple):
    item: Item
    write: Operation


class Lane:
    """Uses `store` once in about `pause_s`. If the store `may_forget`, a missing item is counted, but is no loss."""

    def __init__(
        self, context: LaneContext, service: str, store: Store, pause_s: float, rng: Random, *, may_forget: bool = False
    ) -> None:
        self.service = service
        self.forgotten = 0
        self.has_written = False
        self.has_warmed_up = asyncio.Event()
        self._context = context
        self._journal = context.journal
        self._counts = context.journal.meter.services[service]
        self._store = store
        self._pause_s = pause_s
        self._rng = rng
        self._may_forget = may_forget
        self._items: Iterator[Item] | None = None
        self._is_open = False
        self._kept = deque[_Written]()
        self._read_back: list[Item] = []
        self._suspects = 0  # how many of the oldest items are to be read at once
        self._is_unreadable = False
        self._shard = 0  # of the last request

    @property
    def unreadable(self) -> int:
        """The acknowledged writes that cannot be read back at present."""
        if self._may_forget or not (self._is_unreadable or self._shard in self._journal.meter.stalled()):
            return 0
        return sum(written.write.type == "ok" for written in self._kept)

    async def run(self) -> None:
        """Work until the watcher stops, and then read all items back."""
        try:
            pause_s = self._rng.uniform(0, min(self._pause_s, FIRST_PAUSE_S_MAX))
            while not await wait_for(self._context.stopping, pause_s):
                if self.service not in self._context.refusals:
                    await self._step()
                self.has_warmed_up.set()
                pause_s = self._pause_s * self._rng.uniform(*PAUSE_JITTER_RANGE)
                if self._shard in self._journal.meter.stalled():  # A longer pause would seem to end the outage.
                    pause_s = min(pause_s, STALLED_PAUSE_S_MAX)
            if not self._may_forget:
                await self._read_all_back()
        except Unsuitable as reason:
            self._context.announce(str(reason))
        finally:
            self.has_warmed_up.set()
            for written in self._kept:
                self._journal.file(written.write)

    async def _step(self) -> None:
        if not self._is_open:
            self._is_open = await self._send_and_file(OPEN, None, self._store.open())
        if self._is_open and len(self._kept) + len(self._read_back) < STORED_ITEMS_MAX:
            await self._write()
        if self._context.stopping.is_set():
            return
        if len(self._kept) > KEPT_ITEMS or (self._kept and not self._is_open):
            self._suspects = max(self._suspects, len(self._kept) - KEPT_ITEMS, 1)
        elif self._kept and not self._suspects:
            await self._read(self._rng.choice(self._kept), is_final=False)
        while self._suspects and self._kept and await self._read(self._kept[0], is_final=True):
            pass
        if len(self._read_back) >= REMOVED_AT_ONCE and not self._is_unreadable:
            await self._remove()

    async def _write(self) -> None:
        self._items = self._items or self._store.items()
        item = next(self._items)
        write = self._begin(REMEMBER if self._may_forget else PUT, item, value=item.name)
        error = await self._send(write, self._store.write(item))
        if error is None:
            write.version = 1
            self._counts.acknowledged += not self._may_forget
        elif isinstance(error, NotFound):
            self._is_open = False
        if write.type == "fail":
            self._journal.file(write)
        else:
            self.has_written = True
            self._kept.append(_Written(item, write))

    async def _read(self, written: _Written, *, is_final: bool) -> bool:
        """Read an item, and return whether that succeeded. A read that shows a loss is always the final one."""
        item, write = written
        read = self._begin(RECALL if self._may_forget else GET, item)
        read.final = is_final

        async def request() -> None:
            value = await read_if_exists(self._store, item)
            if value is None and write.type == "ok" and not self._may_forget:
                await self._context.confirm_absence()
            read.value = value
            read.version = 0 if value is None else 1

        self._is_unreadable = await self._send(read, request()) is not None
        is_as_written = read.value == item.name or (read.value is None and write.type != "ok")
        if self._is_unreadable or (is_as_written and not is_final):
            self._journal.file(read)
            return not self._is_unreadable
        read.final = True
        self._kept.remove(written)
        self._suspects = max(0, self._suspects - 1)
        self._journal.file(write, read)
        if is_final:  # Stores remove the oldest items, so one from the middle is left to a later removal.
            self._read_back.append(item)
        if not is_as_written:
            self._note_missing(write, read)
        return True

    def _note_missing(self, write: Operation, read: Operation) -> None:
        self._suspects = len(self._kept)
        if self._may_forget:
            self.forgotten += 1
            return
        self._counts.lost += write.type == "ok"
        self._journal.pin(write, read)

    async def _remove(self) -> None:
        async def request() -> None:
            with suppress(NotFound):
                await self._store.remove(self._read_back)

        if await self._send_and_file(REMOVE, self._read_back[-1], request()):
            self._read_back = []

    async def _read_all_back(self) -> None:
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + READ_BACK_S
        while self._kept and loop.time() < give_up_at:
            if await self._read(self._kept[0], is_final=True):
                give_up_at = loop.time() + READ_BACK_S
            else:
                self._kept.rotate(-1)  # The other items may be readable, as blobs on other nodes are.
                await asyncio.sleep(RETRY_S)

    def _begin(self, f: str, item: Item, value: str | None = None) -> Operation:
        self._shard = item.shard
        return self._journal.begin(self.service, f, item.name, item.shard, value)

    async def _send(self, operation: Operation, request: Awaitable[None]) -> TenfoldError | None:
        error = await self._journal.send(operation, request)
        self._context.refusals.note(self.service, error)
        return error

    async def _send_and_file(self, f: str, item: Item | None, request: Awaitable[None]) -> bool:
        """Send a request that no checker needs, and return whether it succeeded. Without an item, it has no shard."""
        operation = self._begin(f, item) if item else self._journal.begin(self.service, f, self.service, None)
        error = await self._send(operation, request)
        self._journal.file(operation)
        return error is None


async def wait_for(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until the event is set or the time is over, and return whether it is set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    return event.is_set()
