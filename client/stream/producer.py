"""The producer, which sends the records of `Stream.produce` and `Stream.append` in batches.

A batch holds records of one partition. Each partition is stored in a shard, and the batches for a shard wait in one
queue. A batch is *open*, and accepts more records, until it is full or is sent.

An *event* is a record that `Stream.append` writes for event sourcing. Its key is its *aggregate*: the entity, such as
an account, that it belongs to. An append can be conditional on the offset of the aggregate's latest event.

Invariants:

- A partition stores records in the order of the calls, because each shard has at most one request in flight.
- A record that breaks a rule of its topic fails alone. The partition refuses its batch and those behind it, and their
  other records return to the front of the queue.
- No record is stored twice, because the client's session deduplicates retried requests.
- A record's deadline includes its time in the queue. All records of a batch belong to one cohort (cohorts.py).
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from time import time

from tenfold.client.core.context import ClientContext
from tenfold.client.core.retry import deadline_error
from tenfold.client.stream.cohorts import Cohort, Cohorts
from tenfold.client.stream.metadata import RecordPosition as RecordPosition
from tenfold.client.stream.metadata import TopicMetadata, WaitingCall
from tenfold.client.stream.topics import AGGREGATE_CHANGED, PARTITION_CLOSED, UNKNOWN_PARTITION, Topics
from tenfold.cluster.errors import Code, TenfoldError, invalid, not_found
from tenfold.cluster.formats.record_batches import BatchBuilder, RecordFields, murmur2, pack, summarise, unpack
from tenfold.cluster.formats.record_rules import batch_bytes_max, find_violation
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamOpResult, StreamRefusal

BATCH_BYTES = 256 * 1024
"""A batch of this size is full. A reader always receives whole batches, even if it needs only one record."""
RECORD_OVERHEAD_BYTES = 32
"""An upper bound of the framing around a record, and around each of its headers."""
QUEUED_BATCHES_MAX = 1000
"""How many batches may wait for one shard."""
METADATA_MAX_AGE_S = 30.0
"""How long a topic's partition count is cached."""

KEY_POSITION = 1
"""The position of the key in `RecordFields`."""

# The names of the background tasks start with these, which is how `Producer.flush` finds them.
METADATA_TASK = "count the partitions of"
SEND_TASK = "send records to shard"


def next_timestamp_ms() -> int:
    """Return the timestamp for a new record. It is rounded up, so that a replay up to an earlier time excludes it."""
    return int(time() * 1000) + 1


class PendingBatch:
    """A batch that is being filled or sent. `futures` receive the consecutive offsets of its records.

    A batch of events has `event`, an operation with the aggregate and the expected offset. Such a batch holds the
    events of one call, and has one future, which receives the offset of the first event.
    """

    __slots__ = ("cohort", "event", "futures", "partition", "records", "topic")

    def __init__(self, topic: str, partition: int, cohort: Cohort, event: StreamOp | None) -> None:
        self.topic = topic
        self.partition = partition
        self.cohort = cohort
        self.event = event
        self.records = BatchBuilder()
        self.futures: list[asyncio.Future[RecordPosition]] = []

    def to_op(self) -> StreamOp:
        """Return the operation that appends the batch."""
        op = self.event or StreamOp()
        op.topic = self.topic
        op.partition = self.partition
        op.data = self.records.build()
        return op

    def resolve(self, result: StreamOpResult) -> None:
        """Complete the futures with the result of the append."""
        if result.error == AGGREGATE_CHANGED:
            assert self.event is not None
            message = (
                f"the last event of {self.event.aggregate!r} is at offset {result.offset}, not {self.event.expected}; "
                "read the new events and retry"
            )
            self.fail(TenfoldError(Code.VERSION_MISMATCH, message, found=result.offset))
        elif result.error == PARTITION_CLOSED:
            message = f"resharding has closed partition {self.partition} of {self.topic!r}; write through Kinesis"
            self.fail(TenfoldError(Code.CONDITION_FAILED, message))
        elif result.error:
            assert result.error == UNKNOWN_PARTITION, result
            self.fail(_topic_dropped_error(self.topic))
        else:
            partition = self.partition
            for offset, future in enumerate(self.futures, result.offset):
                if not future.done():
                    # This runs for every record, and takes a third of the time of RecordPosition(...).
                    future.set_result(tuple.__new__(RecordPosition, (partition, offset)))

    def repack(self, refusal: StreamRefusal) -> list[PendingBatch]:
        """Fail the records that break the topic's rules, and return the others in batches that keep them."""
        stored = unpack(self.records.build())
        records: list[RecordFields] = [(record.time_ms, record.key, record.value, record.headers) for record in stored]
        if self.event is not None:  # The events of one call stay together.
            return [] if self._fail_if_invalid(records, self.futures[0], refusal) else [self]
        bytes_max = batch_bytes_max(refusal.rules, BATCH_BYTES)
        batches: list[PendingBatch] = []
        for record, future in zip(records, self.futures, strict=True):
            if self._fail_if_invalid([record], future, refusal):
                continue
            if not batches or not batches[-1].records.add_if_fits(record, bytes_max):
                batches.append(PendingBatch(self.topic, self.partition, self.cohort, event=None))
                batches[-1].records.add(*record)
            batches[-1].futures.append(future)
        return batches

    def _fail_if_invalid(
        self, records: Sequence[RecordFields], future: asyncio.Future[RecordPosition], refusal: StreamRefusal
    ) -> bool:
        """Fail one call if its records break a rule even in a batch of their own, and return whether they do."""
        summary = summarise({time_ms for time_ms, *_ in records}, lacks_key=records[0][KEY_POSITION] is None)
        if (violation := find_violation(refusal.rules, len(pack(records)), summary, refusal.now_ms)) is not None:
            _fail(future, invalid("record", f"refused by topic {self.topic!r}: {violation.message}"))
        return violation is not None

    def fail(self, error: TenfoldError) -> None:
        """Fail the futures of all records in the batch."""
        for future in self.futures:
            _fail(future, error)


