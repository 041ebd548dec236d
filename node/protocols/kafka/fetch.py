"""The Fetch API. A partition's leader serves the batches that Raft has committed from its local replica.

Fetch sessions (KIP-227) are not supported, so every request must list all its partitions. A row is the entry of one
partition in a request. `Replica` is this node's member of the Raft group that stores a partition.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import NamedTuple

from kio.schema.errors import ErrorCode
from kio.schema.fetch.v11.request import FetchPartition, FetchRequest
from kio.schema.fetch.v11.response import AbortedTransaction, FetchableTopicResponse, FetchResponse, PartitionData
from kio.schema.types import ProducerId
from kio.static.primitive import Records, i32, i64

from tenfold.cluster.formats.record_batches import partition_name
from tenfold.node.protocols.kafka.api import Caller
from tenfold.node.protocols.kafka.broker import Broker
from tenfold.node.protocols.kafka.errors import KafkaError
from tenfold.node.protocols.kafka.log_offsets import READ_COMMITTED, query_partition
from tenfold.node.protocols.kafka.messages import NO_THROTTLE
from tenfold.node.replication.replica import Replica
from tenfold.node.services.stream import stream_machine_of

INITIAL_EPOCH = 0  # asks for a new session
FINAL_EPOCH = -1  # asks for no session
FULL_FETCH_EPOCHS = (FINAL_EPOCH, INITIAL_EPOCH)
"""The session epochs of a request that lists all its partitions (KIP-227)."""
NO_LEADER_EPOCH = -1
"""What a client sends if it does not know the leader epoch, which is the Raft term (KIP-320)."""
NO_SESSION = i32(0)
"""The session id with which a response declines to create a session."""
INVALID_OFFSET = i64(-1)
"""The high watermark of a partition that failed. librdkafka compares the high watermark with its position before it
looks at the error, so 0 would make a consumer at offset 0 report the end of the partition."""


class ReadAttempt(NamedTuple):
    """The outcome of reading each partition of a request once.

    `results` are in the order of the request. `size_bytes` is the size of their records, plus `min_bytes` for each
    error. `replicas` are the local leaders that were read.
    """

    results: list[PartitionData]
    size_bytes: int
    replicas: list[Replica]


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
            results, size_bytes, replicas = await self._read_partitions(request)
            remaining_s = deadline - loop.time()
            if size_bytes >= request.min_bytes or remaining_s <= 0 or not replicas or self._broker.node.stopping:
                return _build_fetch_response(request, iter(results))
            changes = [replica.changed() for replica in replicas]  # each resolves when its replica next changes
            await asyncio.wait(changes, timeout=remaining_s, return_when=asyncio.FIRST_COMPLETED)
            for change in changes:
                change.cancel()

    async def _read_partitions(self, request: FetchRequest) -> ReadAttempt:
        """Read each partition once. An error counts as `min_bytes` bytes, so that it is reported without waiting.

        A partition reports NOT_LEADER_OR_FOLLOWER if this node does not lead it, or turns out to be a stale leader.
        """
        results = []
        size_bytes = 0
        replicas: dict[Replica, None] = {}  # an ordered set
        for topic in request.topics:
            for row in topic.partitions:
                name = partition_name(topic.topic, row.partition)
                replica = self._broker.local_leader(name)
                if replica is None:
                    result = _partition_error(row, ErrorCode.not_leader_or_follower)
                else:
                    replicas[replica] = None
                    result = _read_partition(replica, name, row, request, size_bytes)
                if result.error_code is ErrorCode.offset_out_of_range and await self._is_stale_leader(topic.topic, row):
                    result = _partition_error(row, ErrorCode.not_leader_or_follower)
                size_bytes += request.min_bytes if result.error_code else len(result.records or b"")
                results.append(result)
        return ReadAttempt(results, size_bytes, list(replicas))

    async def _is_stale_leader(self, topic: str, row: FetchPartition) -> bool:
        """Return whether a linearizable read finds an offset that the local replica considers out of range.

        A leader that was paused does not know yet that it has a successor. OFFSET_OUT_OF_RANGE would make the
        consumer reset its position, and repeat or skip records.
        """
        answer = await query_partition(self._broker.stream, topic, row.partition)
        return answer.start <= row.fetch_offset <= answer.end


def _read_partition(
    replica: Replica, name: bytes, row: FetchPartition, request: FetchRequest, response_bytes: int
) -> PartitionData:
    """Read one partition. `response_bytes` is the size of the response so far, counted as in `ReadAttempt`.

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
    bytes_max = min(row.partition_max_bytes, request.max_bytes - response_bytes)
    if not response_bytes:
        bytes_max = max(bytes_max, 1)  # the first batch is returned whatever the limits, so that consumers progress
    is_read_committed = request.isolation_level == READ_COMMITTED
    batches = partition.read(offset, bytes_max, view, committed=is_read_committed)
    aborted = partition.aborted_transactions(offset, batches[-1], view) if is_read_committed and batches else []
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
