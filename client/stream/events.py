"""Event sourcing: append events to aggregates, and replay them to rebuild the state at any point in time.

An *aggregate* is an entity, such as an account, whose state is derived from its events. It is the key of their records.

A *snapshot* is the saved state of a replay. Snapshots are stored in the key-value store, and let a later replay skip
the records that they include.

If two writers append to an aggregate with the same expected offset, only one succeeds. The state at a given time is the
same whenever it is computed, with or without snapshots.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from time import time
from typing import Any

import msgspec

from tenfold.client.core.arguments import as_bytes, as_int, as_text, as_timestamp, as_timestamp_ms
from tenfold.client.kv import Kv
from tenfold.client.stream.incarnation import Incarnation
from tenfold.client.stream.producer import RECORD_OVERHEAD_BYTES, Producer, next_timestamp_ms
from tenfold.client.stream.reader import READ_BYTES, Reader, Start
from tenfold.client.stream.topics import as_topic_name
from tenfold.cluster.errors import SHOWN_CHARS_MAX, SHOWN_NAME_CHARS_MAX, Code, PermissionDenied, TenfoldError, invalid
from tenfold.cluster.formats.record_batches import TOPIC_NAME, Record, RecordFields, murmur2, split, unpack
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamQuery

AGGREGATE_BYTES_MAX = 1024
TIMESTAMP_RESOLUTION_S = 0.001
"""The timestamps of records are whole milliseconds."""
SNAPSHOT_TIME_MS_MAX = 10**15 - 1
"""The latest time that fits in the key of a snapshot.

The key ends with the time of the snapshot's newest record, padded to 15 digits so that the keys sort by time.
"""
SNAPSHOT_INTERVAL = 10_000
"""The number of records between two snapshots."""
REDUCER_BATCH = 100
"""A reducer gets this many records in a row, because a `SyncClient` has to switch threads for it."""


class Snapshot(msgspec.Struct):
    """A reducer's state, and the offset of the first record in each partition that the state does not include."""

    offsets: dict[int, int] = msgspec.field(name="at")
    state: Any


