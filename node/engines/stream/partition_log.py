"""The read side of a partition: its batches, and lookups by offset, time and aggregate.

A batch is stored under the offset of its last record. One seek therefore finds the batch that contains an offset, and
the end offset needs no row of its own. The key also holds the time of the append, the number of bytes appended so far
and the aggregate, so that ages and sizes need no rows either. keys.py describes all rows.

`view` is the shard's replicated key-value state, and *shard time* is the clock that its log entries carry. The *time
index* has a row for some of the batches that raised the partition's highest timestamp. The *event index* lists the
batches of each aggregate.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple

from tenfold.cluster.formats.record_batches import (
    CONTROL,
    TRANSACTIONAL,
    max_time_ms,
    read_header,
    with_independent_lz4_blocks,
)
from tenfold.cluster.ports import ReadView
from tenfold.node.engines.stream import keys
from tenfold.node.engines.stream.keys import INT64, trailing_int
from tenfold.proto.gen.stream_pb2 import StreamPartition

BATCH_KEY = struct.Struct(">qqq")
"""The last offset, shard time and cumulative bytes in a batch's key. Keys of early releases have only the offset."""
ABORTED_ROW = struct.Struct(">qqq")
"""The producer id and first offset of an aborted transaction, and the last stable offset after its marker."""
NO_OFFSET = -1
_BEFORE_ALL_TIMES_MS = -1
_AFTER_ALL_OFFSETS = b"\xff"
"""Sorts after every offset in a key, because offsets are not negative."""


class StoredBatch(NamedTuple):
    """A batch, and the fields of its key. `cumulative_bytes` counts all batches up to and including this one."""

    key: bytes
    data: bytes
    last_offset: int
    appended_ms: int
    cumulative_bytes: int
    aggregate: bytes

    @property
    def size(self) -> int:
        """The bytes that count towards the partition's size. Batches of early releases were not counted."""
        return len(self.data) if self.cumulative_bytes else 0


class AbortedTransaction(NamedTuple):
    """An aborted transaction. Its records are those of the producer from `first_offset` up to the abort marker."""

    producer_id: int
    first_offset: int


class _TimedBatch(NamedTuple):
    """A record batch, and the highest timestamp of its readable records."""

    max_time_ms: int
    data: bytes


