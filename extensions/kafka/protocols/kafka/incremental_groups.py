"""The APIs of the incremental rebalance protocol (KIP-848): ConsumerGroupHeartbeat and ConsumerGroupDescribe.

The handlers only validate Kafka's messages and convert them to calls of the group coordinator. The protocol itself is
in `node/engines/stream/incremental_group.py`.

A member announces its intent with special epochs: `JOIN` is 0, -1 leaves the group, and `LEAVE_TEMPORARILY` is -2,
which a static member sends before it restarts.
"""

from collections.abc import Iterator, Mapping, Set
from datetime import timedelta
from uuid import UUID

from kio.schema.consumer_group_describe.v1 import response as description
from kio.schema.consumer_group_describe.v1.request import ConsumerGroupDescribeRequest
from kio.schema.consumer_group_describe.v1.response import ConsumerGroupDescribeResponse, DescribedGroup
from kio.schema.consumer_group_heartbeat.v1.request import ConsumerGroupHeartbeatRequest
from kio.schema.consumer_group_heartbeat.v1.response import Assignment, ConsumerGroupHeartbeatResponse, TopicPartitions
from kio.schema.errors import ErrorCode
from kio.schema.types import GroupId, TopicName
from kio.static.primitive import i8, i32, i32Timedelta

from tenfold.extensions.kafka.protocols.kafka.acls import GROUP_OPERATIONS, authorized_operations
from tenfold.extensions.kafka.protocols.kafka.api import Caller, gather_results
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError
from tenfold.extensions.kafka.protocols.kafka.messages import NO_THROTTLE
from tenfold.extensions.kafka.protocols.kafka.topic_ids import NO_ID, RECENT_S, TopicDirectory
from tenfold.node.engines.stream.assignors import ASSIGNORS, PartitionId, group_by_topic
from tenfold.node.engines.stream.consumer_group import MemberIdentity
from tenfold.node.engines.stream.group_coordinator import GroupCoordinator
from tenfold.node.engines.stream.incremental_group import (
    HEARTBEAT_INTERVAL_S,
    JOIN,
    LEAVE_TEMPORARILY,
    SESSION_TIMEOUT_S,
    Heartbeat,
    IncrementalGroup,
    IncrementalMember,
)

HEARTBEAT_INTERVAL = i32Timedelta.parse(timedelta(seconds=HEARTBEAT_INTERVAL_S))
INCREMENTAL_MEMBER_TYPE = i8(1)
"""The `member_type` by which ConsumerGroupDescribe marks a member of this protocol (KIP-1099)."""
PATTERN_LENGTH_MAX = 10_000
QUOTED_LENGTH_MAX = 100
"""An error message repeats at most this many characters of a value from the request."""