class EventStore:
    """Appends events with `producer`, replays them with `reader`, and keeps the snapshots in `kv`."""

    def __init__(self, reader: Reader, producer: Producer, kv: Kv) -> None:
        self._context = reader.context
        self._topics = reader.topics
        self._reader = reader
        self._producer = producer
        self._kv = kv

    async def append(
        self,
        topic: str,
        aggregate: str | bytes,
        *events: str | bytes,
        expected: int | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """Atomically append events to an aggregate and return the offset of the last one.

            last = await client.stream.append("accounts", "ann", "opened", "+50", expected=-1)
            last = await client.stream.append("accounts", "ann", "-20", expected=last)

        `expected` is the offset of the aggregate's latest event, or -1 if it has none. If another writer has appended
        since, the call raises VersionMismatch and stores nothing.

        Events are records whose key is the aggregate, but `produce` writes no events. After a call of `append`, even a
        refused one, the topic's number of partitions cannot change.
        """
        key = as_bytes(aggregate, "aggregate")
        if not 1 <= len(key) <= AGGREGATE_BYTES_MAX:
            raise invalid("aggregate", f"{len(key)} bytes, must be 1 to {AGGREGATE_BYTES_MAX}")
        if not events:
            raise invalid("events", "at least one is needed")
        time_ms = next_timestamp_ms()
        values = [as_bytes(event, f"events[{position}]") for position, event in enumerate(events)]
        records: list[RecordFields] = [(time_ms, key, value, ()) for value in values]
        size = sum(len(key) + len(value) + RECORD_OVERHEAD_BYTES for value in values)
        if size > self._context.limits.value_bytes_max:
            raise invalid("events", f"{size} bytes in total, must be at most {self._context.limits.value_bytes_max}")
        condition = StreamOp(aggregate=key, expected=None if expected is None else as_int(expected, "expected"))
        self._context.check_deadline(deadline_s)
        future = self._context.future()
        self._producer.add(
            as_text(topic, "topic"), records, future, self._producer.cohorts[deadline_s], event=condition
        )
        first_event = await future
        # The timestamp was rounded up. Wait until it has passed, so that a replay up to "now" includes the events.
        await asyncio.sleep(min(TIMESTAMP_RESOLUTION_S, time_ms / 1000 - time()))
        return int(first_event.offset) + len(events) - 1

    async def events(
        self, topic: str, aggregate: str | bytes, *, after: int = -1, deadline_s: float | None = None
    ) -> Sequence[Record]:
        """Return the events of an aggregate in order, or only those after the offset `after`."""
        with self._context.within(deadline_s):
            partition_count = await self._topics.require_partition_count(topic)
            key = as_bytes(aggregate, "aggregate")
            partition = murmur2(key) % partition_count  # as the producer and Kafka's default partitioner choose it
            events: list[Record] = []
            query = StreamQuery(kind=StreamQuery.EVENTS, topic=topic, partition=partition, aggregate=key)
            query.bytes_max = min(READ_BYTES, self._context.limits.request_bytes_max)
            incarnation = Incarnation(topic)
            while True:
                query.offset = after + 1
                answer = await self._reader.query_partition(query)
                incarnation.check(answer)
                if query.offset < answer.start:  # A stored batch may begin with records that have been deleted.
                    after = answer.start - 1
                    continue
                batches = split(answer.data)
                page = [event for batch in batches for event in unpack(batch, topic, partition) if event.offset > after]
                if not page:
                    return events
                events += page
                after = page[-1].offset

    async def replay[S](
        self,
        topic: str,
        reducer: Callable[[S, Record], S | None],
        state: S,
        *,
        until: Start = "latest",
        snapshots: str = "",
        deadline_s: float | None = None,
    ) -> S:
        """Apply `reducer` to a topic's records in timestamp order, starting from `state`, and return the result.

            def balances(state, event):
                state[event.key.decode()] = state.get(event.key.decode(), 0) + int(event.value)

            now = await client.stream.replay("accounts", balances, {})
            then = await client.stream.replay("accounts", balances, {}, until=datetime(2030, 1, 31, 12))

        The reducer either returns the next state, or changes the state in place and returns None. `until` is an
        inclusive datetime or Unix time, or the offset at which to stop in each partition. If an offset is beyond the
        partition's end, the call waits until those records exist. The deadline applies only to each request.

        If `snapshots` is a name, the state is saved under it every 10,000 records, and later replays start from the
        nearest snapshot. Use a different name for each reducer. States larger than 1 MiB are not saved.

        Raises Compacted if records that the replay needs have been deleted.
        """
        if snapshots and not TOPIC_NAME.match(snapshots):
            raise invalid(
                "snapshots", f"{snapshots[:SHOWN_NAME_CHARS_MAX]!r}, must be letters, digits, '.', '_' and '-'"
            )
        if isinstance(until, float | int | datetime):
            until = as_timestamp(until, "until") + TIMESTAMP_RESOLUTION_S  # make the bound exclusive
        with self._context.each_request_within(deadline_s):
            partitions = range(await self._topics.require_partition_count(topic))
            ends = {partition: await self._reader.resolve_offset(topic, partition, until) for partition in partitions}
            snapshot = Snapshot(dict.fromkeys(partitions, 0), state)
            key_prefix = f"{_snapshot_prefix(topic)}{snapshots}/" if snapshots else None  # None turns snapshots off
            if key_prefix is not None and (saved := await self._find_snapshot(key_prefix, until, ends)) is not None:
                snapshot = Snapshot(snapshot.offsets | saved.offsets, saved.state)  # newer partitions start at 0
            await self._check_not_deleted(topic, snapshot.offsets, ends)
            await self._apply_records(topic, reducer, snapshot, ends, key_prefix)
            result: S = snapshot.state
            return result

    async def _find_snapshot(self, prefix: str, until: Start, ends: Mapping[int, int]) -> Snapshot | None:
        """Return the newest snapshot that includes no record at or after the offsets `ends`, or None.

        `prefix` starts the keys of the snapshots. If `until` is a time, later snapshots are skipped without being read.
        """
        end_ms = as_timestamp_ms(until, "until") if isinstance(until, float) else SNAPSHOT_TIME_MS_MAX
        async for entry in self._kv.scan(start=prefix, end=f"{prefix}{end_ms:015}", reverse=True, keys_only=True):
            item = await self._kv.get(entry.key)
            if item is not None:  # It may have been deleted since the scan.
                snapshot = msgspec.msgpack.decode(item.value, type=Snapshot)
                if all(offset <= ends.get(partition, 0) for partition, offset in snapshot.offsets.items()):
                    return snapshot
        return None

    async def _check_not_deleted(self, topic: str, starts: Mapping[int, int], ends: Mapping[int, int]) -> None:
        """Raise Compacted if retention has deleted records between `starts` and `ends`."""
        for partition, end in ends.items():
            if starts[partition] < min(end, await self._reader.resolve_offset(topic, partition, "earliest")):
                raise TenfoldError(
                    Code.COMPACTED,
                    f"cannot replay topic {topic!r}: the first records of partition {partition} have been deleted",
                )

    async def _apply_records[S](
        self,
        topic: str,
        reducer: Callable[[S, Record], S | None],
        snapshot: Snapshot,
        ends: Mapping[int, int],
        key_prefix: str | None,
    ) -> None:
        """Apply `reducer` to the records from the snapshot's offsets up to `ends`, and update `snapshot` in place.

        `ends` maps each partition to the first offset that is not applied. If `key_prefix` is not None, a copy of the
        snapshot is saved under it every SNAPSHOT_INTERVAL records, and a state that cannot be stored in a snapshot
        raises InvalidArgument.
        """
        unapplied: list[Record] = []

        def apply() -> None:
            for record in unapplied:
                next_state = reducer(snapshot.state, record)
                if next_state is not None:
                    snapshot.state = next_state
                snapshot.offsets[record.partition] = record.offset + 1
            unapplied.clear()

        unsaved_records = 0
        newest_ms = 0
        async for record in self._reader.records(topic, start=dict(snapshot.offsets), until=ends):
            is_snapshot_due = key_prefix is not None and unsaved_records >= SNAPSHOT_INTERVAL
            if is_snapshot_due or len(unapplied) >= REDUCER_BATCH:
                await self._context.tasks.call_user(apply)
            if is_snapshot_due:
                await self._save_snapshot(f"{key_prefix}{newest_ms:015}", snapshot)
                unsaved_records = 0
            unapplied.append(record)
            newest_ms = max(newest_ms, record.time_ms)
            unsaved_records += 1
        await self._context.tasks.call_user(apply)
        if key_prefix is not None:
            _encode_snapshot(snapshot)  # reports an unsupported state now, not only once the topic has grown

    async def _save_snapshot(self, key: str, snapshot: Snapshot) -> None:
        """Store a snapshot under `key`, unless it is too large for a value or the client may not write.

        Raises InvalidArgument if its state cannot be stored in a snapshot.
        """
        data = _encode_snapshot(snapshot)
        if len(data) <= self._context.limits.value_bytes_max:
            with suppress(PermissionDenied):
                await self._kv.put(key, data)

    async def drop(self, topic: str, *, deadline_s: float | None = None) -> None:
        """Delete a topic with its records, snapshots and consumer group offsets.

        Fails with the code CONDITION_FAILED if the topic does not exist.
        """
        with self._context.within(deadline_s):
            async for item in self._kv.scan(prefix=_snapshot_prefix(topic), keys_only=True):
                await self._kv.delete(item.key)
            await self._topics.drop(topic)


def _snapshot_prefix(topic: str) -> str:
    """Return the prefix of the keys under which a topic's snapshots are stored.

    The topic's name is in braces. As with a Redis hash tag, this keeps all these keys in one shard.
    """
    return f"{{{as_topic_name(topic)}}}/tenfold-states/"


def _encode_snapshot(snapshot: Snapshot) -> bytes:
    """Encode a snapshot. Raises InvalidArgument if decoding it would not give the same state."""
    with suppress(TypeError, ValueError):
        data = msgspec.msgpack.encode(snapshot)
        if msgspec.msgpack.decode(data, type=Snapshot) == snapshot:
            return data
    rule = "a snapshot can contain only dicts, lists, strings, bytes, numbers, dates and None"
    raise invalid("state", f"{str(snapshot.state)[:SHOWN_CHARS_MAX]}: {rule}")
