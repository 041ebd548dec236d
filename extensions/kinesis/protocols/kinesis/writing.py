"""Turns the records of a Kinesis PutRecord or PutRecords into Kafka record batches, and appends them to partitions.

A partition is a Kinesis shard. Each partition is stored in one Raft shard, which is one of Tenfold's Raft groups. A
"command" is a list of appends that is sent to a Raft shard in one request.

Invariants:

- A partition stores the records of one request in the order of the request.
- An SDK's retry stores nothing twice. Each batch is the only one of an idempotent Kafka producer (KIP-98), whose id is
  a hash of the SDK's invocation id. The partition answers a repeated batch with its original offset.
"""

import asyncio
import base64
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import md5

from tenfold.client.stream.producer import BATCH_BYTES
from tenfold.client.stream.reader import Reader
from tenfold.client.stream.topics import BEYOND_END, PARTITION_CLOSED, Topics
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.record_batches import HEADER, NO_PRODUCER, BatchBuilder, summarise
from tenfold.cluster.formats.record_rules import batch_bytes_max, find_violation, rules_of
from tenfold.extensions.aws.protocols.aws.operations import Json, idempotency_token
from tenfold.extensions.kinesis.protocols.kinesis.errors import (
    THROUGHPUT_EXCEEDED,
    KinesisError,
    invalid_argument,
    stream_not_found,
)
from tenfold.extensions.kinesis.protocols.kinesis.shapes import PUT_BYTES_MAX, RECORD_BYTES_MAX
from tenfold.extensions.kinesis.protocols.kinesis.streams import (
    BEFORE_FIRST_POSITION,
    HASH_KEY_COUNT,
    Stream,
    format_shard_id,
)
from tenfold.node.engines.stream.partition_gaps import gaps_of
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamQuery

COMMAND_BYTES = 2 * 1024 * 1024
"""A command of this size is full. With one more batch, it still fits into a request to a Raft shard."""
HASHED_PRODUCER_BIT = 1 << 62
"""Set in a producer id that is a hash. The ids of Kafka's producers come from a counter, and are far lower."""


@dataclass
class Batch:
    """Records for one partition, and their positions in the request."""

    partition: int
    positions: list[int] = field(default_factory=list)
    records: BatchBuilder = field(default_factory=BatchBuilder)


@dataclass(frozen=True)
class Append:
    """The operation that stores a batch, and the positions of its records in the request."""

    op: StreamOp
    positions: Sequence[int]


def build_appends(stream: Stream, entries: Sequence[Json], invocation: str, now_ms: int) -> list[Append]:
    """Validate the records of a request and group them by hash key range. Raises KinesisError.

    A partition gets another batch whenever one is full. `invocation` is the id that an SDK repeats in its retries,
    or "" if there is none, in which case a retry stores the records again. `now_ms` becomes the timestamp of every
    record.
    """
    batches: list[Batch] = []
    open_batches: dict[int, Batch] = {}
    request_bytes = 0
    rules = rules_of(stream.settings)
    bytes_max = batch_bytes_max(rules, BATCH_BYTES)
    summary = summarise({now_ms}, lacks_key=False)
    for position, entry in enumerate(entries):
        key = entry["PartitionKey"].encode()
        data = base64.b64decode(entry["Data"])
        record_bytes = len(key) + len(data)
        request_bytes += record_bytes
        _check_sizes(position, record_bytes, request_bytes)
        partition = stream.partition_for(_hash_key(key, entry.get("ExplicitHashKey")))
        batch = open_batches.get(partition)
        if batch is None or not batch.records.add_if_fits((now_ms, key, data, ()), bytes_max):
            batch = open_batches[partition] = Batch(partition)
            batches.append(batch)
            batch.records.add(now_ms, key, data)
            # The partition would refuse it too, but other partitions would store their part of the request.
            if violation := find_violation(rules, HEADER.size + len(batch.records.body), summary, now_ms):
                raise invalid_argument(f"Stream {stream.name} refuses record {position + 1}: {violation.message}.")
        batch.positions.append(position)
    return [Append(_append_op(stream, batch, invocation), batch.positions) for batch in batches]


def _check_sizes(position: int, record_bytes: int, request_bytes: int) -> None:
    """Raise KinesisError, in AWS's wording, if the record at `position` or the request up to it is too large."""
    if record_bytes > RECORD_BYTES_MAX:
        raise KinesisError(
            "ValidationException",
            f"1 validation error detected: Value at 'records.{position + 1}.member.data' failed to satisfy "
            f"constraint: Member must have length less than or equal to {RECORD_BYTES_MAX}",
        )
    if request_bytes > PUT_BYTES_MAX:
        raise invalid_argument(f"Records size exceeds {PUT_BYTES_MAX >> 20} MB limit")