class IncrementalGroupHandlers:
    """Handles requests for the groups that this node coordinates."""

    def __init__(self, topics: TopicDirectory, coordinator: GroupCoordinator) -> None:
        self._topics = topics
        self._coordinator = coordinator

    async def heartbeat(self, request: ConsumerGroupHeartbeatRequest, caller: Caller) -> ConsumerGroupHeartbeatResponse:
        """Let a member join, stay in or leave its group, and return its epoch and any new assignment.

        A member that joins without an id is given one, which only version 0 allows.
        """
        heartbeat = _parse_heartbeat(request, caller)
        _validate_heartbeat(heartbeat, request.__version__)
        is_joining = heartbeat.epoch == JOIN
        # A join reads the current list of topics, and other heartbeats accept a cached one. None means unavailable.
        all_topics = await self._topics.recent(age_s_max=0 if is_joining else RECENT_S)
        if is_joining:
            await self._coordinator.admit_member(request.group_id, SESSION_TIMEOUT_S)
        else:
            await self._coordinator.confirm_member(request.group_id, request.member_id)
        group = self._coordinator.incremental_group(request.group_id, is_joining=is_joining)
        if not request.member_id:
            member_id = self._coordinator.new_member_id(caller.client_id, group)
            heartbeat = heartbeat._replace(identity=heartbeat.identity._replace(member_id=member_id))
        result = await group.heartbeat(heartbeat, all_topics)
        if is_joining:
            self._coordinator.note_membership(request.group_id, heartbeat.identity.member_id)
        return ConsumerGroupHeartbeatResponse(
            throttle_time=NO_THROTTLE,
            error_code=ErrorCode.none,
            member_id=heartbeat.identity.member_id,
            member_epoch=i32(result.epoch),
            heartbeat_interval=HEARTBEAT_INTERVAL,
            assignment=None if result.assigned is None else _build_assignment(result.assigned),
        )

    async def describe(self, request: ConsumerGroupDescribeRequest, caller: Caller) -> ConsumerGroupDescribeResponse:
        """Describe groups. Clients ask DescribeGroups about those that are not found here."""
        operations = authorized_operations(GROUP_OPERATIONS, requested=request.include_authorized_operations)
        work = [self._describe(name, operations) for name in request.group_ids]
        return build_describe_response(request, await gather_results(work, ErrorCode.not_coordinator))

    async def _describe(self, name: GroupId, operations: i32) -> DescribedGroup:
        """Describe one group. Raises GROUP_ID_NOT_FOUND unless it uses the incremental protocol.

        `operations` is the value for the field `authorized_operations`.
        """
        group = self._coordinator.group(name)
        if not isinstance(group, IncrementalGroup):
            raise KafkaError(ErrorCode.group_id_not_found, f"there is no group {name!r} with group.protocol=consumer")
        members = group.members.values()
        names = {layout.topic_id: topic for member in members for topic, layout in member.topics.items()}
        return DescribedGroup(
            error_code=ErrorCode.none,
            group_id=name,
            group_state=group.state.value,
            group_epoch=i32(group.generation),
            assignment_epoch=i32(group.generation),
            assignor_name=group.assignor,
            members=tuple(_describe_member(member, names) for member in members),
            authorized_operations=operations,
        )


def _parse_heartbeat(request: ConsumerGroupHeartbeatRequest, caller: Caller) -> Heartbeat:
    """Convert a request to the coordinator's form, in which None marks a field that has not changed."""
    timeout_s = request.rebalance_timeout.total_seconds()
    owned = None
    if request.topic_partitions is not None:
        owned = frozenset(
            PartitionId((topic.topic_id or NO_ID).bytes, partition)
            for topic in request.topic_partitions
            for partition in topic.partitions
        )
    return Heartbeat(
        identity=MemberIdentity(request.member_id, request.instance_id or ""),
        epoch=request.member_epoch,
        client_id=caller.client_id,
        host=caller.peer_host,
        rack=request.rack_id,
        rebalance_timeout_s=None if timeout_s < 0 else timeout_s,
        topics=None if request.subscribed_topic_names is None else frozenset(request.subscribed_topic_names),
        pattern=getattr(request, "subscribed_topic_regex", None),
        assignor=request.server_assignor,
        owned=owned,
    )


def _validate_heartbeat(heartbeat: Heartbeat, version: int) -> None:
    """Raise KafkaError if a heartbeat lacks a field that its epoch requires, or has an invalid one."""
    if heartbeat.assignor is not None and heartbeat.assignor not in ASSIGNORS:
        message = f"server_assignor={heartbeat.assignor[:QUOTED_LENGTH_MAX]!r}, must be {' or '.join(ASSIGNORS)}"
        raise KafkaError(ErrorCode.unsupported_assignor, message)
    problem = _heartbeat_problem(heartbeat, version)
    if problem is not None:
        raise KafkaError(ErrorCode.invalid_request, problem)


