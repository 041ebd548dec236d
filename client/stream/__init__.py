"""Partitioned, append-only topics, available as `client.stream`.

`Stream` delegates most of its methods to the modules `topics`, `reader` and `events`. The protocols and the harness use
the low-level methods of its parts `_topics`, `_reader` and `_finisher` (from `transactions`) directly. The module
`producer` batches records, and `group` and `consumer` consume them. `window_worker` aggregates records in time windows
(see the modules `windows`, `panes` and `windowed`) and in windows of a fixed number of records (`count_panes` and
`count_windowed`).
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping, Sequence
from datetime import datetime
from functools import update_wrapper
from operator import attrgetter
from typing import Any, Concatenate

from tenfold.client.core.arguments import as_bytes, as_int, as_text, as_timestamp_ms, to_milliseconds, type_error
from tenfold.client.core.context import ClientContext
from tenfold.client.core.delegation import delegated
from tenfold.client.core.sync_wrapper import SyncWrapper, blocking, blocking_iterator
from tenfold.client.kv import Kv
from tenfold.client.stream.consumer import Consumer
from tenfold.client.stream.count_panes import COUNT_WINDOW_RECORDS_MAX, CountAggregation
from tenfold.client.stream.count_windowed import CountWindowed
from tenfold.client.stream.events import EventStore
from tenfold.client.stream.group import Follower
from tenfold.client.stream.panes import Aggregation
from tenfold.client.stream.producer import RECORD_OVERHEAD_BYTES, Producer, RecordPosition, next_timestamp_ms
from tenfold.client.stream.reader import Reader, Start
from tenfold.client.stream.sync import SyncConsumer, SyncCountWindowed, SyncWindowed
from tenfold.client.stream.topics import Partition, Topic, Topics
from tenfold.client.stream.transactions import TransactionFinisher
from tenfold.client.stream.windowed import Windowed
from tenfold.client.stream.windows import HOPS_MAX, Reducer, WindowKind
from tenfold.cluster.errors import invalid
from tenfold.cluster.formats.record_batches import Headers, Record, RecordFields

__all__ = ("Partition", "Record", "RecordPosition", "Stream", "SyncStream", "Topic")


HeadersArgument = Mapping[str, str | bytes | None] | Sequence[tuple[str, str | bytes | None]]
"""Record headers: a mapping, or a sequence of (name, value) pairs as in Kafka clients."""


class Stream:
    """Produce and consume records in partitioned topics. Available as `client.stream`.

        await client.stream.produce("clicks", "home", key="user 7")
        async for delivery in client.stream.consume("clicks", group="billing"):
            async with delivery as record:
                print(record.key, record.value)

    Kafka clients see the same topics, records and consumer groups. Reading a record does not remove it. A topic is
    created with one partition on its first write; call `create` for other settings. Times are in seconds.

    `append`, `events` and `replay` provide event sourcing, and `windows` and `count_windows` aggregate records.

    `deadline_s` overrides the client's deadline for one call. In an iteration it limits each request. `follow`,
    `consume` and the aggregations repeat a request that has timed out, so they outlast an outage.
    """

    def __init__(self, context: ClientContext, kv: Kv) -> None:
        self._context = context
        self._topics = Topics(context)
        self._reader = Reader(context, self._topics)
        self._producer = Producer(self._topics, context)
        self._events = EventStore(self._reader, self._producer, kv)
        self._finisher = TransactionFinisher(context, self._topics)

    def produce(
        self,
        topic: str,
        value: str | bytes | None,
        *,
        key: str | bytes | None = None,
        headers: HeadersArgument | None = None,
        time: datetime | float | None = None,
        partition: int | None = None,
        deadline_s: float | None = None,
    ) -> asyncio.Future[RecordPosition]:
        """Append a record to a topic. Await the result to get its partition and offset once it is durable.

            place = await client.stream.produce("clicks", "one", key="user 7")
            await asyncio.gather(*(client.stream.produce("clicks", line) for line in lines))  # Sent in batches.

        The record is queued as soon as you call this, and each partition stores records in call order. Records with the
        same `key` go to the same partition; batches of records without a key rotate among the partitions. An explicit
        `partition` overrides both. `time` is a datetime or Unix time, by default now. In a compacted topic, a record
        needs a `key`, and a `value` of None is a tombstone for it.

        Raises InvalidArgument if the record breaks a rule of the topic, and Overloaded if too many records are waiting
        to be sent. After UnknownOutcome, the record may or may not have been stored. The deadline includes the wait
        behind earlier records.

        The result is a future. It needs no task, and `asyncio.ensure_future` accepts it where `create_task` does not.
        """
        # This runs for every record, so the usual types skip the calls that check and convert them.
        context = self._context
        if context.observer is not None:  # A background task sets the deadline.
            context.observer.before_request()
        if value is not None and type(value) is not bytes:
            value = as_bytes(value, "value")
        if key is not None and type(key) is not bytes:
            key = as_bytes(key, "key")
        record_headers: Headers = ()
        size = (len(value) if value else 0) + (len(key) if key else 0) + RECORD_OVERHEAD_BYTES
        if headers:
            record_headers = _as_headers(headers)
            size += sum(len(name.encode()) + len(data or b"") + RECORD_OVERHEAD_BYTES for name, data in record_headers)
        if size > context.limits.value_bytes_max:
            raise invalid(
                "value", f"{size} bytes including key and headers, must be at most {context.limits.value_bytes_max}"
            )
        time_ms = next_timestamp_ms() if time is None else as_timestamp_ms(time, "time")
        if time_ms < 0:
            raise invalid("time", f"{time}, must not be before 1970")
        if partition is not None:
            as_int(partition, "partition", 0)
        if type(topic) is not str:
            as_text(topic, "topic")
        if deadline_s is not None:
            context.check_deadline(deadline_s)
        record: RecordFields = (time_ms, key, value, record_headers)  # A named tuple would be slower to create.
        future = context.future()
        self._producer.add(topic, (record,), future, self._producer.cohorts[deadline_s], partition)
        return future

    def follow(
        self,
        topic: str,
        *,
        start: Start = "earliest",
        partition: int | None = None,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> AsyncGenerator[Record]:
        """Yield the records of a topic, or of one partition, without a consumer group.

            async for record in client.stream.follow("clicks", start="latest"):
                print(record.partition, record.offset, record.value)

        Records of the same partition arrive in order. `start` is "earliest", "latest", a datetime, a Unix time, or the
        next offset of each partition, such as `{0: 17, 1: 4}`. The iteration ends after `idle` seconds without a
        record, and by default never. It fails with the code CONDITION_FAILED if the topic is dropped or created again.
        """
        return aiter(Follower(self, topic, start, idle, partition, deadline_s))

    def consume(
        self,
        topic: str | Sequence[str],
        *,
        group: str,
        start: Start = "earliest",
        silence: float = 10.0,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> Consumer:
        """Yield a delivery for each record of one or more topics, as a member of the consumer group `group`.

            async for delivery in client.stream.consume("clicks", group="billing"):
                async with delivery as click:
                    await bill(click.key, click.value)

        The members share the partitions, and each record is delivered at least once. A record counts as processed when
        its block ends normally, and is delivered again if the block raises. Every half second, the group commits up to
        the oldest unprocessed record of each partition. If a member sends no heartbeat for `silence` seconds (the
        session timeout), the others take over its partitions from the committed offsets.

        A new group begins at `start`, which takes the same values as in `follow`. The consumer waits for topics that do
        not exist yet. The iteration ends after `idle` seconds without a record, and by default never.
        """
        return Consumer(self, topic, group, start, silence, idle, deadline_s)

    def windows(
        self,
        topic: str | Sequence[str],
        windows: WindowKind,
        reducer: Reducer,
        *,
        group: str,
        key: Callable[[Record], Any] = attrgetter("key"),
        time: Callable[[Record], datetime | float] | None = None,
        lateness: float = 60.0,
        start: Start = "earliest",
        silence: float = 10.0,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> Windowed:
        """Aggregate records by key in event-time windows.

            from tenfold.client.stream.windows import count, tumbling

            hours = client.stream.windows("clicks", tumbling(3600), count(), group="hourly")
            async for delivery in hours:
                async with delivery as hour:
                    print(hour.start, hour.key, hour.value)

        A window closes, and is delivered, once the records' timestamps are `lateness` seconds past its end. If the
        topic is idle, the wall clock is used instead. `hours.results()` yields all windows.

        A record is late if the timestamps of its own partition have closed all its windows. It is then available from
        `hours.late()`. Any other record is counted, and a closed window that it changes is delivered again. A timestamp
        in the future closes no more windows than the present time would.

        `key` is a function that returns a record's grouping key. `time` is a function that returns its event time as a
        datetime or Unix time, by default the record's timestamp. `windows` is the type of window, and `reducer`
        computes a window's value. Each record is counted exactly once, even if a member crashes. The aggregation raises
        InvalidArgument if the group already has windows of another type, size or reducer.

        The caller joins the consumer group `group`, which begins at `start` if it is new. `silence` is the session
        timeout in seconds. The iteration ends after `idle` seconds without a record, and by default never.
        """
        if not isinstance(windows, WindowKind):
            raise type_error(
                "windows", windows, "a window type, such as tumbling(3600), from tenfold.client.stream.windows"
            )
        _check_reducer(reducer)
        aggregation = Aggregation(windows, reducer, key, time, to_milliseconds(lateness, "lateness"))
        return Windowed(aggregation, self, topic, group, start, silence, idle, deadline_s)

    def count_windows(
        self,
        topic: str | Sequence[str],
        size: int,
        reducer: Reducer,
        *,
        group: str,
        every: int | None = None,
        key: Callable[[Record], Any] = attrgetter("key"),
        start: Start = "earliest",
        silence: float = 10.0,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> CountWindowed:
        """Aggregate records by key in windows of `size` records.

            from tenfold.client.stream.windows import mean

            async for delivery in client.stream.count_windows("readings", 10, mean(), every=1, group="moving-average"):
                async with delivery as window:
                    print(window.key, window.value)

        A window starts at every `every`-th record of a key. By default `every` is `size`, which gives tumbling windows,
        and a smaller value gives sliding ones. A window closes, and is delivered, when it is full. Records count in the
        order of their partition, whatever their timestamps. A key that occurs in several partitions has separate
        windows in each.

        `reducer` computes a window's value, and `key` is a function that returns a record's grouping key. The caller
        joins the consumer group `group`, which begins at `start` if it is new. `silence` is the session timeout in
        seconds. The iteration ends after `idle` seconds without a record, and by default never.

        Each record is counted exactly once, even if a member crashes. The iteration raises InvalidArgument if the
        group already has windows of another `size`, `every` or reducer.
        """
        as_int(size, "size", 1, COUNT_WINDOW_RECORDS_MAX)
        step = size if every is None else as_int(every, "every", 1)
        if not step <= size <= HOPS_MAX * step:  # The windows leave no gaps, and at most HOPS_MAX of them overlap.
            raise invalid("every", f"{step}, must be between 1/{HOPS_MAX} of the window's size and its size, {size}")
        _check_reducer(reducer)
        return CountWindowed(
            CountAggregation(size, step, reducer, key), self, topic, group, start, silence, idle, deadline_s
        )

    append = delegated("_events", EventStore.append)
    events = delegated("_events", EventStore.events)
    replay = delegated("_events", EventStore.replay)
    drop = delegated("_events", EventStore.drop)
    read = delegated("_reader", Reader.read)
    read_page = delegated("_reader", Reader.read_page)
    resolve_offset = delegated("_reader", Reader.resolve_offset)
    records = delegated("_reader", Reader.records)
    partitions = delegated("_reader", Reader.partitions)
    create = delegated("_topics", Topics.create)
    change = delegated("_topics", Topics.change)
    list = delegated("_topics", Topics.list)
    describe = delegated("_topics", Topics.describe)
    partition_count = delegated("_topics", Topics.partition_count)
    offsets = delegated("_topics", Topics.offsets)


def _check_reducer(reducer: object) -> None:
    """Raise InvalidArgument unless the argument `reducer` is a `Reducer`."""
    if not isinstance(reducer, Reducer):
        raise type_error("reducer", reducer, "a reducer, such as count(), from tenfold.client.stream.windows")


def _as_headers(headers: HeadersArgument) -> Headers:
    """Convert the `headers` argument to pairs of a name and bytes. Raises InvalidArgument for other types."""
    try:
        pairs = [(name, value) for name, value in (headers.items() if isinstance(headers, Mapping) else headers)]
    except TypeError, ValueError:
        raise type_error("headers", headers, "a mapping or a list of (name, value) pairs") from None
    return tuple(
        (as_text(name, "headers"), None if value is None else as_bytes(value, f"headers[{name}]"))
        for name, value in pairs
    )


def _as_coroutine[**P, R](
    method: Callable[Concatenate[Any, P], Awaitable[R]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]:
    """Wrap a method that returns a future in a coroutine function, which is what `blocking` expects."""

    async def wait(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return await method(self, *args, **kwargs)

    return update_wrapper(wait, method)


class SyncStream(SyncWrapper[Stream]):
    """The blocking version of `Stream`, available as `SyncClient.stream`."""

    create = blocking(Stream.create)
    change = blocking(Stream.change)
    drop = blocking(Stream.drop)
    list = blocking(Stream.list)
    describe = blocking(Stream.describe)
    produce = blocking(_as_coroutine(Stream.produce))
    read = blocking(Stream.read)
    append = blocking(Stream.append)
    events = blocking(Stream.events)
    read_page = blocking(Stream.read_page)
    resolve_offset = blocking(Stream.resolve_offset)
    partitions = blocking(Stream.partitions)
    partition_count = blocking(Stream.partition_count)
    offsets = blocking(Stream.offsets)
    records = blocking(Stream.records, blocking_iterator)
    follow = blocking(Stream.follow, blocking_iterator)
    consume = blocking(Stream.consume, SyncConsumer)
    windows = blocking(Stream.windows, SyncWindowed)
    count_windows = blocking(Stream.count_windows, SyncCountWindowed)

    def replay[R](
        self,
        topic: str,
        reducer: Callable[[R, Record], R | None],
        state: R,
        *,
        until: Start = "latest",
        snapshots: str = "",
        deadline_s: float | None = None,
    ) -> R:
        """Apply `reducer` to a topic's records, starting from `state`, and return the result. See `Stream.replay`."""
        return self._run(
            self._facade.replay(topic, reducer, state, until=until, snapshots=snapshots, deadline_s=deadline_s)
        )
