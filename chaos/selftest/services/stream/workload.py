"""The `stream` workload: the delivery workload, run with Tenfold's stream client.

In the delivery workload, producers send numbered records, called items, and consumers receive and acknowledge them. The
checker verifies that every accepted item arrives. A lane is a topic, and consumers read as members of its group.

Every batch is sent twice at the same time, and only one copy may be stored. Half of the lanes deduplicate by sequence
number, as Kafka's idempotent producers do. The others use optimistic concurrency, as in event sourcing: each sender's
records are the events of one aggregate, and an append succeeds only if it names the offset of the last event.
"""

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.selftest.checkers import delivery
from tenfold.chaos.selftest.checkers.delivery import check_delivery, with_shards_of_sends
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.history import History, Operation
from tenfold.chaos.selftest.services.stream.probes import NOT_CHECKED
from tenfold.chaos.selftest.workloads.generic.clients import ImpossibleReply, combined_error, raise_unexpected_error
from tenfold.chaos.selftest.workloads.generic.delivery import (
    DeliveryOptions,
    DeliveryWorkload,
    LaneGuarantees,
    PartialReceipts,
)
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadSpec
from tenfold.client.client import Client
from tenfold.client.stream.topics import GroupStoreClient
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.formats.record_batches import Record, RecordFields, pack, partition_name
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.engines.stream.error_codes import AGGREGATE_CHANGED, SEQUENCE_GAP
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupPart, GroupTopic
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamOpResult

PARTITIONS = 2
EMPTY_AGGREGATE_OFFSET = -1
"""The offset that the first event of an aggregate expects."""
TRIM_INTERVAL = 3
"""A partition is trimmed up to the committed offset whenever that is a multiple of this."""


class Receipt(NamedTuple):
    """Where an item was read, and by which member. `poll_size` is the number of distinct items that were read with it.

    `part` is the assignment of the partition to the member, with its epoch.
    """

    member: str
    poll_size: int
    part: GroupPart
    offset: int

    @property
    def epoch(self) -> int:
        return self.part.epoch


class LastBatch(NamedTuple):
    """A sender's latest batch, and its position before and after that batch.

    The position is the sender's sequence number, or the offset of the last event of its aggregate.
    """

    items: Sequence[str]
    position_before: int
    position_after: int


