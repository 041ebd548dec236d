"""The incremental rebalance protocol (KIP-848) and its assignors."""

from collections import Counter
from random import Random

import msgspec
import pytest

from tenfold.node.engines.stream import error_codes
from tenfold.node.engines.stream.assignors import TopicLayout, assign_ranges, assign_uniformly
from tenfold.node.engines.stream.consumer_group import GroupError, MemberIdentity
from tenfold.node.engines.stream.incremental_group import (
    JOIN,
    LEAVE,
    LEAVE_TEMPORARILY,
    SESSION_TIMEOUT_S,
    Heartbeat,
    IncrementalGroup,
    IncrementalState,
    StoredIncrementalGroup,
)

TOPICS = frozenset(("a", "b"))
REBALANCE_TIMEOUT_S = 3.0


class World:
    """A group, its stored copy, and the catalog."""

    def __init__(self):
        self.catalog = {"a": TopicLayout(b"A", 4), "b": TopicLayout(b"B", 2)}
        self.stored = msgspec.msgpack.encode(StoredIncrementalGroup())
        self.fail_over()

    def fail_over(self):
        async def store(data):
            self.stored = data

        self.group = IncrementalGroup(1, msgspec.msgpack.decode(self.stored, type=StoredIncrementalGroup), store)


class Consumer:
    """A client that applies each assignment at once, and repeats all fields after a lost response."""

    def __init__(self, world, name, instance_id="", **subscription):
        self.world = world
        self.identity = MemberIdentity(name, instance_id)
        self.subscription = subscription or {"topics": TOPICS}
        self.epoch = JOIN
        self.owned = frozenset()
        self.is_unsure = True

    async def beat(self, *, loses_response=False):
        fields = {"rebalance_timeout_s": REBALANCE_TIMEOUT_S, **self.subscription} if self.is_unsure else {}
        request = Heartbeat(self.identity, self.epoch, owned=self.owned, **fields)
        result = await self.world.group.heartbeat(request, self.world.catalog)
        self.is_unsure = loses_response
        if not loses_response:
            self.epoch = result.epoch
            self.owned = self.owned if result.assigned is None else result.assigned
        return self

    async def leave(self, epoch=LEAVE):
        await self.world.group.heartbeat(Heartbeat(self.identity, epoch), None)


async def settle(*consumers):
    for _ in range(4):
        for consumer in consumers:
            await consumer.beat()


def commit_error(check, identity, epoch):
    try:
        check(identity, epoch)
    except GroupError as error:
        return error.code
    return 0


@pytest.mark.parametrize("seed", range(20))
async def test_no_partition_has_two_owners_despite_lost_responses_and_failovers(seed):
    random = Random(seed)
    world = World()
    consumers = [Consumer(world, "first")]
    for step in range(150):
        draw = random.random()
        consumer = random.choice(consumers)
        if draw < 0.08:
            consumers.append(Consumer(world, f"m{step}"))
        elif draw < 0.12 and len(consumers) > 1 and consumer.epoch:
            consumers.remove(consumer)
            await consumer.leave()
        elif draw < 0.2:
            world.fail_over()
        elif draw < 0.22:
            world.catalog = world.catalog | {"b": TopicLayout(b"B", world.catalog["b"].partition_count + 1)}
        else:
            await consumer.beat(loses_response=random.random() < 0.2)
        owners = Counter(partition for consumer in consumers for partition in consumer.owned)
        assert set(owners.values()) <= {1}
    await settle(*consumers)
    loads = [len(consumer.owned) for consumer in consumers]
    assert sum(loads) == 4 + world.catalog["b"].partition_count and max(loads) - min(loads) <= 1
    assert world.group.state is IncrementalState.STABLE


async def test_a_member_commits_while_it_gives_partitions_up_and_is_fenced_afterwards():
    world = World()
    first = await Consumer(world, "first").beat()
    old_epoch = first.epoch
    second = await Consumer(world, "second").beat()
    await first.beat()
    assert (len(first.owned), len(second.owned), first.epoch) == (3, 0, old_epoch)
    assert not commit_error(world.group.check_commit, first.identity, old_epoch)
    await settle(first, second)
    group = world.group
    assert commit_error(group.check_commit, first.identity, old_epoch) == error_codes.STALE_MEMBER_EPOCH
    assert commit_error(group.check_transactional_commit, first.identity, old_epoch) == error_codes.ILLEGAL_GENERATION
    assert commit_error(group.check_commit, MemberIdentity(""), -1) == error_codes.UNKNOWN_MEMBER_ID
    first.epoch = old_epoch
    first.owned |= second.owned
    with pytest.raises(GroupError, match=str(error_codes.FENCED_MEMBER_EPOCH)):
        await first.beat()


async def test_a_member_is_removed_if_it_keeps_a_partition_or_is_silent():
    world = World()
    await Consumer(world, "stuck").beat()
    stuck = Consumer(world, "stuck")
    stuck.epoch = world.group.generation
    stuck.owned = world.group.members["stuck"].assigned
    other = await Consumer(world, "other").beat()
    await stuck.beat(loses_response=True)
    world.group.advance_time(REBALANCE_TIMEOUT_S + 0.1)
    assert list(world.group.members) == ["other"] and len((await other.beat()).owned) == 6
    world.group.advance_time(SESSION_TIMEOUT_S + 0.1)
    assert world.group.state is IncrementalState.EMPTY


async def test_a_static_member_gets_its_partitions_back_without_a_rebalance():
    world = World()
    static, other = Consumer(world, "old", "i"), Consumer(world, "other")
    await settle(static, other)
    with pytest.raises(GroupError, match=str(error_codes.UNRELEASED_INSTANCE_ID)):
        await Consumer(world, "new", "i").beat()
    await static.leave(LEAVE_TEMPORARILY)
    successor = await Consumer(world, "new", "i").beat()
    assert (successor.epoch, successor.owned) == (static.epoch, static.owned)
    with pytest.raises(GroupError, match=str(error_codes.FENCED_INSTANCE_ID)):
        await static.beat()


async def test_a_pattern_follows_the_catalog_and_an_invalid_one_changes_nothing():
    world = World()
    with pytest.raises(GroupError, match=str(error_codes.INVALID_REGULAR_EXPRESSION)):
        await Consumer(world, "m", pattern="(").beat()
    assert not world.group.members
    consumer = await Consumer(world, "m", pattern="b|(x+)+y").beat()
    world.catalog = {"xy": TopicLayout(b"Y", 1), "x" * 200: TopicLayout(b"X", 1), "bb": TopicLayout(b"C", 1)}
    await settle(consumer)
    assert consumer.owned == {(b"Y", 0)}


@pytest.mark.parametrize("member_count", range(1, 8))
def test_a_new_member_takes_its_share_and_nothing_else_moves(member_count):
    topics = [TopicLayout(b"A", 13), TopicLayout(b"B", 8)]
    members = [f"m{number}" for number in range(member_count)]
    before = assign_uniformly(dict.fromkeys(topics, members), {})
    after = assign_uniformly(dict.fromkeys(topics, (*members, "new")), before)
    assert {owner for partition, owner in after.items() if owner != before[partition]} == {"new"}
    loads = Counter(after.values()).values()
    assert sum(loads) == 21 and max(loads) - min(loads) <= 1


def test_ranges_give_a_member_the_same_numbers_in_each_topic():
    owners = assign_ranges({TopicLayout(topic_id, 3): ["x", "y"] for topic_id in (b"A", b"B")}, {})
    assert "".join(owners.values()) == "xxyxxy"
