"""The events that a watch has received and its program has not read yet.

A buffer is bounded in events and in bytes, and so are all buffers of a client together. A watch whose buffer stays full
closes the stream that has more, because gRPC would otherwise hold megabytes for each shard. The events stay in the
shard's history, and the watch resumes once the program has read half of the buffer.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from tenfold.client.core.context import ClientContext
from tenfold.client.core.cursor import FeedPosition
from tenfold.cluster.errors import TenfoldError
from tenfold.proto.gen.kv_pb2 import KvEvent

EVENT_OVERHEAD_BYTES = 512
"""The memory that a buffered event takes besides its key and its value."""
OWN_BYTES = 16 * 1024
"""A watch may buffer this much even if unread ones have used up the client's total."""
READER_WAIT_S = 0.2
"""How long a stream stays open while its watch's buffer is full, if the program is reading."""


class ShardUpdate(NamedTuple):
    """An event, and the position in its shard that the program reaches by reading it."""

    shard: int
    position: FeedPosition
    event: KvEvent


def buffered_size(event: KvEvent) -> int:
    return event.ByteSize() + EVENT_OVERHEAD_BYTES


class WatchBuffer:
    """The unread events of one run of a watch, from all its shards. An error is read after the events before it."""

    def __init__(self, context: ClientContext) -> None:
        self._context = context
        self._items = deque[tuple[ShardUpdate | TenfoldError, int]]()  # each with its size
        self._bytes = 0
        self._newest: dict[int, tuple[ShardUpdate, FeedPosition]] = {}
        """By shard: its last unread event, and the position up to which no other follows it."""
        self._is_closed = False
        self._arrived = asyncio.Event()
        self._is_reader_waiting = False
        self._read_at = context.clock.monotonic()
        self._drained: asyncio.Event | None = None  # Streams wait for it while the buffer is full.
        self._drained_length = 0  # the length at which it is set

    def has_room(self, size: int) -> bool:
        """Return whether an event fits. An empty buffer takes one of any size."""
        limits = self._context.limits
        if len(self._items) >= limits.client_watch_events_max:
            return False
        new_bytes = self._bytes + size
        if not self._items or new_bytes <= min(OWN_BYTES, limits.client_watch_bytes_max):
            return True
        is_within_total = self._context.unread_watch_bytes + size <= limits.client_watches_bytes_max
        return is_within_total and new_bytes <= limits.client_watch_bytes_max

    def add(self, update: ShardUpdate, size: int) -> None:
        self._items.append((update, size))
        self._newest[update.shard] = update, update.position
        self._count_bytes(size)
        self._arrived.set()

    def add_error(self, error: TenfoldError) -> None:
        self._items.append((error, 0))
        self._arrived.set()

    def advance(self, shard: int, position: FeedPosition) -> bool:
        """Let a shard's last unread event lead to a later `position`. Return False if it has no unread event."""
        if (newest := self._newest.get(shard)) is not None:
            self._newest[shard] = newest[0], position
        return newest is not None

    async def take(self) -> ShardUpdate | TenfoldError | None:
        """Wait for the next event or error. Return None once the buffer is closed."""
        while not self._items:
            if self._is_closed:
                return None
            self._arrived.clear()
            self._is_reader_waiting = True
            try:
                with self._context.tasks.until_closed():
                    await self._arrived.wait()
            finally:
                self._is_reader_waiting = False
        return self._pop()

    def take_updates(self, bytes_max: int) -> Iterator[ShardUpdate]:
        """Yield the buffered events, up to an error or to `bytes_max`."""
        while self._items and isinstance(self._items[0][0], ShardUpdate) and self._items[0][1] <= bytes_max:
            bytes_max -= self._items[0][1]
            update = self._pop()
            assert isinstance(update, ShardUpdate)
            yield update

    def _pop(self) -> ShardUpdate | TenfoldError:
        item, size = self._items.popleft()
        self._read_at = self._context.clock.monotonic()
        self._count_bytes(-size)
        if isinstance(item, ShardUpdate) and self._newest[item.shard][0] is item:
            _, position = self._newest.pop(item.shard)
            item = ShardUpdate(item.shard, position, item.event)
        if self._drained is not None and len(self._items) <= self._drained_length:
            self._drained.set()
            self._drained = None
        return item

    def next_drain(self) -> asyncio.Event:
        """Return an event that is set once the program has read half of this full buffer."""
        if self._drained is None:
            self._drained = asyncio.Event()
            self._drained_length = len(self._items) // 2
        return self._drained

    async def drains_soon(self, drained: asyncio.Event) -> bool:
        """Return whether `drained` is set within `READER_WAIT_S`. This does not wait if the program is not reading."""
        if self._is_reader_waiting or self._context.clock.monotonic() - self._read_at < READER_WAIT_S:
            with suppress(TimeoutError):
                async with asyncio.timeout(READER_WAIT_S):
                    await drained.wait()
        return drained.is_set()

    def close(self) -> None:
        """Discard the unread events, and end the wait of `take`."""
        self._items.clear()
        self._newest.clear()
        self._count_bytes(-self._bytes)
        self._is_closed = True
        self._arrived.set()

    def _count_bytes(self, size: int) -> None:
        self._bytes += size
        self._context.unread_watch_bytes += size