class StreamChannel:
    """Sends, reads and acknowledges the items of the delivery workload with low-level stream operations.

    `deadline_s` is ignored, and the client's default deadlines apply.
    """

    def __init__(self, client: Client) -> None:
        self._stream = client.stream
        self._groups = GroupStoreClient(client.txn)
        self._context = client._context
        self._last_batches: dict[tuple[str, int], LastBatch] = {}  # by lane and sender
        self._idle_members: dict[str, list[str]] = defaultdict(list)
        """The members that have committed all that they read. The others are dropped, and their sessions expire."""

    async def open(self, lane: str) -> LaneGuarantees:
        await self._stream.create(lane, partitions=PARTITIONS)
        return LaneGuarantees(ordered=True, commits_offsets=True, shard_of_item=partial(self._shard_of_item, lane))

    def _shard_of_item(self, lane: str, item: str) -> int:
        return self._stream._topics.shard_of(lane, _sender_of(item) % PARTITIONS)

    async def send(self, lane: str, items: Sequence[str], *, deadline_s: float) -> None:
        """Append the items as one batch. Sending the same items again is a retry of that batch."""
        sender = _sender_of(items[0])
        has_even_number = lane[-1] in "02468"
        if has_even_number:
            await self._append_events(lane, sender, items)
        else:
            await self._append_with_sequence(lane, sender, items)

    async def _append_events(self, lane: str, sender: int, items: Sequence[str]) -> None:
        """Append the items as events of the sender's aggregate, on condition that it ends with the previous batch."""
        batch = self._find_or_begin_batch(lane, sender, items, first_position=EMPTY_AGGREGATE_OFFSET)
        op = StreamOp(topic=lane, partition=sender % PARTITIONS)
        op.aggregate = b"%d" % sender
        op.expected = batch.position_before
        op.data = pack(_to_records(items))
        result = await self._append(op)
        # If another copy of this batch was stored first, the result has its last offset, and otherwise the first.
        was_stored_before = bool(result.error)
        last_offset = result.offset if was_stored_before else result.offset + len(items) - 1
        self._last_batches[lane, sender] = batch._replace(position_after=last_offset)

    async def _append_with_sequence(self, lane: str, sender: int, items: Sequence[str]) -> None:
        """Append the items as an idempotent producer, whose sequence number counts its records."""
        batch = self._find_or_begin_batch(lane, sender, items, first_position=0)
        op = StreamOp(topic=lane, partition=sender % PARTITIONS)
        op.data = pack(_to_records(items), producer=(sender, 0, batch.position_before))  # ID, epoch, sequence
        await self._append(op)
        self._last_batches[lane, sender] = batch._replace(position_after=batch.position_before + len(items))

    async def _append(self, op: StreamOp) -> StreamOpResult:
        """Send an append twice at once. The only error that its result may have is AGGREGATE_CHANGED."""
        result = await self._run_twice(op)
        if result.error == SEQUENCE_GAP:  # A sender's sequence number advances only after an acknowledgement.
            raise ImpossibleReply(delivery.EARLIER_BATCH_MISSING)
        assert not result.error or result.error == AGGREGATE_CHANGED, result
        return result

    def _find_or_begin_batch(self, lane: str, sender: int, items: Sequence[str], first_position: int) -> LastBatch:
        """Return the sender's last batch if it has these items, or else remember and return a new one that follows it.

        A sender's first batch begins at `first_position`.
        """
        last = self._last_batches.get((lane, sender))
        if last is not None and last.items == items:
            return last
        position = first_position if last is None else last.position_after
        batch = LastBatch(items, position_before=position, position_after=position)
        self._last_batches[lane, sender] = batch
        return batch

    async def _run_twice(self, op: StreamOp) -> StreamOpResult:
        """Send an operation twice at once and return a result. A failure is definite only if both failures are."""
        outcomes = await asyncio.gather(self._run(op), self._run(op), return_exceptions=True)
        raise_unexpected_error(outcomes)
        for outcome in outcomes:
            if not isinstance(outcome, BaseException):
                return outcome
        raise combined_error(outcomes)

    async def _run(self, op: StreamOp) -> StreamOpResult:
        """Run one operation on the shard of its partition."""
        return (await self._stream._topics.run(self._stream._topics.shard_of(op.topic, op.partition), op))[0]

    async def receive(self, lane: str, count: int, hidden_ms: int, *, deadline_s: float) -> Mapping[str, Receipt]:
        """Send a heartbeat as an idle or a new member, and read up to `count` items from its partitions.

        Reading starts at the group's committed offsets. A member that finds no items becomes idle at once.
        """
        idle = self._idle_members[lane]
        member = idle.pop() if idle else f"{self._context.identity.randrange(0, 1 << 64):x}"  # a random ID
        # The visibility timeout serves as the member's session timeout.
        parts = await self._heartbeat(lane, member, session_timeout_ms=hidden_ms)
        polled = await self._poll(lane, parts, count)
        if not polled:
            idle.append(member)
        by_item = {(record.value or b"").decode(): (part, record) for part, record in polled}  # One may be there twice.
        receipts = {
            item: Receipt(member, len(by_item), part, record.offset) for item, (part, record) in by_item.items()
        }
        return receipts if len(parts) == PARTITIONS else PartialReceipts(receipts)

    async def _heartbeat(self, lane: str, member: str, session_timeout_ms: int) -> list[GroupPart]:
        """Send a member's heartbeat, hand over the partitions that it must give up, and return those that it keeps."""
        topics = [GroupTopic(topic=lane, partitions=PARTITIONS)]
        assignment = await self._groups.do(
            lane, kind=GroupOp.BEAT, member=member, silent_ms=session_timeout_ms, topics=topics
        )
        if leaving := [part for part in assignment.parts if part.leaving]:
            await self._groups.do(lane, kind=GroupOp.COMMIT, member=member, parts=leaving)
        return [part for part in assignment.parts if not part.leaving]

    async def _poll(self, lane: str, parts: Sequence[GroupPart], count: int) -> list[tuple[GroupPart, Record]]:
        """Read up to `count` records from the group's offsets in these partitions. Return each with its partition."""
        offsets = {row.partition: row.offset for row in await self._stream.offsets(lane)}
        polled: list[tuple[GroupPart, Record]] = []
        for part in parts:
            if len(polled) < count:
                records = await self._stream.read(lane, part.partition, offsets.get(part.partition, 0))
                polled += [(part, record) for record in records[: count - len(polled)]]
        return polled

    receive_dead_letters = receive
    """Never called, because streams have no dead-letter queue."""

    async def acknowledge(self, receipts: Mapping[str, Receipt], *, deadline_s: float) -> Sequence[str]:
        """Commit the offsets after the items. Return the items whose partitions the member has lost.

        A member that has committed its whole poll becomes idle. Some commits also trim their partition.
        """
        first = next(iter(receipts.values()))
        topic = first.part.topic
        last_receipts = {receipt.part.partition: receipt for receipt in receipts.values()}
        parts = [
            GroupPart(topic=topic, partition=partition, epoch=receipt.part.epoch, offset=receipt.offset + 1)
            for partition, receipt in last_receipts.items()
        ]
        result = await self._groups.do(topic, kind=GroupOp.COMMIT, member=first.member, parts=parts)
        lost = {parts[index].partition for index in result.lost}  # `result.lost` has indexes into `parts`
        if len(receipts) == first.poll_size and not lost:
            self._idle_members[topic].append(first.member)
        for part in parts:
            if part.partition not in lost and part.offset % TRIM_INTERVAL == 0:
                trim = StreamOp(kind=StreamOp.TRIM, topic=topic, partition=part.partition, offset=part.offset)
                with suppress(TenfoldError):
                    await self._run(trim)
        return [item for item, receipt in receipts.items() if receipt.part.partition in lost]