class PartitionLog:
    """Reads one partition. Its attributes cache what the constructor derives from the view.

    `row` is the stored StreamPartition, whose `start` is the first readable offset. `end` is the offset of the next
    record, and `cumulative_bytes` is the size of all batches ever appended. `open_transactions` maps the id of each
    producer with an open transaction to that transaction's first offset. `row.gone` counts the bytes that have been
    deleted, and `row.thinned` records that compaction has deleted whole batches.

    The underscore methods also serve the subclass `Partition` (partition.py), which adds the writes.
    """

    __slots__ = ("_prefix", "cumulative_bytes", "end", "name", "open_transactions", "row")

    def __init__(self, name: bytes, row: bytes, view: ReadView) -> None:
        self.name = name
        self._prefix = name + b"\0"
        self.row = StreamPartition.FromString(row)
        newest = next(self.batches(view, reverse=True), None)
        self.end: int = self.row.start if newest is None else newest.last_offset + 1
        self.cumulative_bytes: int = self.row.gone if newest is None else newest.cumulative_bytes
        self.open_transactions = {
            trailing_int(key): trailing_int(offset) for key, offset in self._scan(keys.OPEN_TRANSACTION, view)
        }

    @property
    def stable_offset(self) -> int:
        """Kafka's last stable offset: every transaction with records below it has ended."""
        return min(self.open_transactions.values(), default=self.end)

    @property
    def size(self) -> int:
        """The bytes of all stored batches."""
        return self.cumulative_bytes - self.row.gone

    def _key(self, kind: bytes, number: int) -> bytes:
        """Return the key of this partition's row for an offset, a timestamp or a producer id."""
        return kind + self._prefix + INT64.pack(number)

    def _scan(
        self, kind: bytes, view: ReadView, start: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over this partition's rows of one kind, from the key suffix `start` on."""
        # The prefix is the name and a NUL byte, so the name and the byte 1 is the first key after all these rows.
        return view.scan(kind + self._prefix + start, kind + self.name + b"\1", reverse=reverse)

    # -- by offset -----------------------------------------------------------------------------------------------------

    def batches(self, view: ReadView, offset: int = 0, *, reverse: bool = False) -> Iterator[StoredBatch]:
        """Yield the batches from the one that contains `offset` on. With `reverse`, yield them newest first.

        The scan does not look past the last batch, where it might have to skip deleted rows (`keys.BATCH_SENTINELS`).
        """
        for key, data in self._scan(keys.BATCH, view, INT64.pack(offset), reverse=reverse):
            suffix = key[len(keys.BATCH) + len(self._prefix) :]
            # The padding gives the short keys of early releases a time and a byte count of 0.
            last_offset, appended_ms, cumulative_bytes = BATCH_KEY.unpack_from(suffix.ljust(BATCH_KEY.size, b"\0"))
            yield StoredBatch(key, data, last_offset, appended_ms, cumulative_bytes, suffix[BATCH_KEY.size :])
            if not reverse and last_offset + 1 == self.end:
                break

    def read(self, offset: int, bytes_max: int, view: ReadView, *, committed: bool = False) -> list[bytes]:
        """Return up to `bytes_max` bytes of batches, from the one that contains `offset` on.

        The first batch may exceed a positive limit. With `committed`, the read stops at the last stable offset. The
        result is empty if the limit is not positive, or if `offset` is outside the readable range.
        """
        end = self.stable_offset if committed else self.end
        if bytes_max <= 0 or not self.row.start <= offset < end:
            return []
        batches: list[bytes] = []
        total_bytes = 0
        for batch in self.batches(view, offset):
            data = with_independent_lz4_blocks(batch.data)  # Compaction may not have come to it, or may be turned off.
            total_bytes += len(data)
            (base_offset,) = INT64.unpack_from(data)  # the first field of a record batch
            if (total_bytes > bytes_max and batches) or base_offset >= end:
                break
            batches.append(data)
        return batches

    def aborted_transactions(self, offset: int, last_batch: bytes, view: ReadView) -> list[AbortedTransaction]:
        """Return the aborted transactions that overlap the range from `offset` to the end of `last_batch`."""
        last_offset = read_header(last_batch).last_offset
        transactions = []
        for _, row in self._scan(keys.ABORTED_TRANSACTION, view, INT64.pack(offset)):
            producer_id, first_offset, stable_offset = ABORTED_ROW.unpack(row)
            if first_offset <= last_offset:
                transactions.append(AbortedTransaction(producer_id, first_offset))
            if stable_offset > last_offset:
                break  # every transaction that ended later began after the range
        return transactions

    def is_hidden(self, batch: bytes, view: ReadView) -> bool:
        """Return whether a batch is a transaction marker or belongs to an aborted transaction."""
        header = read_header(batch)
        if header.attributes & CONTROL:
            return True
        if not header.attributes & TRANSACTIONAL:
            return False
        aborted = self.aborted_transactions(header.base_offset, batch, view)
        return any(transaction.producer_id == header.producer_id for transaction in aborted)

    # -- by time -------------------------------------------------------------------------------------------------------

    def batch_at_time(self, time_ms: int, view: ReadView) -> bytes:
        """Return the first batch with a record at or after `time_ms`, or b"" if there is none.

        All batches before a row of the time index are older than that row, so the search starts at the last row that
        is older than `time_ms`.
        """
        index_start = keys.TIME_INDEX + self._prefix
        older_rows = view.scan(index_start, self._key(keys.TIME_INDEX, max(time_ms, 0)), reverse=True)
        indexed_offset = next((trailing_int(offset) for _, offset in older_rows), 0)
        for batch in self.batches(view, max(indexed_offset, self.row.start)):
            if max_time_ms(batch.data, self.row.start) >= time_ms:
                return batch.data
        return b""

    def batch_at_max_time(self, view: ReadView) -> bytes:
        """Return the first batch that contains the highest timestamp, or b"" if there are no records.

        All batches before a row of the time index are older than that row. The search therefore starts at the last
        row, and moves to earlier rows only if the newest records were deleted.
        """
        index_rows = (
            (trailing_int(key), trailing_int(offset)) for key, offset in self._scan(keys.TIME_INDEX, view, reverse=True)
        )
        start_of_log = (_BEFORE_ALL_TIMES_MS, 0)  # Acts as an index row that is older than every record.
        newest = _TimedBatch(_BEFORE_ALL_TIMES_MS, b"")
        searched_from = self.end
        for indexed_ms, offset in chain(index_rows, [start_of_log]):
            candidate = self._newest_batch_between(offset, searched_from, view)
            if candidate is not None and candidate.max_time_ms >= newest.max_time_ms:  # The earlier batch wins a tie.
                newest = candidate
            if newest.max_time_ms >= indexed_ms or offset <= self.row.start:
                break
            searched_from = offset
        return newest.data

    def _newest_batch_between(self, start: int, end: int, view: ReadView) -> _TimedBatch | None:
        """Return the first batch with the highest timestamp among those whose last offset is in [start, end).

        Return None if none of them has a readable record with a timestamp.
        """
        newest = None
        newest_ms = _BEFORE_ALL_TIMES_MS
        for batch in self.batches(view, max(start, self.row.start)):
            if batch.last_offset >= end:
                break
            time_ms = max_time_ms(batch.data, self.row.start)
            if time_ms > newest_ms:
                newest = _TimedBatch(time_ms, batch.data)
                newest_ms = time_ms
        return newest

    # -- by aggregate --------------------------------------------------------------------------------------------------

    def _event_prefix(self, aggregate: bytes) -> bytes:
        """Return the prefix of an aggregate's rows in the event index."""
        # The length comes first, so that one aggregate's prefix never matches the rows of a longer aggregate.
        return keys.EVENT_INDEX + self._prefix + len(aggregate).to_bytes(2, "big") + aggregate

    def _last_event_offset(self, aggregate: bytes, view: ReadView) -> int:
        """Return the offset of an aggregate's last event, or NO_OFFSET if it has none. `Partition` calls this."""
        prefix = self._event_prefix(aggregate)
        newest_first = view.scan(prefix, prefix + _AFTER_ALL_OFFSETS, reverse=True)
        return next((trailing_int(key) for key, _ in newest_first), NO_OFFSET)

    def read_events(self, aggregate: bytes, offset: int, bytes_max: int, view: ReadView) -> list[bytes]:
        """Return up to `bytes_max` bytes of an aggregate's batches from `offset` on. The first may exceed the limit."""
        prefix = self._event_prefix(aggregate)
        batches: list[bytes] = []
        total_bytes = 0
        first_key = prefix + INT64.pack(max(offset, self.row.start))
        for key, time_and_bytes in view.scan(first_key, prefix + _AFTER_ALL_OFFSETS):
            batch = view.get(self._key(keys.BATCH, trailing_int(key)) + time_and_bytes + aggregate)
            assert batch is not None, f"{self._prefix!r}: no batch for an event of {aggregate!r}"
            total_bytes += len(batch)
            if total_bytes > bytes_max and batches:
                break
            batches.append(batch)
        return batches

    # -- invariants ----------------------------------------------------------------------------------------------------

    def check_invariants(self, view: ReadView) -> None:
        """Assert that the batches, the counters and the indexes agree."""
        next_offset = None
        size = 0
        event_keys = set()
        for batch in self.batches(view):
            base_offset = read_header(batch.data).base_offset
            if next_offset is not None and next_offset != base_offset:  # only compaction leaves gaps
                assert self.row.thinned and next_offset < base_offset, f"{self._prefix!r}: a gap at {base_offset}"
            next_offset = batch.last_offset + 1
            size += batch.size
            if batch.aggregate:
                event_keys.add(self._event_prefix(batch.aggregate) + INT64.pack(batch.last_offset))
        assert size == self.size, f"{self._prefix!r}: {size} bytes, counted {self.size}"
        for key, _ in self._scan(keys.ABORTED_TRANSACTION, view):
            marker_offset = trailing_int(key)
            marker = next(self.batches(view, marker_offset))
            assert marker.last_offset == marker_offset, f"{self._prefix!r}: an abort marker is missing"
        self._check_event_index(event_keys, view)
        assert self.row.start <= self.stable_offset <= self.end, f"{self._prefix!r}: the offsets are out of order"
        assert not next_offset or next_offset == self.end, f"{self._prefix!r}: the last batch is not at the end offset"

    def _check_event_index(self, expected_keys: set[bytes], view: ReadView) -> None:
        """Assert that every batch of events is indexed, and that an aggregate has at most one row without a batch.

        Retention keeps the row of an aggregate's last event. `expected_keys` are the index keys of the stored batches.
        """
        indexed_keys = {key for key, _ in self._scan(keys.EVENT_INDEX, view)}
        # Without its offset, a key is the prefix of its aggregate, so a repeated prefix means two such rows.
        orphans = [key[: -INT64.size] for key in indexed_keys - expected_keys]
        assert expected_keys <= indexed_keys and len(orphans) == len(set(orphans)), (
            f"{self._prefix!r}: the event index does not match the batches"
        )
