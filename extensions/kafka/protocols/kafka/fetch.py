"""The Fetch API. A partition's leader serves the batches that Raft has committed from its local replica.

Fetch sessions (KIP-227) are not supported, so every request must list all its partitions. A row is the entry of one
partition in a request. `Replica` is this node's member of the Raft group that stores a partition.
"""

import asyncio
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field

from kio.schema.errors import ErrorCode
from kio.schema.fetch.v11.request import FetchPartition, FetchRequest
from kio.schema.fetch.v11.response import AbortedTransaction, FetchableTopicResponse, FetchResponse, PartitionData
from kio.schema.types import ProducerId
from kio.static.primitive import Records, i32, i64

from tenfold.cluster.formats.record_batches import partition_name
from tenfold.extensions.kafka.protocols.kafka.api import Caller
from tenfold.extensions.kafka.protocols.kafka.broker import Broker
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError
from tenfold.extensions.kafka.protocols.kafka.log_offsets import READ_COMMITTED, query_partition
from tenfold.extensions.kafka.protocols.kafka.messages import NO_THROTTLE
from tenfold.node.engines.stream.long_polling import FetchWaiter
from tenfold.node.engines.stream.partition_log import READ_BATCHES_MAX
from tenfold.node.replication.replica import Replica
from tenfold.node.services.stream import stream_machine_of

INITIAL_EPOCH = 0  # asks for a new session
FINAL_EPOCH = -1  # asks for no session
FULL_FETCH_EPOCHS = (FINAL_EPOCH, INITIAL_EPOCH)
"""The session epochs of a request that lists all its partitions (KIP-227)."""
RESPONSE_BYTES_MAX = 16 * 1024 * 1024
"""Like a broker's `fetch.max.bytes`, this overrides a higher `max_bytes`. A response is encoded without a break."""
NO_LEADER_EPOCH = -1
"""What a client sends if it does not know the leader epoch, which is the Raft term (KIP-320)."""
NO_SESSION = i32(0)
"""The session id with which a response declines to create a session."""
INVALID_OFFSET = i64(-1)
"""The high watermark of a partition that failed. librdkafka compares the high watermark with its position before it
looks at the error, so 0 would make a consumer at offset 0 report the end of the partition."""


@dataclass(slots=True)
class ReadAttempt:
    """The outcome of reading each partition of a request once.

    `results` are in the order of the request, and `size_bytes` is the size of their records. An attempt `is_final` if
    it has an error, or has reached a limit of the node. It then does not wait for `min_bytes`.
    """

    results: list[PartitionData] = field(default_factory=list)
    size_bytes: int = 0
    is_final: bool = False


