"""The change feed of a shard: what each entry changed, for watches and cache invalidation.

There is one record per log entry that changed anything. The feed is bounded and drops its oldest records first. The
"floor" is the highest log index whose record has been dropped, so a reader that resumes at or after the floor sees
every later change exactly once.

The feed is stored in a "view", its own part of the shard's replicated keys. What it drops depends only on the view's
contents, so all replicas keep the same feed.

The view maps a log index (8 bytes) to a record. Index 0, which no entry has, holds the floor. A record has one group
per service:

    name length (1 byte), name, change count (4 bytes), key and event lengths (4 bytes each), keys and events
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, takewhile

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import Limits
from tenfold.cluster.ports import ReadView, View

_INDEX = struct.Struct(">Q")
_COUNT = struct.Struct(">I")
_FLOOR_KEY = _INDEX.pack(0)
_FIRST_RECORD_KEY = _INDEX.pack(1)

Changes = list[tuple[bytes, bytes]]
"""(key, encoded event) pairs, in the order of the changes."""

Event = tuple[int, str, bytes, bytes]
"""(log index, service, key, encoded event). A plain tuple, because one is built per event and watch."""

_LENGTH_BYTES = 4  # The size of one key length or event length in a record.
_SCAN_FACTOR = 4
"""A read scans at most this multiple of the bytes that it may return."""
_HEADROOM_DIVISOR = 8
"""A feed that exceeds its limits shrinks until each limit, divided by this number, is free."""


class Feed:
    """The change feed of one shard."""

    def __init__(self, limits: Limits) -> None:
        self.floor = 0  # The highest dropped index, and so the oldest one that a reader can resume after.
        self.last_index = 0  # The last entry that changed anything.
        # Each listener is called with the log index and the groups of every new record.
        self.listeners: list[Callable[[int, list[tuple[str, Changes]]], None]] = []
        self._limits = limits
        self._view: View | None = None
        # The index and the size of each stored record. Positions before `_head` belong to dropped records.
        self._indexes: array[int] = array("Q")
        self._sizes: array[int] = array("Q")
        self._head = 0
        self._bytes = 0  # The total size of the stored records.
        # A cache of all records above `_tail_after`, so that a reader near the end need not scan the view. It
        # stays empty until the first read, because followers and most leaders never have a reader.
        self._has_been_read = False
        self._tail: deque[tuple[int, bytes]] = deque()
        self._tail_bytes = 0
        self._tail_after = 0

    def load(self, view: View) -> None:
        """Rebuild the in-memory index from the view."""
        self._view = view
        self.floor = _read_floor(view)
        self._indexes = array("Q")
        self._sizes = array("Q")
        self._head = 0
        self._bytes = 0
        for key, record in view.scan(_FIRST_RECORD_KEY, b""):
            self._indexes.append(_INDEX.unpack(key)[0])
            self._sizes.append(len(record))
            self._bytes += len(record)
        self.last_index = self._indexes[-1] if self._indexes else self.floor
        self._tail.clear()
        self._tail_bytes = 0
        self._tail_after = self.last_index

    def append(self, index: int, groups: list[tuple[str, Changes]]) -> None:
        """Store the changes of the entry at `index`, grouped by service, and notify the listeners.

        The oldest records are dropped if the feed then exceeds its limits.
        """
        assert self._view is not None and index > self.last_index, "records are in log order"
        record = _encode_record(groups)
        size = len(record)
        self._view.put(_INDEX.pack(index), record)
        self._indexes.append(index)
        self._sizes.append(size)
        self._bytes += size
        self.last_index = index
        if self._bytes > self._limits.feed_bytes_max or len(self._indexes) - self._head > self._limits.feed_records_max:
            self._drop_oldest(self._view)

        if self._has_been_read:
            self._cache(index, record)
        else:
            self._tail_after = index
        for listener in self.listeners:
            listener(index, groups)

    def _cache(self, index: int, record: bytes) -> None:
        """Cache the newest record, and evict the oldest if the cache is too large or the feed has dropped them."""
        self._tail.append((index, record))
        self._tail_bytes += len(record)
        while self._tail:
            oldest_index, oldest_record = self._tail[0]
            if self._tail_bytes <= self._limits.feed_tail_bytes_max and oldest_index > self.floor:
                break
            self._tail.popleft()
            self._tail_after = oldest_index
            self._tail_bytes -= len(oldest_record)

    def _drop_oldest(self, view: View) -> None:
        """Shrink the feed to seven eighths of its limits, so that the floor is not rewritten for every entry.

        The newest record always stays, however large it is.
        """
        target_bytes = self._limits.feed_bytes_max - self._limits.feed_bytes_max // _HEADROOM_DIVISOR
        target_records = self._limits.feed_records_max - self._limits.feed_records_max // _HEADROOM_DIVISOR
        newest = len(self._indexes) - 1
        head = self._head
        while head < newest and (self._bytes > target_bytes or len(self._indexes) - head > target_records):
            self.floor = self._indexes[head]
            view.delete(_INDEX.pack(self.floor))
            self._bytes -= self._sizes[head]
            head += 1
        self._head = head
        view.put(_FLOOR_KEY, _INDEX.pack(self.floor))
        if head > len(self._indexes) // 2:  # Deleting from the front of an array is slow, so it is done in bulk.
            del self._indexes[:head]
            del self._sizes[:head]
            self._head = 0

    def require(self, after_index: int) -> None:
        """Raise TenfoldError(COMPACTED), with the floor in its details, if a record above `after_index` was dropped."""
        if after_index < self.floor:
            raise TenfoldError(Code.COMPACTED, f"history up to {self.floor} is gone", floor=self.floor)

    def read(self, after_index: int, start: bytes, end: bytes, bytes_max: int, service: str) -> tuple[list[Event], int]:
        """Return a page of a service's events above `after_index`, in log order, and the index to resume after.

        Only keys with start <= key < end match; an empty `end` means no upper bound. A page consists of whole records.
        It ends once `bytes_max` bytes have matched or four times as many were scanned. More records follow if the
        returned index is below `last_index`. Raises as `require` does.
        """
        self.require(after_index)
        self._has_been_read = True
        events: list[Event] = []
        resume_index = after_index
        matched_bytes = 0
        scanned_bytes = 0
        for index, record in self._records_after(after_index):
            for event_service, key, event in _decode_record(record):
                if event_service == service and start <= key and (not end or key < end):
                    events.append((index, service, key, event))
                    matched_bytes += len(key) + len(event)
            resume_index = index
            scanned_bytes += len(record)
            if matched_bytes >= bytes_max or scanned_bytes >= _SCAN_FACTOR * bytes_max:
                break
        return events, resume_index

    def changes_at(self, index: int, service: str) -> Changes:
        """Return all changes of a service in the entry at `index`, or none if the feed has no such record."""
        assert self._view is not None, "the feed is loaded"
        record = self._view.get(_INDEX.pack(index)) or b""
        return [(key, event) for event_service, key, event in _decode_record(record) if event_service == service]

    def _records_after(self, after_index: int) -> Iterable[tuple[int, bytes]]:
        """Return (index, record) pairs in log order, from the cache if it reaches back far enough."""
        if after_index >= self.last_index:
            return ()
        if after_index >= self._tail_after:
            newest_first = list(takewhile(lambda cached: cached[0] > after_index, reversed(self._tail)))
            return reversed(newest_first)
        assert self._view is not None, "the feed is loaded"
        pairs = self._view.scan(_INDEX.pack(after_index + 1), b"")
        return ((_INDEX.unpack(key)[0], record) for key, record in pairs)

    def check_invariants(self, view: ReadView) -> None:
        """Raise AssertionError if memory and view disagree, a limit is exceeded, or an entry changed a key twice."""
        indexes: list[int] = []
        total_bytes = 0
        for key, record in view.scan(_FIRST_RECORD_KEY, b""):
            indexes.append(_INDEX.unpack(key)[0])
            total_bytes += len(record)
            keys = [(service, changed_key) for service, changed_key, _ in _decode_record(record)]
            assert keys, "an entry that changed nothing has no record"
            assert len(keys) == len(set(keys)), f"entry {indexes[-1]} changes a key twice: a version is a log index"
        assert indexes == list(self._indexes[self._head :]), "the indexes in memory differ from those in the view"
        assert total_bytes == self._bytes == sum(self._sizes[self._head :]), "the byte count is wrong"
        assert len(indexes) <= max(1, self._limits.feed_records_max), "too many records"
        assert total_bytes <= self._limits.feed_bytes_max or len(indexes) == 1, "the records exceed the byte limit"
        if indexes:
            assert self.floor < indexes[0], "a record is at or below the floor"
            assert self.last_index == indexes[-1], "last_index is not the index of the newest record"
        assert self.floor == _read_floor(view), "the stored floor differs from the one in memory"
        tail = [index for index, _ in self._tail]
        assert tail == indexes[bisect_left(indexes, self._tail_after + 1) :], "the cache lacks a record"
        assert self._tail_bytes == sum(len(record) for _, record in self._tail), "the cache's byte count is wrong"


def _read_floor(view: ReadView) -> int:
    """Return the stored floor, or 0 if no record has been dropped yet."""
    stored = view.get(_FLOOR_KEY)
    return int(_INDEX.unpack(stored)[0]) if stored is not None else 0


def _encode_record(groups: list[tuple[str, Changes]]) -> bytes:
    """Encode the changes of one entry in the format that the module's docstring describes."""
    pieces: list[bytes] = []
    for service, changes in groups:
        keys_and_events = list(chain.from_iterable(changes))
        name = service.encode()
        pieces += (bytes((len(name),)), name, _COUNT.pack(len(changes)))
        pieces.append(struct.pack(f">{len(keys_and_events)}I", *map(len, keys_and_events)))
        pieces += keys_and_events
    return b"".join(pieces)


def _decode_record(record: bytes) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the (service, key, encoded event) of each change in a record."""
    offset = 0
    while offset < len(record):
        name_length = record[offset]
        name_end = offset + 1 + name_length
        service = record[offset + 1 : name_end].decode()
        count = _COUNT.unpack_from(record, name_end)[0]
        lengths_start = name_end + _COUNT.size
        lengths = struct.unpack_from(f">{2 * count}I", record, lengths_start)  # Key and event lengths alternate.
        offset = lengths_start + 2 * count * _LENGTH_BYTES
        for key_length, event_length in zip(lengths[::2], lengths[1::2], strict=True):
            key_end = offset + key_length
            event_end = key_end + event_length
            yield service, record[offset:key_end], record[key_end:event_end]
            offset = event_end
