"""The APIs for the offsets of consumer groups: OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete.

Exactly-once processing follows KIP-447. The coordinator refuses offsets from a member of an earlier generation, and
the member's successor waits until no open transaction has an offset for its partitions.

No `await` may separate the membership check from the write. The write then precedes the next generation's assignment
in the Raft log of the shard that stores the group, so the successor always sees it.

An incremental group is one that uses the rebalance protocol of KIP-848. A row is the entry of one partition, in a
request or in a group's stored offsets.
"""

import struct
from collections.abc import Iterator, Mapping, Sequence
from itertools import repeat
from typing import NamedTuple, cast

from kio.schema.errors import ErrorCode
from kio.schema.offset_commit.v7.request import OffsetCommitRequest, OffsetCommitRequestPartition
from kio.schema.offset_commit.v7.response import (
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from kio.schema.offset_delete.v0.request import OffsetDeleteRequest
from kio.schema.offset_delete.v0.response import (
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from kio.schema.offset_fetch.v7.response import OffsetFetchResponse as SingleGroupResponse
from kio.schema.offset_fetch.v9.request import OffsetFetchRequest, OffsetFetchRequestGroup
from kio.schema.offset_fetch.v9.response import (
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopics,
)
from kio.schema.txn_offset_commit.v3.request import TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition
from kio.schema.types import TopicName
from kio.static.primitive import i32, i64
from kio.static.protocol import Entity

from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.grouping import group_by_key
from tenfold.extensions.kafka.protocols.kafka.api import Caller, gather_results
from tenfold.extensions.kafka.protocols.kafka.broker import Broker, TopicPartition
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError, code_of
from tenfold.extensions.kafka.protocols.kafka.groups import member_identity
from tenfold.extensions.kafka.protocols.kafka.messages import NO_THROTTLE, row_as_response
from tenfold.extensions.kafka.protocols.kafka.transactions import (
    Producer,
    check_participant,
    participants_of,
    read_transaction,
)
from tenfold.node.engines.stream.consumer_group import CONSUMER_PROTOCOL_TYPE, MemberIdentity
from tenfold.node.engines.stream.group_coordinator import DELETE_OFFSET, Group, GroupCoordinator
from tenfold.node.engines.stream.incremental_group import IncrementalGroup
from tenfold.node.faults.ticket import choose_fault
from tenfold.proto.gen.stream_pb2 import StreamOp

METADATA_MAX = 4096
"""The longest metadata of an offset. Like Kafka's `offset.metadata.max.bytes`, it counts characters."""
FIRST_VERSION_WITH_SEVERAL_GROUPS = 8
"""From this version on, OffsetFetch takes a list of groups (KIP-709)."""
NO_EPOCH = -1
"""Kafka's value for a leader epoch, member epoch or generation that is not known."""

FIRST_TXN_VERSION_WITH_MEMBER = 3

CommitRequest = OffsetCommitRequest | TxnOffsetCommitRequest
CommitRow = OffsetCommitRequestPartition | TxnOffsetCommitRequestPartition


class FetchedOffset(NamedTuple):
    """What OffsetFetch reports for a partition. The default means that the group has no offset there."""

    offset: int = -1
    leader_epoch: int = NO_EPOCH
    metadata: str | None = ""
    error_code: ErrorCode = ErrorCode.none


class OffsetHandlers:
    """Handles requests about offsets. Any node can read them, but only the group's coordinator writes them."""

    def __init__(self, broker: Broker, coordinator: GroupCoordinator) -> None:
        self._broker = broker
        self._coordinator = coordinator

    # -- committing ----------------------------------------------------------------------------------------------------

    async def offset_commit(self, request: OffsetCommitRequest, caller: Caller) -> OffsetCommitResponse:
        """Store a group's offsets. The whole request fails if the group rejects the member or its generation."""
        async with caller.lookup_lock:  # The connection's later commits must not overtake this one during the lookup.
            errors = await self._validate_offsets(request)
            await self._coordinator.confirm_member(request.group_id, request.member_id)
        if await choose_fault(Kind.EXPIRE):
            await self._coordinator.expire_member(request.group_id, request.member_id)
        group = self._coordinator.group(request.group_id)
        group.check_commit(member_identity(request), request.generation_id_or_member_epoch)
        await self._write_offsets(request, errors)
        return build_offset_commit_response(request, iter(errors))

    async def txn_offset_commit(self, request: TxnOffsetCommitRequest, caller: Caller) -> OffsetCommitResponse:
        """Store offsets that are pending until the transaction ends. The response has the layout of OffsetCommit's."""
        errors = await self._validate_offsets(request)
        producer = Producer(request.transactional_id, request.producer_id, request.producer_epoch)
        transaction = await read_transaction(self._broker, request.transactional_id)
        check_participant(transaction, producer, request, is_added=request.group_id in participants_of(transaction))
        await self._coordinator.confirm_member(request.group_id, member_identity(request).member_id)
        group = self._coordinator.group(request.group_id)
        generation = (
            request.generation_id_or_member_epoch if request.__version__ >= FIRST_TXN_VERSION_WITH_MEMBER else NO_EPOCH
        )
        group.check_transactional_commit(member_identity(request), generation)
        await self._write_offsets(request, errors, request.producer_id, request.producer_epoch)
        return build_offset_commit_response(request, iter(errors))

    async def _validate_offsets(self, request: CommitRequest) -> list[KafkaError | None]:
        """Return the error, if any, of each partition of a request."""
        rows = _commit_rows(request)
        partitions = [TopicPartition(topic, row.partition_index) for topic, row in rows]
        errors: list[KafkaError | None] = []
        for (_, row), exists in zip(rows, await self._broker.partitions_exist(partitions), strict=True):
            if not exists:
                errors.append(KafkaError(ErrorCode.unknown_topic_or_partition))
            elif len(row.committed_metadata or "") > METADATA_MAX:
                errors.append(KafkaError(ErrorCode.offset_metadata_too_large))
            else:
                errors.append(None)
        return errors

    async def _write_offsets(
        self, request: CommitRequest, errors: Sequence[KafkaError | None], producer_id: int = 0, epoch: int = 0
    ) -> None:
        """Write the offsets of the partitions without an error. With a `producer_id`, they join its transaction.

        `errors` has one entry for each partition of the request, in order. `epoch` is the producer's epoch. A
        `producer_id` of 0 means that there is no transaction.

        As in a group with Kafka members, a commit from outside gets UNKNOWN_MEMBER_ID if there are native members.
        """
        is_member = member_identity(request).member_id in self._coordinator.group(request.group_id).members
        if not is_member and self._coordinator.has_native_members(request.group_id):
            raise KafkaError(ErrorCode.unknown_member_id)
        ops = [
            StreamOp(
                kind=StreamOp.OFFSET,
                name=request.group_id,
                topic=topic,
                partition=row.partition_index,
                offset=row.committed_offset,
                data=(row.committed_metadata or "").encode(),
                leader_epoch=_leader_epoch(row),
                producer=producer_id,
                epoch=epoch,
                keeps_order=producer_id != 0,
            )
            for (topic, row), error in zip(_commit_rows(request), errors, strict=True)
            if error is None
        ]
        if ops:
            await self._coordinator.write(request.group_id, *ops)

    # -- fetching and deleting -----------------------------------------------------------------------------------------

    async def offset_fetch(self, request: OffsetFetchRequest, caller: Caller) -> Entity:
        """Return the committed offsets of groups."""
        require_stable = getattr(request, "require_stable", False)
        work = [self._fetch_group(group, require_stable=require_stable) for group in _requested_groups(request)]
        return build_offset_fetch_response(request, await gather_results(work, ErrorCode.not_coordinator))

    async def _fetch_group(self, request: OffsetFetchRequestGroup, *, require_stable: bool) -> OffsetFetchResponseGroup:
        """Return a group's offsets in the requested partitions, or all its offsets if no topics are given.

        A member of an incremental group must send its current epoch. With `require_stable`, a partition for which an
        open transaction has an offset reports UNSTABLE_OFFSET_COMMIT.
        """
        self._check_fetching_member(request)
        committed, pending = await self._broker.stream._topics.offsets_and_pending(request.group_id)
        offsets = {TopicPartition(row.topic, row.partition): _fetched_offset(row) for row in committed}
        if require_stable:
            unstable = FetchedOffset(error_code=ErrorCode.unstable_offset_commit)
            offsets |= {TopicPartition(row.topic, row.partition): unstable for row in pending}
        indexes_by_topic: Sequence[tuple[str, Sequence[int]]]
        if request.topics is None:
            # Each key of `offsets` is a pair of topic and partition, so this lists the partitions of each topic.
            indexes_by_topic = list(group_by_key(offsets).items())
        else:
            indexes_by_topic = _requested_partitions(request)
        return _build_group_offsets(request, indexes_by_topic, offsets, default=FetchedOffset())

    def _check_fetching_member(self, request: OffsetFetchRequestGroup) -> None:
        """Raise GroupError if a fetch names a member of an incremental group that could not commit with this epoch."""
        member_id = getattr(request, "member_id", None)
        epoch = getattr(request, "member_epoch", NO_EPOCH)
        if member_id and epoch >= 0:
            group = self._coordinator.group(request.group_id)
            if isinstance(group, IncrementalGroup):
                group.check_commit(MemberIdentity(member_id), epoch)

    async def offset_delete(self, request: OffsetDeleteRequest, caller: Caller) -> OffsetDeleteResponse:
        """Delete offsets, except in topics to which a member subscribes. A missing group gives GROUP_ID_NOT_FOUND."""
        name = request.group_id
        partitions = [
            TopicPartition(topic.name, row.partition_index) for topic in request.topics for row in topic.partitions
        ]
        existing = await self._broker.partitions_exist(partitions)
        if not await self._coordinator.exists(name):
            raise KafkaError(ErrorCode.group_id_not_found)
        if self._coordinator.has_native_members(name):
            raise KafkaError(ErrorCode.non_empty_group)
        subscribed = _subscribed_topics(self._coordinator.group(name))
        codes = []
        ops = []
        for (topic, partition), exists in zip(partitions, existing, strict=True):
            if not exists:
                codes.append(ErrorCode.unknown_topic_or_partition)
            elif topic in subscribed:
                codes.append(ErrorCode.group_subscribed_to_topic)
            else:
                codes.append(ErrorCode.none)
                ops.append(
                    StreamOp(kind=StreamOp.OFFSET, name=name, topic=topic, partition=partition, offset=DELETE_OFFSET)
                )
        if ops:
            await self._coordinator.write(name, *ops)
        return _build_offset_delete_response(request, iter(codes), ErrorCode.none)


def _commit_rows(request: CommitRequest) -> list[tuple[str, CommitRow]]:
    """Return the topic and the row of each partition of a commit."""
    return [(topic.name, row) for topic in request.topics for row in topic.partitions]


def _leader_epoch(row: CommitRow) -> int | None:
    """Return `StreamOp.leader_epoch` for a commit, or None to leave the field unset.

    The field is set if the client has sent an epoch. It is also set for a negative offset, because the stream state
    machine treats a negative offset without this field as a request to delete the committed offset.
    """
    leader_epoch: int = getattr(row, "committed_leader_epoch", NO_EPOCH)
    return leader_epoch if leader_epoch >= 0 or row.committed_offset < 0 else None


def _fetched_offset(row: StreamOp) -> FetchedOffset:
    """Convert a group's stored offset, whose `data` is the client's metadata."""
    leader_epoch = row.leader_epoch if row.HasField("leader_epoch") else NO_EPOCH
    return FetchedOffset(row.offset, leader_epoch, row.data.decode())


def _requested_groups(request: OffsetFetchRequest) -> Sequence[OffsetFetchRequestGroup]:
    """Return the groups of a request. Before version 8, the request itself has the fields of its one group."""
    if request.__version__ < FIRST_VERSION_WITH_SEVERAL_GROUPS:
        return [cast(OffsetFetchRequestGroup, request)]
    return request.groups


def _requested_partitions(request: OffsetFetchRequestGroup) -> Sequence[tuple[str, Sequence[int]]]:
    """Return each topic's name with its partition numbers. The list is empty if the request asks for all."""
    return [(topic.name, topic.partition_indexes) for topic in request.topics or ()]


def _subscribed_topics(group: Group) -> set[str]:
    """Return the topics to which a group's members subscribe. Raises NON_EMPTY_GROUP if that cannot be known."""
    if isinstance(group, IncrementalGroup):
        return {topic for member in group.members.values() for topic in member.topics}
    if group.members and group.protocol_type != CONSUMER_PROTOCOL_TYPE:
        raise KafkaError(ErrorCode.non_empty_group)
    subscriptions = [metadata for member in group.members.values() for metadata in member.protocols.values()]
    try:
        return {topic for subscription in subscriptions for topic in _parse_subscription(subscription)}
    except struct.error, UnicodeDecodeError:
        raise KafkaError(ErrorCode.non_empty_group) from None


def _parse_subscription(subscription: bytes) -> Iterator[str]:
    """Yield the topics of a ConsumerProtocolSubscription.

    Every version starts with the version number and the list of topics. Each name follows its length in two bytes.
    """
    _version, count = struct.unpack_from(">hi", subscription)
    position = struct.calcsize(">hi")
    for _ in range(count):
        (name_size,) = struct.unpack_from(">H", subscription, position)
        name_start = position + struct.calcsize(">H")
        position = name_start + name_size
        yield subscription[name_start:position].decode()


# -- responses ---------------------------------------------------------------------------------------------------------


def build_offset_commit_response(request: CommitRequest, errors: Iterator[KafkaError | None]) -> OffsetCommitResponse:
    """Build the response from the error, if any, of each partition, in the order of the request."""
    topics = []
    for topic in request.topics:
        partitions = [
            OffsetCommitResponsePartition(partition_index=row.partition_index, error_code=code_of(next(errors)))
            for row in topic.partitions
        ]
        topics.append(OffsetCommitResponseTopic(name=topic.name, partitions=tuple(partitions)))
    return OffsetCommitResponse(throttle_time=NO_THROTTLE, topics=tuple(topics))


def _build_group_offsets(
    request: OffsetFetchRequestGroup,
    indexes_by_topic: Sequence[tuple[str, Sequence[int]]],
    offsets: Mapping[TopicPartition, FetchedOffset],
    default: FetchedOffset,
) -> OffsetFetchResponseGroup:
    """Report the requested partitions of each topic. `default` is for those that are not in `offsets`.

    The error code of `default` is also that of the group.
    """
    topics = []
    for topic, indexes in indexes_by_topic:
        partitions = []
        for index in indexes:
            offset = offsets.get(TopicPartition(topic, index), default)
            partitions.append(
                OffsetFetchResponsePartitions(
                    partition_index=i32(index),
                    committed_offset=i64(offset.offset),
                    committed_leader_epoch=i32(offset.leader_epoch),
                    metadata=offset.metadata,
                    error_code=offset.error_code,
                )
            )
        topics.append(OffsetFetchResponseTopics(name=TopicName(topic), partitions=tuple(partitions)))
    return OffsetFetchResponseGroup(group_id=request.group_id, topics=tuple(topics), error_code=default.error_code)


def build_offset_fetch_response(
    request: OffsetFetchRequest, results: Iterator[OffsetFetchResponseGroup | KafkaError]
) -> Entity:
    """Build the response from the offsets or the error of each group, in the order of the request."""
    groups = []
    # `results` is an endless iterator if the whole request has failed.
    for group, result in zip(_requested_groups(request), results, strict=False):
        if isinstance(result, KafkaError):
            failure = FetchedOffset(error_code=result.code)
            groups.append(_build_group_offsets(group, _requested_partitions(group), {}, default=failure))
        else:
            groups.append(result)
    if request.__version__ < FIRST_VERSION_WITH_SEVERAL_GROUPS:
        return row_as_response(groups[0], SingleGroupResponse)
    return OffsetFetchResponse(throttle_time=NO_THROTTLE, groups=tuple(groups))


def _build_offset_delete_response(
    request: OffsetDeleteRequest, partition_codes: Iterator[ErrorCode], code: ErrorCode
) -> OffsetDeleteResponse:
    """Build the response from the request's error code and that of each partition, in the order of the request."""
    topics = []
    for topic in request.topics:
        partitions = [
            OffsetDeleteResponsePartition(partition_index=row.partition_index, error_code=next(partition_codes))
            for row in topic.partitions
        ]
        topics.append(OffsetDeleteResponseTopic(name=topic.name, partitions=tuple(partitions)))
    return OffsetDeleteResponse(error_code=code, throttle_time=NO_THROTTLE, topics=tuple(topics))


def offset_delete_error(request: OffsetDeleteRequest, error: KafkaError) -> OffsetDeleteResponse:
    return _build_offset_delete_response(request, repeat(error.code), error.code)