def _hash_key(partition_key: bytes, explicit_hash_key: str | None) -> int:
    """Return the explicit hash key, or else the MD5 of the partition key as a 128-bit integer."""
    if explicit_hash_key is None:
        return int.from_bytes(md5(partition_key, usedforsecurity=False).digest(), "big")
    if int(explicit_hash_key) >= HASH_KEY_COUNT:
        raise invalid_argument(f"ExplicitHashKey must be from 0 to 2^128 - 1, but is {explicit_hash_key}.")
    return int(explicit_hash_key)


def _append_op(stream: Stream, batch: Batch, invocation: str) -> StreamOp:
    """Return the operation that appends a batch. With an invocation id, it has a producer id and is idempotent.

    The producer id is a hash of the invocation id, the batch's position in the request and its records. The records
    hold only the differences of their timestamps, so a later retry has the same hash.
    """
    producer = NO_PRODUCER
    if token := idempotency_token(invocation, b"%d" % batch.positions[0], bytes(batch.records.body)):
        producer_id = HASHED_PRODUCER_BIT | (int.from_bytes(token, "big") % HASHED_PRODUCER_BIT)
        producer = (producer_id, 0, 0)  # The first epoch and the first sequence number.
    return StreamOp(topic=stream.name, partition=batch.partition, data=batch.records.build(producer=producer))


async def check_ordering_number(reader: Reader, stream: Stream, sequence_number: str) -> None:
    """Validate a SequenceNumberForOrdering. Raises KinesisError if it is invalid.

    It is valid if the stream has issued it, or if it is lower than every number that the stream can issue. Nothing else
    is needed for the order, because a shard's numbers always increase.
    """
    if int(sequence_number) < int(stream.sequence_number(0, BEFORE_FIRST_POSITION)):
        return
    for partition in range(stream.shard_count):
        if (position := stream.position_of(partition, sequence_number)) is not None:
            bounds = await reader.query_partition(
                StreamQuery(topic=stream.name, partition=partition, offset=BEYOND_END)
            )
            if position < gaps_of(bounds.gaps).from_dense(bounds.end):  # Even a lost number is lower than the next.
                return
    raise invalid_argument(f"SequenceNumberForOrdering {sequence_number} did not come from the stream {stream.name}.")


async def run_appends(topics: Topics, stream: Stream, appends: Sequence[Append]) -> list[Json | None]:
    """Store the batches, and return the result entry of each record in the order of the request.

    A record that an overloaded Raft shard has refused gets an error entry. Any other failure is raised: its outcome
    may be unknown, and an error entry would claim that the record is not stored. The entry is None if resharding has
    closed the record's shard since `stream` was read.
    """
    by_raft_shard: dict[int, list[Append]] = defaultdict(list)
    for append in appends:
        by_raft_shard[topics.shard_of(stream.name, append.op.partition)].append(append)
    entries: dict[int, Json | None] = {}  # The result entries, by their position in the request.

    async def append_in_order(raft_shard: int) -> None:
        """Send a Raft shard's commands one at a time, and add the stored records to `entries`."""
        for command in _split_into_commands(by_raft_shard[raft_shard]):
            results = await topics.run(raft_shard, *(append.op for append in command))
            for append, result in zip(command, results, strict=True):
                if result.error == PARTITION_CLOSED:
                    entries.update(dict.fromkeys(append.positions))
                    continue
                if result.HasField("refusal"):
                    raise invalid_argument(f"Stream {stream.name} refuses a record: {result.refusal.message}.")
                if result.error:
                    raise stream_not_found(stream.name)  # It was deleted after the lookup.
                for shard_position, position in enumerate(append.positions, result.offset + result.skipped):
                    entries[position] = {
                        "ShardId": format_shard_id(append.op.partition),
                        "SequenceNumber": stream.sequence_number(append.op.partition, shard_position),
                    }

    overload_message = ""
    for failure in await asyncio.gather(*map(append_in_order, by_raft_shard), return_exceptions=True):
        if isinstance(failure, TenfoldError) and failure.code is Code.OVERLOADED:
            overload_message = failure.message
        elif failure is not None:
            raise failure
    record_count = sum(len(append.positions) for append in appends)
    return [entries.get(position, throttled_entry(overload_message)) for position in range(record_count)]


def throttled_entry(message: str) -> Json:
    """Return the result entry of a record that was not stored and may be sent again."""
    return {"ErrorCode": THROUGHPUT_EXCEEDED, "ErrorMessage": message}


def _split_into_commands(appends: Sequence[Append]) -> Iterator[list[Append]]:
    """Divide appends into commands, in order. A command ends with the append that takes it to `COMMAND_BYTES`."""
    command: list[Append] = []
    command_bytes = 0
    for append in appends:
        if command_bytes >= COMMAND_BYTES:
            yield command
            command = []
            command_bytes = 0
        command.append(append)
        command_bytes += len(append.op.data)
    yield command
