"""The APIs by which consumers find their coordinator, and join, stay in and leave a group.

The handlers only convert between Kafka's messages and calls of the group coordinator. The classic rebalance protocol
itself is in `node/engines/stream/consumer_group.py`. A group's coordinator is the leader of the shard (Raft group) to
which the group's name hashes.
"""

from collections.abc import Iterator, Sequence
from itertools import repeat

from kio.schema.errors import ErrorCode
from kio.schema.find_coordinator.v3.response import FindCoordinatorResponse as SingleCoordinatorResponse
from kio.schema.find_coordinator.v6.request import FindCoordinatorRequest
from kio.schema.find_coordinator.v6.response import Coordinator, FindCoordinatorResponse
from kio.schema.heartbeat.v3.request import HeartbeatRequest
from kio.schema.heartbeat.v3.response import HeartbeatResponse
from kio.schema.join_group.v9.request import JoinGroupRequest
from kio.schema.join_group.v9.response import JoinGroupResponse, JoinGroupResponseMember
from kio.schema.leave_group.v3.request import LeaveGroupRequest
from kio.schema.leave_group.v3.response import LeaveGroupResponse, MemberResponse
from kio.schema.sync_group.v5.request import SyncGroupRequest
from kio.schema.sync_group.v5.response import SyncGroupResponse
from kio.schema.types import BrokerId
from kio.static.primitive import i32
from kio.static.protocol import Entity

from tenfold.cluster.faults.kinds import Kind
from tenfold.extensions.kafka.protocols.kafka.api import Caller
from tenfold.extensions.kafka.protocols.kafka.broker import Broker, BrokerAddress
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError, code_of, message_of
from tenfold.extensions.kafka.protocols.kafka.messages import NO_THROTTLE, row_as_response
from tenfold.node.engines.stream.consumer_group import JoinRequest, MemberIdentity
from tenfold.node.engines.stream.group_coordinator import GroupCoordinator
from tenfold.node.faults.ticket import choose_fault

NO_COORDINATOR = BrokerAddress(BrokerId(-1), "", i32(-1))
"""The address that a FindCoordinator response contains along with an error."""
FIRST_VERSION_WITH_SEVERAL_KEYS = 4
"""From this version on, FindCoordinator takes a list of keys (KIP-699)."""
FIRST_VERSION_WITH_SEVERAL_MEMBERS = 3
"""From this version on, LeaveGroup takes a list of members (KIP-345)."""


def member_identity(message: object) -> MemberIdentity:
    """Return the member that a request names. An id that its version lacks, or that is null, becomes ""."""
    return MemberIdentity(getattr(message, "member_id", ""), getattr(message, "group_instance_id", None) or "")


class GroupHandlers:
    """Handles the requests of group members. Only FindCoordinator can be answered by any node."""

    def __init__(self, broker: Broker, coordinator: GroupCoordinator) -> None:
        self._broker = broker
        self._coordinator = coordinator

    async def find_coordinator(self, request: FindCoordinatorRequest, caller: Caller) -> Entity:
        """Return the coordinator of each group or transactional id, or COORDINATOR_NOT_AVAILABLE if none is up."""
        keys = [key.encode() for key in _coordinator_keys(request)]
        leaders = await self._broker.leaders(keys)
        brokers = {broker.node_id: broker for broker in self._broker.live_brokers(caller.local_host)}
        unavailable = KafkaError(ErrorCode.coordinator_not_available)
        return build_find_coordinator_response(
            request, (brokers.get(leaders[self._broker.shard_of(key)], unavailable) for key in keys)
        )

    async def join_group(self, request: JoinGroupRequest, caller: Caller) -> JoinGroupResponse:
        """Add a member to a group, and respond when its generation begins."""
        join = JoinRequest(
            identity=member_identity(request),
            client_id=caller.client_id,
            host=caller.peer_host,
            protocol_type=request.protocol_type,
            protocols={protocol.name: protocol.metadata for protocol in request.protocols},
            session_timeout_s=request.session_timeout.total_seconds(),
            rebalance_timeout_s=getattr(request, "rebalance_timeout", request.session_timeout).total_seconds(),
        )
        await self._coordinator.admit_member(request.group_id, join.session_timeout_s)
        result = await self._coordinator.classic_group(request.group_id, is_joining=True).join(join)
        self._coordinator.note_membership(request.group_id, result.member_id)
        members = [
            JoinGroupResponseMember(member_id=member_id, group_instance_id=instance_id or None, metadata=metadata)
            for (member_id, instance_id), metadata in result.members
        ]
        return JoinGroupResponse(
            throttle_time=NO_THROTTLE,
            error_code=ErrorCode.none,
            generation_id=i32(result.generation),
            protocol_type=request.protocol_type,
            protocol_name=result.protocol,
            leader=result.leader_id,
            member_id=result.member_id,
            members=tuple(members),
        )

    async def sync_group(self, request: SyncGroupRequest, caller: Caller) -> SyncGroupResponse:
        """Return a member's assignment, once the group's leader has sent it.

        Fails with INCONSISTENT_GROUP_PROTOCOL if the request names another protocol than the group's (KIP-559).
        """
        await self._coordinator.confirm_member(request.group_id, request.member_id)
        group = self._coordinator.classic_group(request.group_id)
        type_matches = getattr(request, "protocol_type", None) in (None, group.protocol_type)
        name_matches = getattr(request, "protocol_name", None) in (None, group.protocol)
        if group.members and not (type_matches and name_matches):
            # This raises for an unknown member or an old generation, and those errors take precedence.
            group.heartbeat(member_identity(request), request.generation_id)
            raise KafkaError(ErrorCode.inconsistent_group_protocol)
        assignments = {row.member_id: row.assignment for row in request.assignments}
        assignment = await group.sync(member_identity(request), request.generation_id, assignments)
        return SyncGroupResponse(
            throttle_time=NO_THROTTLE,
            error_code=ErrorCode.none,
            protocol_type=group.protocol_type,
            protocol_name=group.protocol,
            assignment=assignment,
        )

    async def heartbeat(self, request: HeartbeatRequest, caller: Caller) -> HeartbeatResponse:
        """Renew a member's session. An error asks it to rejoin."""
        if await choose_fault(Kind.EXPIRE):
            await self._coordinator.expire_member(request.group_id, request.member_id)
        await self._coordinator.confirm_member(request.group_id, request.member_id)
        self._coordinator.classic_group(request.group_id).heartbeat(member_identity(request), request.generation_id)
        return HeartbeatResponse(throttle_time=NO_THROTTLE, error_code=ErrorCode.none)

    async def leave_group(self, request: LeaveGroupRequest, caller: Caller) -> LeaveGroupResponse:
        """Remove members. Before version 3, a request names one member, whose error is that of the response."""
        group = self._coordinator.classic_group(request.group_id)
        if request.__version__ < FIRST_VERSION_WITH_SEVERAL_MEMBERS:
            (code,) = await group.leave([member_identity(request)])
            return _build_leave_group_response(request, iter(()), ErrorCode(code))
        codes = await group.leave([member_identity(member) for member in request.members])
        return _build_leave_group_response(request, map(ErrorCode, codes), ErrorCode.none)


