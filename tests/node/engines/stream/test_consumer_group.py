"""Kafka's rebalance protocol: which member gets which partitions, and when it loses them. Tests advance the time."""

import asyncio
from itertools import count

import pytest

from tenfold.node.engines.stream.consumer_group import (
    INITIAL_DELAY_S,
    ConsumerGroup,
    GroupError,
    JoinRequest,
    MemberIdentity,
)
from tenfold.node.engines.stream.error_codes import (
    FENCED_INSTANCE_ID,
    ILLEGAL_GENERATION,
    INCONSISTENT_GROUP_PROTOCOL,
    REBALANCE_IN_PROGRESS,
    UNKNOWN_MEMBER_ID,
)

SESSION_S = 10


class World:
    """Successive coordinators of one group. `stored` survives a failover."""

    def __init__(self):
        self.stored = None
        self.store_error = 0
        self.term = 0
        self.member_numbers = count(1)
        self.fail_over()

    def fail_over(self):
        self.term += 1
        self.group = ConsumerGroup(self.term, self.stored, self.store, self.member_numbers)

    async def store(self, data):
        if self.store_error:
            raise GroupError(self.store_error)
        self.stored = data

    def join(self, member_id="", instance_id="", protocols=("range",)):
        request = JoinRequest(
            identity=MemberIdentity(member_id, instance_id),
            client_id="client",
            host="127.0.0.1",
            protocol_type="consumer",
            protocols=dict.fromkeys(protocols, b"all"),
            session_timeout_s=SESSION_S,
            rebalance_timeout_s=60,
        )
        return asyncio.ensure_future(self.group.join(request))

    def heartbeat(self, member, instance_id=""):
        """Return the error code, or 0."""
        try:
            self.group.heartbeat(MemberIdentity(member.member_id, instance_id), member.generation)
        except GroupError as error:
            return error.code
        return 0

    async def sync(self, member, assignments=None):
        return await self.group.sync(MemberIdentity(member.member_id), member.generation, assignments or {})

    async def finish_joins(self, *joins):
        """End the join phase, and return the result of each join."""
        await asyncio.sleep(0)
        self.group.advance_time(INITIAL_DELAY_S)
        return [await join for join in joins]

    async def rebalance(self, *joins):
        """Finish the joins, and sync. The leader assigns each member its own id."""
        members = await self.finish_joins(*joins)
        leader_last = sorted(members, key=lambda member: len(member.members))  # so that the others have to wait
        assignments = {member_id: member_id.encode() for member_id in member_ids(leader_last[-1])}
        received = await asyncio.gather(*(self.sync(member, assignments) for member in leader_last))
        assert sorted(received) == sorted(assignments.values())
        return members


def member_ids(leader):
    return [member.identity.member_id for member in leader.members]


async def test_a_new_member_starts_a_rebalance_and_each_member_gets_an_assignment():
    world = World()
    (first,) = await world.rebalance(world.join(protocols=("range", "sticky")))
    with pytest.raises(GroupError, match=str(INCONSISTENT_GROUP_PROTOCOL)):
        await asyncio.wait_for(world.join(protocols=("other",)), 5)
    assert world.heartbeat(first) == 0, "a member without a common protocol does not disturb the others"
    second = world.join()
    await asyncio.sleep(0)
    assert world.heartbeat(first) == REBALANCE_IN_PROGRESS
    members = await world.rebalance(world.join(first.member_id), second)
    assert [len(member.members) for member in members] == [2, 0]
    assert {member.generation for member in members} == {first.generation + 1}


async def test_the_members_vote_for_an_assignor():
    world = World()
    leader = world.join(protocols=("range", "sticky"))
    await world.rebalance(leader, *(world.join(protocols=("other", "sticky", "range")) for _ in range(2)))
    assert world.group.protocol == "sticky"


