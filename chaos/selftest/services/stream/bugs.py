"""Planted bugs in partitions and in the Python client's consumer groups.

`StreamMachine` is the replicated state machine of the partitions. An aggregate is a sequence of events within a
partition, as in event sourcing, and an append can require the offset of its last event (`expected`). `Store` keeps the
consumer groups. `Store.beat` handles a member's heartbeat, and a `part` is a partition's assignment to a member. The
assignment has an epoch, by which a commit of a former owner is refused.
"""

from collections.abc import Sequence
from typing import Any

from google.protobuf.message import Message

from tenfold.chaos.selftest.bugs.patch import collect_bugs, plant
from tenfold.client.core.long_poll import poll_leader
from tenfold.client.stream import Stream
from tenfold.client.stream.reader import Reader
from tenfold.cluster.formats.record_batches import HEADER, Record, read_header
from tenfold.cluster.ports import View
from tenfold.node.engines.database.base import CallContext
from tenfold.node.engines.stream import partition as partitions
from tenfold.node.engines.stream.compaction import CompactionConfig
from tenfold.node.engines.stream.machine import StreamMachine
from tenfold.node.engines.stream.store import Store
from tenfold.node.replication.state_machine.interface import Stamp
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupPart, GroupResult
from tenfold.proto.gen.stream_pb2 import (
    StreamAnswer,
    StreamOp,
    StreamOpResult,
    StreamPartition,
    StreamQuery,
    StreamSettings,
)

ORIGINAL_QUERY_PARTITION = Reader.query_partition
ORIGINAL_READ = Stream.read
ORIGINAL_APPLY_OP = StreamMachine._apply_op
ORIGINAL_RETENTION_LIMITS = partitions.retention_limits
ORIGINAL_COMPACTION_CONFIG = CompactionConfig.from_settings
ORIGINAL_BEAT = Store.beat
ORIGINAL_COMMIT = Store.commit
ORIGINAL_COMMIT_OFFSET = Store._commit_offset

NO_PRODUCER_ID = -1
"""Marks a batch that is not deduplicated."""


def copy_with[M: Message](op: M, **fields: object) -> M:
    """Return a copy of an operation with some fields replaced, or cleared if their value is None.

    The original must not be changed, because all simulated replicas share it.
    """
    copy = type(op).FromString(op.SerializeToString())
    for name, value in fields.items():
        if value is None:
            copy.ClearField(name)
        else:
            setattr(copy, name, value)
    return copy


@plant(StreamMachine, "_apply_op", workload="stream")
def streams_know_no_repeat(machine: StreamMachine, op: StreamOp, stamp: Stamp, view: View) -> StreamOpResult | None:
    """A batch that a producer sends again gets a new offset."""
    if op.kind == StreamOp.APPEND:
        header = read_header(op.data)._replace(producer_id=NO_PRODUCER_ID)
        op = copy_with(op, data=HEADER.pack(*header) + op.data[HEADER.size :])
    return ORIGINAL_APPLY_OP(machine, op, stamp, view)


@plant(StreamMachine, "_apply_op", workload="stream")
def streams_let_both_win(machine: StreamMachine, op: StreamOp, stamp: Stamp, view: View) -> StreamOpResult | None:
    """Two appends that expect the same version of an aggregate both succeed."""
    return ORIGINAL_APPLY_OP(machine, copy_with(op, expected=None), stamp, view)


@plant(StreamMachine, "_apply_op", workload="stream")
def streams_drop_one_too_many(machine: StreamMachine, op: StreamOp, stamp: Stamp, view: View) -> StreamOpResult | None:
    """Trimming also deletes the first record that should be retained."""
    if op.kind == StreamOp.TRIM:
        op = copy_with(op, offset=op.offset + 1)
    return ORIGINAL_APPLY_OP(machine, op, stamp, view)


@plant(Store, "commit", workload="stream")
def groups_take_old_epochs(store: Store, op: GroupOp, call: CallContext) -> GroupResult:
    """A member that has lost a partition can still commit its offset."""
    forged = copy_with(op)  # It gets the current owner and epoch, so that the real check passes.
    for part in forged.parts:
        row = store._sql(
            "SELECT holder, epoch FROM stream_part WHERE grp=? AND topic=? AND partition=?",
            (call.key, part.topic, part.partition),
        ).fetchone()
        if row is not None:
            forged.member, part.epoch = row
    return ORIGINAL_COMMIT(store, forged, call)


@plant(Store, "beat", workload="stream")
def groups_wait_for_nobody(store: Store, op: GroupOp, call: CallContext) -> GroupResult:
    """A member loses its partitions as soon as another member sends a request."""
    return ORIGINAL_BEAT(store, copy_with(op, silent_ms=0), call)  # `silent_ms` is the session timeout


@plant(Store, "_commit_offset", workload="stream")
def groups_skip_one(store: Store, topic: str, partition: int, offset: int, call: CallContext) -> None:
    """A group resumes one record after its committed offset."""
    ORIGINAL_COMMIT_OFFSET(store, topic, partition, offset + 1, call)


@plant(Store, "_commit_offset", workload="stream")
def groups_forget_offsets(store: Store, topic: str, partition: int, offset: int, call: CallContext) -> None:
    """A committed offset is not stored."""


@plant(Stream, "read", workload="stream")
async def streams_read_backwards(stream: Stream, *arguments: Any, **options: Any) -> Sequence[Record]:
    """A read returns its records in reverse order."""
    return (await ORIGINAL_READ(stream, *arguments, **options))[::-1]


@plant(Store, "_write_rows", found_by="stream-conforms")
def windows_lose_their_rows(store: Store, part: GroupPart, call: CallContext) -> None:
    """A worker's offset is committed without the state of its windows."""


@plant(partitions, "retention_limits", found_by="stream-retention")
def retention_halves_its_limits(row: StreamPartition) -> partitions.RetentionLimits | None:
    """Records are deleted at half of a topic's age and size."""
    limits = ORIGINAL_RETENTION_LIMITS(row)
    return limits and limits._replace(age_ms=limits.age_ms // 2, size_bytes=limits.size_bytes // 2)


@plant(CompactionConfig, "from_settings", found_by="stream-compacted")
def compaction_drops_tombstones(settings: StreamSettings) -> CompactionConfig:
    """A tombstone is deleted at once, so a consumer that is behind keeps the deleted key."""
    return ORIGINAL_COMPACTION_CONFIG(settings)._replace(tombstone_ms=0)


@plant(Reader, "query_partition", found_by="stream-long-calls")
async def failed_polls_skip_records(reader: Reader, query: StreamQuery, wait_s: float = 0.0) -> StreamAnswer:
    """A reader whose long poll has failed continues at the end of the partition."""
    has_failed = False
    if wait_s > 0:
        query.wait_ms = max(1, int(wait_s * 1000))
        shard = reader.topics.shard_of(query.topic, query.partition)
        has_failed = await poll_leader(reader.context, shard, "stream", query.SerializeToString(), wait_s) is None
        query.wait_ms = 0
    answer = await ORIGINAL_QUERY_PARTITION(reader, query)
    if has_failed:
        answer.data = b""
        answer.next = answer.end
    return answer


BUGS = collect_bugs(vars())