class FetchHandler:
    """Reads batches from the partitions that this node leads."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def fetch(self, request: FetchRequest, caller: Caller) -> FetchResponse:
        """Return records as soon as there are `min_bytes` of them, an error occurs, or `max_wait` has passed.

        A node that is stopping, or that leads none of the partitions, does not wait. An incremental fetch fails with
        FETCH_SESSION_ID_NOT_FOUND.
        """
        if getattr(request, "session_epoch", FINAL_EPOCH) not in FULL_FETCH_EPOCHS:  # no session is ever created
            code = ErrorCode.fetch_session_id_not_found
            return FetchResponse(throttle_time=NO_THROTTLE, error_code=code, responses=())
        loop = asyncio.get_running_loop()
        deadline = loop.time() + request.max_wait.total_seconds()
        while True:
            with closing(FetchWaiter(request.min_bytes)) as waiter:
                attempt = await self._read_partitions(request, waiter)
                has_enough = attempt.is_final or attempt.size_bytes >= request.min_bytes or not attempt.results
                if has_enough or loop.time() >= deadline or self._broker.node.stopping:
                    break
                waiter.note_bytes(attempt.size_bytes)
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(deadline):
                        await waiter.ready.wait()
        return _build_fetch_response(request, iter(attempt.results))

    async def _read_partitions(self, request: FetchRequest, waiter: FetchWaiter) -> ReadAttempt:
        """Read each partition once, in the node's time slices, and let `waiter` follow its later changes.

        A partition reports NOT_LEADER_OR_FOLLOWER if this node does not lead it, or turns out to be a stale leader.
        """
        attempt = ReadAttempt()
        is_read_committed = request.isolation_level == READ_COMMITTED
        for topic in request.topics:
            for row in topic.partitions:
                await self._broker.node.ports.slices.turn()
                name = partition_name(topic.topic, row.partition)
                replica = self._broker.local_leader(name)
                if replica is None:
                    result = _partition_error(row, ErrorCode.not_leader_or_follower)
                else:
                    waiter.add_partition(stream_machine_of(replica), name, committed=is_read_committed)
                    result = _read_partition(replica, name, row, request, attempt)
                if result.error_code is ErrorCode.offset_out_of_range and await self._is_stale_leader(topic.topic, row):
                    result = _partition_error(row, ErrorCode.not_leader_or_follower)
                attempt.is_final |= bool(result.error_code)
                attempt.results.append(result)
        return attempt

    async def _is_stale_leader(self, topic: str, row: FetchPartition) -> bool:
        """Return whether a linearizable read finds an offset that the local replica considers out of range.

        A leader that was paused does not know yet that it has a successor. OFFSET_OUT_OF_RANGE would make the
        consumer reset its position, and repeat or skip records.
        """
        answer = await query_partition(self._broker.stream, topic, row.partition)
        return answer.start <= row.fetch_offset <= answer.end


def _read_partition(
    replica: Replica, name: bytes, row: FetchPartition, request: FetchRequest, attempt: ReadAttempt
) -> PartitionData:
    """Read one partition, and count its batches in `attempt`.

    `replica` is the local leader of the partition, `name` is the partition's key, and `row` is its entry in the
    request. A wrong leader epoch, an unknown partition or an offset out of range gives a result with that error
    code.
    """
    leader_epoch = getattr(row, "current_leader_epoch", NO_LEADER_EPOCH)
    if 0 <= leader_epoch < replica.core.term:
        return _partition_error(row, ErrorCode.fenced_leader_epoch)
    if leader_epoch > replica.core.term:
        return _partition_error(row, ErrorCode.unknown_leader_epoch)
    view = replica.state.view("stream")
    partition = stream_machine_of(replica).partition(name, view)
    if partition is None:
        return _partition_error(row, ErrorCode.unknown_topic_or_partition)
    offset = row.fetch_offset
    if not partition.row.start <= offset <= partition.end:  # `partition.row` is the partition's stored metadata
        return _partition_error(row, ErrorCode.offset_out_of_range)
    bytes_max = min(row.partition_max_bytes, min(request.max_bytes, RESPONSE_BYTES_MAX) - attempt.size_bytes)
    if not attempt.size_bytes:
        bytes_max = max(bytes_max, 1)  # the first batch is returned whatever the limits, so that consumers progress
    is_read_committed = request.isolation_level == READ_COMMITTED
    missing_bytes = request.min_bytes - attempt.size_bytes
    batches = partition.read(offset, bytes_max, view, committed=is_read_committed, enough_bytes=missing_bytes)
    attempt.size_bytes += sum(map(len, batches))
    attempt.is_final |= len(batches) == READ_BATCHES_MAX or attempt.size_bytes >= RESPONSE_BYTES_MAX
    aborted = partition.aborted_transactions(offset, batches, view) if is_read_committed else []
    return PartitionData(
        partition_index=row.partition,
        error_code=ErrorCode.none,
        high_watermark=i64(partition.end),
        last_stable_offset=i64(partition.stable_offset),
        log_start_offset=i64(partition.row.start),
        aborted_transactions=tuple(
            AbortedTransaction(producer_id=ProducerId(producer_id), first_offset=i64(first_offset))
            for producer_id, first_offset in aborted
        ),
        records=Records(b"".join(batches)),
    )


def _partition_error(row: FetchPartition, code: ErrorCode) -> PartitionData:
    """Return the result of a partition that failed with this code."""
    return PartitionData(
        partition_index=row.partition,
        error_code=code,
        high_watermark=INVALID_OFFSET,
        log_start_offset=getattr(row, "log_start_offset", INVALID_OFFSET),
        aborted_transactions=(),
        records=Records(b""),
    )


def _build_fetch_response(request: FetchRequest, results: Iterator[PartitionData]) -> FetchResponse:
    """Group the result of each partition by topic, in the order of the request."""
    topics = [
        FetchableTopicResponse(topic=topic.topic, partitions=tuple([next(results) for _ in topic.partitions]))
        for topic in request.topics
    ]
    return FetchResponse(
        throttle_time=NO_THROTTLE, error_code=ErrorCode.none, session_id=NO_SESSION, responses=tuple(topics)
    )


def fetch_error(request: FetchRequest, error: KafkaError) -> FetchResponse:
    """Report an error for each partition. At the top level, the Java client would take it for one of its session."""
    results = (_partition_error(row, error.code) for topic in request.topics for row in topic.partitions)
    return _build_fetch_response(request, results)