class Producer:
    """Queues records by shard, and runs one sending task for each shard with queued batches."""

    def __init__(self, topics: Topics, context: ClientContext) -> None:
        self._topics = topics
        self._metadata = topics.metadata_cache
        self._tasks = context.tasks
        # Only the records are counted against this limit, so half of a request is left for their framing.
        self._request_bytes_max = context.limits.request_bytes_max // 2
        self._open_batches: dict[tuple[str, int], PendingBatch] = {}  # by topic and partition
        self._queues: dict[int, deque[PendingBatch]] = {}  # by shard; each has a running `_send` task
        self._in_flight: dict[int, list[PendingBatch]] = {}  # by shard
        self._lookups: list[TopicMetadata] = []  # the topics whose partition counts are being looked up
        self._context = context
        self.cohorts = Cohorts(context, self._expire)
        self._tasks.on_close(self.flush)

    async def flush(self) -> None:
        """Wait until every queued record has been stored or has failed."""
        await self._tasks.wait_for_named(METADATA_TASK)
        await self._tasks.wait_for_named(SEND_TASK)
        self.cohorts.cancel_timers()

    def add(
        self,
        topic: str,
        records: Sequence[RecordFields],
        future: asyncio.Future[RecordPosition],
        cohort: Cohort,
        partition: int | None = None,
        event: StreamOp | None = None,
    ) -> None:
        """Queue records in one batch. `future` receives the partition and offset of the first one.

        `partition` overrides the choice by key. `event` is set only for the events of `Stream.append`. It is an
        operation that names their aggregate and its expected offset, and such records get a batch of their own. If the
        topic's partition count is not cached, the records wait until it has been looked up.

        Records without a key go to one partition until its batch is sent, and then to the next (Kafka's sticky
        partitioner). Raises Overloaded if too many batches are queued. If the topic has no such `partition`, `future`
        fails with InvalidArgument.

        This runs for every produced record, so the common case calls no helper methods.
        """
        metadata = self._metadata.get(topic)
        if metadata is not None and metadata.partitions and event is not None and not metadata.has_events:
            # The first event fixes the partition count, which may have changed since it was cached.
            metadata.partitions = 0
            metadata.expires_at = 0.0
        if metadata is None or not metadata.partitions:
            metadata = self._metadata.setdefault(topic, TopicMetadata())
            metadata.waiting_calls.append(WaitingCall(records, future, cohort, partition, event))
            self._refresh_if_expired(topic, metadata)
            return
        if partition is not None:  # The caller has chosen the partition.
            if partition >= metadata.partitions:
                _fail(future, invalid("partition", f"{partition}, must be 0 to {metadata.partitions - 1}"))
                return
        elif (key := records[0][KEY_POSITION]) is not None:  # The records of one call all have the same key.
            partition = murmur2(key) % metadata.partitions
        else:
            if (topic, metadata.sticky_partition) not in self._open_batches:
                metadata.sticky_partition = (metadata.sticky_partition + 1) % metadata.partitions
            partition = metadata.sticky_partition
        batch = self._open_batches.get((topic, partition))
        if batch is None or batch.cohort is not cohort or event is not None or len(batch.records.body) >= BATCH_BYTES:
            batch = self._start_batch(topic, partition, cohort, event)
            self._refresh_if_expired(topic, metadata)
        for record in records:
            batch.records.add(*record)
        batch.futures.append(future)

    def _start_batch(self, topic: str, partition: int, cohort: Cohort, event: StreamOp | None) -> PendingBatch:
        """Close the partition's open batch and queue a new one. Start the shard's sending task if there is none.

        The new batch is returned. It becomes the open batch unless it is for events. Raises Overloaded if the shard's
        queue is full.
        """
        shard = self._topics.shard_of(topic, partition)
        queue = self._queues.get(shard)
        if queue is None:
            queue = deque()
            self._queues[shard] = queue
            self._tasks(self._send(shard, queue), f"{SEND_TASK} {shard}")
        if len(queue) >= QUEUED_BATCHES_MAX:
            advice = "await earlier `produce` calls before making more"
            raise TenfoldError(Code.OVERLOADED, f"{QUEUED_BATCHES_MAX} batches are waiting to be sent; {advice}")
        batch = PendingBatch(topic, partition, cohort, event)
        if event is None:
            self._open_batches[topic, partition] = batch
        else:
            self._open_batches.pop((topic, partition), None)
        queue.append(batch)
        return batch

    def _close_batch(self, batch: PendingBatch) -> None:
        if self._open_batches.get((batch.topic, batch.partition)) is batch:
            del self._open_batches[batch.topic, batch.partition]

    def _expire(self, cohort: Cohort) -> None:
        """Fail the records of a cohort whose deadline has passed. Those that were not sent yet never will be."""
        for metadata in self._lookups:
            _fail_waiting_calls(
                metadata, lambda other: other is cohort, deadline_error(in_doubt=False, last_error=None)
            )
        for shard, queue in self._queues.items():
            for batch in self._in_flight.get(shard, ()):
                if batch.cohort is cohort:  # Its request goes on, for records with a later deadline.
                    batch.fail(deadline_error(in_doubt=True, last_error=None, shard=shard))
            for batch in [batch for batch in queue if batch.cohort is cohort]:
                queue.remove(batch)
                self._close_batch(batch)
                batch.fail(deadline_error(in_doubt=False, last_error=None, shard=shard))

    # -- metadata ------------------------------------------------------------------------------------------------------

    def _refresh_if_expired(self, topic: str, metadata: TopicMetadata) -> None:
        """Start a lookup in the background if the cached partition count is too old."""
        now = asyncio.get_running_loop().time()
        if metadata.expires_at <= now:
            metadata.expires_at = now + METADATA_MAX_AGE_S
            self._tasks(self._refresh(topic, metadata), f"{METADATA_TASK} {topic}")

    async def _refresh(self, topic: str, metadata: TopicMetadata) -> None:
        """Look up a topic's partition count, creating the topic if necessary, and resume the calls that wait for it.

        If events are being appended, the topic is also marked as an event store, which fixes its partition count.
        """
        # The waiting calls fail with this error if the count remains unknown. Its first value is for a cancelled task.
        error_if_unknown = TenfoldError(Code.SHUTTING_DOWN, "the client was closed before the record was sent")
        self._lookups.append(metadata)
        try:
            metadata.partitions = await self._look_up(topic, metadata)
            if not metadata.partitions:
                error_if_unknown = _topic_dropped_error(topic)
        except TenfoldError as lookup_error:
            error_if_unknown = lookup_error
        finally:  # No call may be left waiting, however the lookup ends.
            self._lookups.remove(metadata)
            self._resume_calls(topic, metadata, error_if_unknown)

    async def _look_up(self, topic: str, metadata: TopicMetadata) -> int:
        """Return a topic's partition count, retrying for as long as any waiting call has time left."""
        now = self._context.clock.monotonic
        retries = self._context.retries(writes=False)
        while True:
            cohorts = {call.cohort for call in metadata.waiting_calls}
            try:
                with self._context.within(max((cohort.remaining_s(now()) for cohort in cohorts), default=None)):
                    count = await self._find_or_create_topic(topic)
                    if metadata.has_events or any(call.event is not None for call in metadata.waiting_calls):
                        count = await self._topics.mark_as_event_store(topic)
                        metadata.has_events = True
                    return count
            except TenfoldError as error:
                _fail_waiting_calls(metadata, lambda cohort: cohort.is_overdue(now()), error)
                if not metadata.waiting_calls:
                    raise
                await retries.after(error)

    async def _find_or_create_topic(self, topic: str) -> int:
        """Return a topic's partition count, or 0 if it was dropped meanwhile. A missing topic gets one partition."""
        if count := await self._topics.partition_count(topic):
            return count
        if count := await self._topics.create_if_absent(topic, partitions=1):
            return count
        return await self._topics.partition_count(topic) or 0  # another client has created it first

    def _resume_calls(self, topic: str, metadata: TopicMetadata, lookup_error: TenfoldError) -> None:
        """Queue the records that waited for a lookup, or fail them if the partition count is still unknown.

        In the second case they fail with `lookup_error`, and the topic is removed from the cache.
        """
        if not metadata.partitions:
            self._metadata.pop(topic, None)
        calls = metadata.waiting_calls
        metadata.waiting_calls = []
        for call in calls:
            if not metadata.partitions:
                _fail(call.future, lookup_error)
                continue
            try:
                self.add(topic, *call)
            except TenfoldError as error:
                _fail(call.future, error)

    # -- sending -------------------------------------------------------------------------------------------------------

    async def _send(self, shard: int, queue: deque[PendingBatch]) -> None:
        """Send a shard's batches, one request at a time, until its queue is empty."""
        try:
            while queue:
                in_flight = self._in_flight[shard] = self._take_request(queue)
                queue.extendleft(reversed(await self._send_request(shard, in_flight)))
                del self._in_flight[shard]
        finally:
            del self._queues[shard]  # The next batch for this shard then starts a new task.
            # Futures are still open here only if the task was cancelled.
            message = "the client was closed; the record may or may not have been stored"
            for batch in (*self._in_flight.pop(shard, ()), *queue):
                self._close_batch(batch)
                batch.fail(TenfoldError(Code.UNKNOWN_OUTCOME, message))

    def _take_request(self, queue: deque[PendingBatch]) -> list[PendingBatch]:
        """Remove and close as many batches as fit into one request, and at least one."""
        batches: list[PendingBatch] = []
        size = 0
        while queue and (not batches or size + len(queue[0].records.body) < self._request_bytes_max):
            batch = queue.popleft()
            batches.append(batch)
            size += len(batch.records.body)
            self._close_batch(batch)
            if len(batches) == QUEUED_BATCHES_MAX:  # A topic's size limit can split a few batches into many.
                break
        return batches

    async def _send_request(self, shard: int, batches: Sequence[PendingBatch]) -> list[PendingBatch]:
        """Append batches in one log entry, and complete their futures. Return the batches that must be sent again.

        A missing right fails only its own topic.
        """
        now = self._context.clock.monotonic
        deadline_s = max([batch.cohort.remaining_s(now()) for batch in batches])
        repacked: list[PendingBatch] = []
        try:
            results = await self._topics.run(shard, *[batch.to_op() for batch in batches], deadline_s=deadline_s)
        except TenfoldError as error:
            topics = dict.fromkeys(batch.topic for batch in batches)  # an ordered set
            if error.code is Code.PERMISSION_DENIED and len(topics) > 1:
                for topic in topics:
                    repacked += await self._send_request(shard, [batch for batch in batches if batch.topic == topic])
            else:
                for batch in batches:
                    batch.fail(error)
            return repacked
        for batch, result in zip(batches, results, strict=True):
            if result.error == UNKNOWN_PARTITION:  # The topic was dropped, so its cached partition count is wrong.
                self._metadata.pop(batch.topic, None)
            if not result.HasField("refusal"):
                batch.resolve(result)
            elif batch.cohort.remaining_s(now()) > 0:
                repacked += batch.repack(result.refusal)
            else:
                batch.fail(deadline_error(in_doubt=False, last_error=None, shard=shard))
        return repacked


def _topic_dropped_error(topic: str) -> TenfoldError:
    return not_found(f"topic {topic!r} was dropped; the record was not stored")


def _fail_waiting_calls(metadata: TopicMetadata, has_expired: Callable[[Cohort], bool], error: TenfoldError) -> None:
    """Fail and remove the calls that wait for a lookup and whose cohorts have expired."""
    calls, metadata.waiting_calls = metadata.waiting_calls, []
    for call in calls:
        if has_expired(call.cohort):
            _fail(call.future, error)
        else:
            metadata.waiting_calls.append(call)


def _fail(future: asyncio.Future[RecordPosition], error: TenfoldError) -> None:
    """Fail a future with its own copy of an error, so that callers do not share a traceback."""
    if not future.done():
        future.set_exception(TenfoldError(error.code, error.message, **error.details))