async def test_a_silent_member_loses_its_partitions_and_is_fenced():
    world = World()
    frozen, awake = await world.rebalance(world.join(), world.join())
    for _ in range(SESSION_S + 1):
        assert world.heartbeat(awake) in (0, REBALANCE_IN_PROGRESS)
        world.group.advance_time(1)
    assert world.heartbeat(awake) == REBALANCE_IN_PROGRESS
    assert world.heartbeat(frozen) == UNKNOWN_MEMBER_ID
    (survivor,) = await world.rebalance(world.join(awake.member_id))
    assert world.heartbeat(awake) == ILLEGAL_GENERATION
    assert member_ids(survivor) == [awake.member_id]


async def test_neither_a_failover_nor_a_lost_response_causes_a_rebalance():
    world = World()
    members = await world.rebalance(world.join(), world.join())
    assert await asyncio.wait_for(world.join(members[1].member_id), 5) == members[1]
    world.fail_over()
    for member in members:
        assert world.heartbeat(member) == 0
        assert await world.sync(member) == member.member_id.encode()
    world.fail_over()
    third = world.join()
    await asyncio.sleep(0)
    rejoined = await world.rebalance(*(world.join(member.member_id) for member in members), third)
    assert rejoined[0].generation > members[0].generation
    assert await world.group.leave([MemberIdentity(rejoined[0].member_id)]) == [0]
    world.fail_over()
    assert world.heartbeat(rejoined[1]) == REBALANCE_IN_PROGRESS
    remaining = await world.rebalance(*(world.join(member.member_id) for member in rejoined[1:]))
    assert len(remaining) == 2, "the rebalance does not wait for the member that has left"


async def test_a_static_member_restarts_without_a_rebalance():
    world = World()
    members = await world.rebalance(world.join(instance_id="a"), world.join(instance_id="b"))
    generation = members[0].generation
    for position, instance_id in enumerate("ab"):  # one of them is the leader
        restarted = await world.join(instance_id=instance_id)
        assert (restarted.generation, restarted.members) == (generation, [])
        assert await world.sync(restarted) == members[position].member_id.encode()
        assert world.heartbeat(members[position], instance_id) == FENCED_INSTANCE_ID
        world.fail_over()
        assert world.heartbeat(restarted, instance_id) == 0, "the next coordinator knows the new member id"
        members[position] = restarted
    rejoin = world.join(members[0].member_id, instance_id="a")
    await asyncio.sleep(0)
    assert world.heartbeat(members[1]) == REBALANCE_IN_PROGRESS, "it is still the leader, so its rejoin rebalances"
    rejoin.cancel()


async def test_generations_never_repeat_and_assignments_are_stored_before_they_are_sent():
    world = World()
    (first,) = await world.finish_joins(world.join())
    world.fail_over()
    (member,) = await world.finish_joins(world.join())
    assert member.generation > first.generation, "although the first generation was never stored"
    assignments = {member.member_id: b"all"}
    world.store_error = 16
    with pytest.raises(GroupError, match="16"):
        await world.sync(member, assignments)
    world.store_error = 0
    assert await world.sync(member, assignments) == b"all"


async def test_a_member_can_repeat_a_join_whose_connection_was_lost():
    world = World()
    first, second = await world.rebalance(world.join(), world.join())
    abandoned = world.join(first.member_id)
    await asyncio.sleep(0)
    abandoned.cancel()
    members = await world.rebalance(world.join(first.member_id), world.join(second.member_id))
    assert [member.generation for member in members] == [first.generation + 1] * 2


async def test_a_leader_that_sends_heartbeats_but_no_assignments_is_removed():
    world = World()
    leader, follower = await world.finish_joins(world.join(), world.join())
    waiting = asyncio.ensure_future(world.sync(follower))
    await asyncio.sleep(0)
    for _ in range(61):
        assert world.heartbeat(leader) == 0
        world.group.advance_time(1)
    assert world.heartbeat(leader) == UNKNOWN_MEMBER_ID
    with pytest.raises(GroupError, match=str(REBALANCE_IN_PROGRESS)):
        await waiting


async def test_a_rebalance_does_not_renew_the_session_of_a_silent_member():
    world = World()
    (silent,) = await world.rebalance(world.join())
    world.group.advance_time(SESSION_S - 1)
    newcomer = world.join()
    await asyncio.sleep(0)
    world.group.advance_time(2)
    assert silent.member_id not in world.group.members
    await world.rebalance(newcomer)