def _to_records(items: Sequence[str]) -> list[RecordFields]:
    """Return the time, key, value and headers of each item's record, as `pack` takes them."""
    return [(0, None, item.encode(), ()) for item in items]


def _sender_of(item: str) -> int:
    """An item is named PRODUCER-GROUP.NUMBER."""
    return int(item.partition("-")[0])


def check_streams(history: History, path: Path) -> CheckResult:
    """Check the deliveries. In histories up to 0.12.0, a send names the shard of its group, not of its partition."""
    shards = history.header.cluster.get("shards")

    def find_shard(send: Operation) -> int | None:
        try:
            partition = _sender_of(send.value or "") % PARTITIONS
        except ValueError:  # The history was written by hand.
            return None
        return shard_of(partition_name(send.key, partition), shards) if shards else None

    return check_delivery(with_shards_of_sends(history, find_shard), path)


GUARANTEES = (
    delivery.DURABLE,
    delivery.NOT_REPEATED._replace(bug="groups-forget-offsets"),
    delivery.EXCLUSIVE._replace(bug="groups-wait-for-nobody"),
    delivery.ORDERED._replace(bug="streams-read-backwards"),
)
WORKLOAD = WorkloadSpec(
    partial(
        DeliveryWorkload,
        create_channel=StreamChannel,
        options=DeliveryOptions(producers=3, lane_name="lane-{}-{}".format),
    ),
    check_streams,
    guarantees=GUARANTEES,
    not_checked=NOT_CHECKED,
    oracle="handing over",
)