def _coordinator_keys(request: FindCoordinatorRequest) -> Sequence[str]:
    """Return the groups or transactional ids of a request. Before version 4, it has one."""
    key: str | None = getattr(request, "key", None)
    return request.coordinator_keys if key is None else [key]


def build_find_coordinator_response(
    request: FindCoordinatorRequest, results: Iterator[BrokerAddress | KafkaError]
) -> Entity:
    """Build the response from the coordinator or the error of each key, in the order of the request."""
    coordinators = []
    # `results` is an endless iterator if the whole request has failed.
    for key, result in zip(_coordinator_keys(request), results, strict=False):
        error: KafkaError | None
        if isinstance(result, KafkaError):
            error, address = result, NO_COORDINATOR
        else:
            error, address = None, result
        coordinators.append(
            Coordinator(
                key=key,
                node_id=address.node_id,
                host=address.host,
                port=address.port,
                error_code=code_of(error),
                error_message=message_of(error),
            )
        )
    if request.__version__ < FIRST_VERSION_WITH_SEVERAL_KEYS:
        return row_as_response(coordinators[0], SingleCoordinatorResponse)
    return FindCoordinatorResponse(throttle_time=NO_THROTTLE, coordinators=tuple(coordinators))


def _build_leave_group_response(
    request: LeaveGroupRequest, member_codes: Iterator[ErrorCode], code: ErrorCode
) -> LeaveGroupResponse:
    """Build the response from the request's error code and that of each member. Old versions list no members."""
    members = [
        MemberResponse(
            member_id=member.member_id, group_instance_id=member.group_instance_id, error_code=next(member_codes)
        )
        for member in getattr(request, "members", ())
    ]
    return LeaveGroupResponse(throttle_time=NO_THROTTLE, error_code=code, members=tuple(members))


# -- responses to requests that failed as a whole ----------------------------------------------------------------------


def join_group_error(request: JoinGroupRequest, error: KafkaError) -> JoinGroupResponse:
    """Return the JoinGroup response that reports `error`."""
    return JoinGroupResponse(
        throttle_time=NO_THROTTLE,
        error_code=error.code,
        protocol_name="",
        leader="",
        member_id=request.member_id,
        members=(),
    )


def sync_group_error(request: SyncGroupRequest, error: KafkaError) -> SyncGroupResponse:
    return SyncGroupResponse(throttle_time=NO_THROTTLE, error_code=error.code, assignment=b"")


def heartbeat_error(request: HeartbeatRequest, error: KafkaError) -> HeartbeatResponse:
    return HeartbeatResponse(throttle_time=NO_THROTTLE, error_code=error.code)


def leave_group_error(request: LeaveGroupRequest, error: KafkaError) -> LeaveGroupResponse:
    return _build_leave_group_response(request, repeat(error.code), error.code)
