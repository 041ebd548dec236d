"""The group coordinator, which keeps the consumer groups of the shards that this node leads in memory.

A coordinator proposes its writes to its own replica, in the Raft term in which it checked the group. A node that was
paused and is no longer the leader therefore cannot change anything.

A group belongs to the shard of its name. It uses either Kafka's *classic* rebalance protocol (consumer_group.py) or the
*incremental* one of KIP-848 (incremental_group.py). Its *membership* is the stored form of its members and their
assignments.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from typing import Protocol
from zlib import crc32

import msgspec
import structlog

from tenfold.client.stream import Stream
from tenfold.node.engines.holdings import note_holding
from tenfold.node.engines.host import HostNode
from tenfold.node.engines.reset.hook import ResetHook
from tenfold.node.engines.stream import error_codes, offsets
from tenfold.node.engines.stream.consumer_group import ConsumerGroup, GroupError
from tenfold.node.engines.stream.incremental_group import SESSION_TIMEOUT_S, IncrementalGroup, StoredIncrementalGroup
from tenfold.node.engines.stream.kafka_sessions import KafkaSessions, NativeMembersError, has_native_members
from tenfold.node.engines.stream.keys import is_valid_name
from tenfold.node.engines.stream.proposals import propose_locally
from tenfold.node.replication.replica import Replica
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp

TICK_S = 0.1
"""How often the time of the groups advances."""
DELETE_OFFSET = -1
"""The offset whose commit deletes the stored one."""

Group = ConsumerGroup | IncrementalGroup
"""A group uses one rebalance protocol at a time. While it is empty, the next member to join chooses it."""

log = structlog.get_logger("streams")


class LocalBroker(Protocol):
    """What the coordinator needs from the Kafka broker on its node."""

    stream: Stream

    @property
    def node(self) -> HostNode:
        """The node on which the broker runs."""

    def local_leader(self, key: bytes) -> Replica | None:
        """Return this node's replica of a key's shard if it leads and has applied all entries of earlier leaders."""


class GroupCoordinator(ResetHook):
    """Loads groups on demand, advances their time, and replicates their writes. Call `close` to stop its timer."""

    def __init__(self, broker: LocalBroker) -> None:
        self._broker = broker
        # Member ids depend on the cluster's id, because two restores of one backup have the same terms.
        self._member_numbers = count(crc32(broker.node.config.cluster_id.encode()))
        self._groups: dict[str, Group] = {}
        self._store_tasks: dict[str, asyncio.Task[None]] = {}  # the running `_store_empty` of each group
        self._sessions = KafkaSessions()
        self._tick()

    def group(self, name: str) -> Group:
        """Return a group, loading it if necessary.

        Raises GroupError if the name is invalid or another node coordinates the group. A copy in memory from an earlier
        Raft term is unloaded, which fails its waiting requests.
        """
        if not is_valid_name(name):
            raise GroupError(error_codes.INVALID_GROUP_ID)
        replica = self._broker.local_leader(name.encode())
        if name in self._groups and (replica is None or self._groups[name].term != replica.core.term):
            self._groups.pop(name).close(error_codes.NOT_COORDINATOR)
        if replica is None:
            raise GroupError(error_codes.NOT_COORDINATOR)
        if name not in self._groups:
            self._groups[name] = self._load(name, replica)
        return self._groups[name]

    def _load(self, name: str, replica: Replica) -> Group:
        """Build a group from its stored membership, which determines its protocol. A new group is a classic one."""
        stored = offsets.get_membership(name, replica.state.view("stream"))
        store = partial(self._store_membership, name)
        if stored:
            incremental = msgspec.msgpack.decode(stored, type=StoredIncrementalGroup)
            if incremental.group_epoch:  # A classic group has no such field, so it decodes with the epoch 0.
                return IncrementalGroup(replica.core.term, incremental, store)
        return ConsumerGroup(replica.core.term, stored, store, self._member_numbers)

    def _leader(self, name: str) -> Replica:
        """Return the replica of a group's shard. Raises GroupError unless it leads."""
        if (replica := self._broker.local_leader(name.encode())) is None:
            raise GroupError(error_codes.NOT_COORDINATOR)
        return replica

    async def admit_member(self, name: str, session_timeout_s: float) -> None:
        """Keep native members out of a group. The caller must add its member before it yields to the event loop.

        Raises NativeMembersError if the group has some, and GroupError as `group` does.
        """
        self.group(name)
        try:
            await self._sessions.renew(self._leader(name), name, session_timeout_s)
        except NativeMembersError as error:
            log.warning("refused a Kafka consumer", reason=error.message)  # JoinGroup has no field for a message.
            raise

    async def confirm_member(self, name: str, member_id: str) -> None:
        """Keep native members out of a group for a member's next session timeout. Call this before serving it.

        If they have taken over while no Kafka member reached a coordinator, all Kafka members are removed.
        """
        group = self.group(name)
        if member_id not in group.members:
            return
        timeout_s = SESSION_TIMEOUT_S
        if isinstance(group, ConsumerGroup):
            timeout_s = group.members[member_id].session_timeout_s
        try:
            await self._sessions.renew(self._leader(name), name, timeout_s)
        except NativeMembersError:
            for outdated_id in list(group.members):
                group.expire(outdated_id)

    def has_native_members(self, name: str) -> bool:
        """Return whether the Python client's consumers use a group. Raises GroupError on any but its coordinator."""
        return has_native_members(self._leader(name), name)

    def classic_group(self, name: str, *, is_joining: bool = False) -> ConsumerGroup:
        """Return a group for a request of the classic protocol. Raises GroupError if it uses the other one.

        With `is_joining`, an empty group of the other protocol is converted instead.
        """
        group = self.group(name)
        if isinstance(group, ConsumerGroup):
            return group
        if not is_joining:
            raise GroupError(error_codes.UNKNOWN_MEMBER_ID)
        if group.members:
            raise GroupError(error_codes.INCONSISTENT_GROUP_PROTOCOL)
        classic = ConsumerGroup(group.term, None, partial(self._store_membership, name), self._member_numbers)
        self._replace(name, classic)
        return classic

    def incremental_group(self, name: str, *, is_joining: bool) -> IncrementalGroup:
        """Return a group for a heartbeat of KIP-848. Raises GroupError if it uses the classic protocol.

        With `is_joining`, an empty classic group is converted instead.
        """
        group = self.group(name)
        if isinstance(group, IncrementalGroup):
            return group
        if not is_joining:
            raise GroupError(error_codes.UNKNOWN_MEMBER_ID)
        if group.members:
            message = f"the group {name!r} has members with group.protocol=classic; stop them first"
            raise GroupError(error_codes.GROUP_ID_NOT_FOUND, message)
        incremental = IncrementalGroup(group.term, StoredIncrementalGroup(), partial(self._store_membership, name))
        self._replace(name, incremental)
        return incremental

    def _replace(self, name: str, successor: Group) -> None:
        """Replace an empty group by `successor`, a group of the other protocol, which continues its generations."""
        successor.generation = self._groups[name].generation
        successor.has_stored_members = self._groups[name].has_stored_members
        self._groups[name] = successor

    def new_member_id(self, client_id: str, group: Group) -> str:
        """Return an id that no member has had."""
        return f"{client_id}-{group.term}-{next(self._member_numbers)}"

    def note_membership(self, name: str, member_id: str) -> None:
        """Record that the client of the running request is a member until its session times out."""
        note_holding(f"a membership of group {name}", partial(self.expire_member, name, member_id))

    async def expire_member(self, name: str, member_id: str) -> bool:
        """End a member's session now, which starts a rebalance. Return whether it was a member on this node."""
        with suppress(GroupError):
            if member_id in (group := self.group(name)).members:
                group.expire(member_id)
                return True
        return False

    def group_names(self) -> list[str]:
        """Return the groups with members in memory or with rows in a shard that this node leads.

        Raises GroupError while such a shard is still applying the entries of earlier leaders.
        """
        names = [name for name, group in self._groups.items() if group.members]
        for replica in self._broker.node.shards.replicas.values():
            if replica.leading:
                stored_names = offsets.group_names(replica.state.view("stream"))
                if stored_names and not replica.clock.running:  # entries of earlier leaders are still unapplied
                    raise GroupError(error_codes.COORDINATOR_LOAD_IN_PROGRESS)
                names += stored_names
        return list(dict.fromkeys(names))

    async def exists(self, name: str) -> bool:
        """Return whether a group has members or offsets, or has had members since it was last deleted."""
        group = self.group(name)
        return bool(group.generation or group.members or await self._broker.stream.offsets(name))

    async def delete(self, name: str) -> None:
        """Delete an empty group and its offsets. Raises GroupError if it has members or does not exist."""
        committed = await self._broker.stream.offsets(name)
        group = self.group(name)
        if group.members or self.has_native_members(name):
            raise GroupError(error_codes.NON_EMPTY_GROUP)
        if not (committed or group.generation):
            raise GroupError(error_codes.GROUP_ID_NOT_FOUND)
        group.has_stored_members = False  # Otherwise the next tick would store the group again.
        deletions = [
            StreamOp(kind=StreamOp.OFFSET, name=name, topic=row.topic, partition=row.partition, offset=DELETE_OFFSET)
            for row in committed
        ]
        delete_membership = StreamOp(kind=StreamOp.GROUP, name=name, data=b"")
        await self.write(name, *deletions, delete_membership)
        if name in self._groups and not self._groups[name].members:
            del self._groups[name]

    async def write(self, name: str, *ops: StreamOp) -> None:
        """Replicate `ops` in the shard of the group `name`, and wait until they are applied.

        They are proposed before this yields to the event loop, so the caller's checks of the group still hold. Raises
        GroupError: INVALID_PRODUCER_EPOCH for a fenced producer, and NOT_COORDINATOR for any other failure, so that
        the client looks the coordinator up again and retries.
        """
        replica = self._leader(name)
        results = await propose_locally({replica: StreamCommand(ops=ops)})
        for result in results[replica]:
            if result.error == error_codes.INVALID_PRODUCER_EPOCH:
                raise GroupError(result.error)
            if result.error:
                raise GroupError(error_codes.NOT_COORDINATOR)

    async def _store_membership(self, name: str, data: bytes) -> None:
        """Replicate a group's encoded membership. Raises GroupError as `write` does."""
        await self.write(name, StreamOp(kind=StreamOp.GROUP, name=name, data=data))
        await self._end_session_if_empty(name)

    async def _end_session_if_empty(self, name: str) -> None:
        """Let native members into a group once it has no Kafka members."""
        if not self.group(name).members:
            await self._sessions.end(self._leader(name), name)

    def _tick(self) -> None:
        """Expire the sessions of members, unload empty groups, and schedule the next tick.

        An empty group is unloaded only once its stored membership is empty too.
        """
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        for name in dict.fromkeys([*self._groups, *self._sessions.groups]):
            try:
                group = self.group(name)
            except GroupError:  # another node has become its coordinator
                self._sessions.forget(name)
                continue
            group.advance_time(TICK_S)
            if group.members or name in self._store_tasks:
                continue
            if group.has_stored_members or name in self._sessions.groups:
                self._store_tasks[name] = asyncio.ensure_future(self._store_empty(name))
            else:
                del self._groups[name]

    async def _store_empty(self, name: str) -> None:
        """Replicate that a group has lost its last member, unless a new one has joined since."""
        try:
            with suppress(GroupError):  # the next tick tries again
                group = self.group(name)
                if not group.members and group.has_stored_members:
                    await group.store_departures()
                else:
                    await self._end_session_if_empty(name)
        finally:
            del self._store_tasks[name]

    @asynccontextmanager
    async def wiping_shard(self, replica: Replica) -> AsyncIterator[None]:
        """Unload a shard's groups after a reset, which deletes all user data, has emptied the shard inside the block.

        Members that are still running join again.
        """
        yield
        for name in list(self._groups):
            if self._broker.local_leader(name.encode()) is replica:
                self._sessions.forget(name)
                self._groups.pop(name).close(error_codes.NOT_COORDINATOR)

    def close(self) -> None:
        """Stop, and make every waiting member look for another coordinator."""
        self._timer.cancel()
        for task in self._store_tasks.values():
            task.cancel()
        for group in self._groups.values():
            group.close(error_codes.NOT_COORDINATOR)
        self._groups = {}