def _heartbeat_problem(heartbeat: Heartbeat, version: int) -> str | None:
    """Return the message for the first field that is missing or invalid, or None if there is none."""
    is_joining = heartbeat.epoch == JOIN
    may_ask_for_id = is_joining and version == 0  # in later versions, the member chooses its id (KIP-1082)
    if not heartbeat.identity.member_id and not may_ask_for_id:
        return "member_id must not be empty"
    if heartbeat.epoch < LEAVE_TEMPORARILY:
        return f"member_epoch must be at least {LEAVE_TEMPORARILY}"
    if heartbeat.epoch == LEAVE_TEMPORARILY and not heartbeat.identity.instance_id:
        return f"member_epoch={LEAVE_TEMPORARILY} needs an instance_id"
    if is_joining:
        if heartbeat.rebalance_timeout_s is None:
            return "rebalance_timeout must be set to join"
        if heartbeat.owned is None or len(heartbeat.owned) > 0:
            return "topic_partitions must be an empty list to join"
        if heartbeat.topics is None and heartbeat.pattern is None:
            return "subscribed_topic_names or subscribed_topic_regex must be set to join"
    if len(heartbeat.pattern or "") > PATTERN_LENGTH_MAX:
        return f"subscribed_topic_regex must have at most {PATTERN_LENGTH_MAX} characters"
    return None


def _build_assignment(partitions: Set[PartitionId]) -> Assignment:
    """Return the partitions as a Kafka assignment, grouped by topic id."""
    topics = [
        TopicPartitions(topic_id=UUID(bytes=topic_id), partitions=tuple(map(i32, numbers)))
        for topic_id, numbers in group_by_topic(partitions).items()
    ]
    return Assignment(topic_partitions=tuple(topics))


def _describe_member(member: IncrementalMember, names: Mapping[bytes, str]) -> description.Member:
    """Describe a member with its current and its target assignment. `names` maps topic ids to topic names."""
    return description.Member(
        member_id=member.id,
        instance_id=member.instance_id or None,
        rack_id=member.rack,
        member_epoch=i32(member.epoch),
        client_id=member.client_id,
        client_host=f"/{member.host}",  # Kafka reports the address as Java prints it
        subscribed_topic_names=tuple(map(TopicName, sorted(member.subscription.topics))),
        subscribed_topic_regex=member.subscription.pattern or None,
        assignment=_describe_assignment(member.assigned, names),
        target_assignment=_describe_assignment(member.target, names),
        member_type=INCREMENTAL_MEMBER_TYPE,
    )


def _describe_assignment(partitions: Set[PartitionId], names: Mapping[bytes, str]) -> description.Assignment:
    """Describe partitions, except those of topics that are gone or to which the group no longer subscribes."""
    topics = [
        description.TopicPartitions(
            topic_id=UUID(bytes=topic_id), topic_name=TopicName(names[topic_id]), partitions=tuple(map(i32, numbers))
        )
        for topic_id, numbers in group_by_topic(partitions).items()
        if topic_id in names
    ]
    return description.Assignment(topic_partitions=tuple(topics))


def build_describe_response(
    request: ConsumerGroupDescribeRequest, results: Iterator[DescribedGroup | KafkaError]
) -> ConsumerGroupDescribeResponse:
    """Build the response from the description or the error of each group, in the order of the request."""
    groups = [
        _describe_error(name, result) if isinstance(result, KafkaError) else result
        # `results` is an endless iterator if the whole request has failed.
        for name, result in zip(request.group_ids, results, strict=False)
    ]
    return ConsumerGroupDescribeResponse(throttle_time=NO_THROTTLE, groups=tuple(groups))


def _describe_error(name: GroupId, error: KafkaError) -> DescribedGroup:
    """Return the group description that reports `error`."""
    return DescribedGroup(
        error_code=error.code,
        error_message=error.message,
        group_id=name,
        group_state="",
        group_epoch=i32(0),
        assignment_epoch=i32(0),
        assignor_name="",
        members=(),
    )


def heartbeat_error(request: ConsumerGroupHeartbeatRequest, error: KafkaError) -> ConsumerGroupHeartbeatResponse:
    """Return the ConsumerGroupHeartbeat response that reports `error`."""
    return ConsumerGroupHeartbeatResponse(
        throttle_time=NO_THROTTLE,
        error_code=error.code,
        error_message=error.message,
        member_epoch=i32(0),
        heartbeat_interval=i32Timedelta.parse(timedelta()),
    )
