"""Native consumer groups: only the owner of a partition can commit, and assignments are even and sticky."""

import random

import pytest

from tenfold.proto.gen.stream_group_pb2 import GroupAnswer, GroupOp, GroupPart, GroupQuery, GroupResult
from tenfold.proto.gen.stream_group_pb2 import GroupRow as Row
from tenfold.proto.gen.stream_group_pb2 import GroupTopic as Topic
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp
from tests.node.engines.database.store_world import StoreWorld


class World(StoreWorld):
    def __init__(self):
        super().__init__("stream")

    def do(self, kind, member="", *parts, **fields):
        result = self.run(GroupOp(kind=kind, member=member, parts=parts, **fields))
        assert not result.code, result.message
        return GroupResult.FromString(result.results[0])

    def beat(self, member, **topics):
        """Send a heartbeat. Return the partitions by number for one topic (by default `t`), or by topic for several."""
        request = [Topic(topic=name, partitions=size) for name, size in (topics or {"t": 4}).items()]
        parts = self.do(GroupOp.BEAT, member, silent_ms=1000, topics=request).parts
        return {part.topic if len(topics) > 1 else part.partition: part for part in parts}

    def commit(self, member, *parts):
        """Commit, and return the positions of the partitions that the member has lost."""
        return self.do(GroupOp.COMMIT, member, *parts).lost

    def release_revoked(self, member, owned):
        assert not self.commit(member, *(commit_of(part, leaving=True) for part in owned.values() if part.leaving))

    def offsets(self):
        """Return the offsets that the last commit stored for Kafka clients."""
        ops = [StreamCommand.FromString(body).ops[0] for name, _, body in self.leader.puts if name == "stream"]
        assert all(op.kind == StreamOp.OFFSET and op.name == "k" for op in ops)
        return [(op.topic, op.partition, op.offset) for op in ops]

    def state(self):
        return GroupAnswer.FromString(self.ask(GroupQuery()))

    def rows(self, **fields):
        return GroupAnswer.FromString(self.ask(GroupQuery(kind=GroupQuery.ROWS, **fields)))


def commit_of(part, **fields):
    return GroupPart(topic=part.topic, partition=part.partition, epoch=part.epoch, **fields)


# -- assignment --------------------------------------------------------------------------------------------------------


def test_a_member_that_expires_or_leaves_loses_its_partitions_and_is_fenced():
    world = World()
    old = world.beat("a")
    world.now_ms += 10_000
    assert not world.commit("a", commit_of(old[0], offset=3)), "no other member has taken over"
    assert old == world.beat("a")
    for _ in range(2):
        world.now_ms += 900
        new = world.beat("b")
    assert new.keys() == old.keys(), "the session of a has expired"
    assert world.commit("a", *(commit_of(part, offset=7) for part in old.values())) == [0, 1, 2, 3]
    assert not world.offsets()
    assert not world.beat("a"), "b must release partitions first"
    assert not world.do(GroupOp.LEAVE, "b", commit_of(new[1], offset=5)).lost
    assert world.offsets() == [("t", 1, 5)]
    assert world.commit("b", commit_of(new[1], offset=4)), "a commit after leaving is rejected"
    last = world.beat("a")
    assert last.keys() == old.keys() and last[0].epoch > new[0].epoch > old[0].epoch


@pytest.mark.long
def test_assignments_become_even_and_few_partitions_move():
    """The partition count also grows and shrinks."""
    world = World()
    rng = random.Random(1)
    members = {}
    owned = {}
    for turn in range(40):
        name = f"m{rng.randrange(8)}"
        size = 12 + turn // 10 % 3
        if members.pop(name, None) is None:
            members[name] = {}
        elif rng.random() < 0.5:
            world.do(GroupOp.LEAVE, name)
        else:  # its session expires
            for _ in range(2):
                world.now_ms += 600
                for member in members:
                    world.beat(member, t=size)
        for _ in range(3):
            for member in members:
                world.release_revoked(member, world.beat(member, t=size))
        members = {member: world.beat(member, t=size) for member in members}
        counts = [len(parts) for parts in members.values()]
        before = owned
        owned = {number: member for member, parts in members.items() for number in parts}
        assert sum(counts) == len(owned) == (size if members else 0), "every partition has one owner"
        assert max(counts, default=0) - min(counts, default=0) <= 1
        moved = sum(owned.get(number) != member for number, member in before.items() if member in members)
        assert moved <= size // max(1, len(members)) + 2, "more partitions moved than the new member needed"


def test_small_topics_are_spread_and_assigned_only_to_subscribers():
    world = World()
    topics = {f"t{number}": 1 for number in range(40)}
    for _ in range(3):
        assignments = [world.beat("a", **topics), world.beat("b", **topics, more=1)]
        for member, owned in zip("ab", assignments, strict=True):
            world.release_revoked(member, owned)
    assert sum(map(len, assignments)) == 41 and min(map(len, assignments)) > 10
    assert "more" in assignments[1]


# -- stored state ------------------------------------------------------------------------------------------------------


def test_a_commit_stores_state_and_offset_together_for_owned_partitions_only():
    world = World()
    first, second, *_ = world.beat("a").values()
    rows = Row(name=b"x", value=b"1", news=True), Row(name=b"y", value=b"2")
    second.epoch -= 1
    other = commit_of(second, offset=9, rows=[Row(name=b"z", value=b"3")])
    assert world.commit("a", commit_of(first, offset=5, about=b"here", rows=rows), other) == [1]
    assert world.offsets() == [("t", 0, 5)]
    assert [(row.name, row.value, row.partition) for row in world.rows().rows] == [(b"x", b"1", 0), (b"y", b"2", 0)]
    assert world.beat("a")[0].about == b"here"
    world.commit("a", commit_of(first, rows=[Row(name=b"x")]))
    assert not world.offsets(), "the commit had no offset"
    assert [row.name for row in world.rows().rows] == [b"y"]


@pytest.mark.parametrize("beat", [GroupOp.BEAT, GroupOp.KAFKA_BEAT])
def test_an_offset_is_set_from_outside_only_while_the_group_has_no_members(beat):
    """Kafka answers such a commit with UNKNOWN_MEMBER_ID unless the group is empty."""
    world = World()
    world.do(beat, "a", silent_ms=1000, topics=[Topic(topic="t", partitions=1)])
    part = GroupPart(topic="t", offset=7)
    assert "is in use by" in world.run(GroupOp(kind=GroupOp.SET_OFFSETS, parts=[part])).message
    world.now_ms += 10_000
    world.do(GroupOp.SET_OFFSETS, "", part)
    assert world.offsets() == [("t", 0, 7)]


def test_a_changed_row_stays_undelivered_until_its_latest_version_is_acknowledged():
    """It is returned together with the other partitions' rows of the same name."""
    world = World()
    pages = []
    first, second = world.beat("a", t=2).values()
    world.commit("a", commit_of(second, rows=[Row(name=b"x", value=b"0"), Row(name=b"y", value=b"0")]))
    for value in (b"1", b"2"):
        world.commit("a", commit_of(first, rows=[Row(name=b"x", value=value, news=True)]))
        pages.append(world.rows(news=True).rows)
        assert [(row.name, row.partition) for row in pages[-1]] == [(b"x", 0), (b"x", 1)]
    for (row, _), remaining in zip(pages, (2, 0), strict=True):
        world.do(GroupOp.GIVEN, rows=[Row(name=b"x", number=row.number)])
        assert len(world.rows(news=True).rows) == remaining


def test_a_full_page_of_undelivered_rows_says_whether_more_follow():
    world = World()
    (part,) = world.beat("a", t=1).values()
    world.commit("a", commit_of(part, rows=[Row(name=name, value=b"0", news=True) for name in (b"x", b"y")]))
    pages = [world.rows(news=True, count=count) for count in (1, 2)]
    assert [(len(page.rows), page.more) for page in pages] == [(1, True), (2, False)]


def test_a_page_never_splits_the_rows_of_a_name():
    world = World()
    for part in world.beat("a").values():
        world.commit("a", commit_of(part, rows=[Row(name=name, value=b"") for name in (b"a", b"b", b"c")]))
    for request, name, more in ({}, b"a", True), ({"first": b"a\0", "last": b"c"}, b"b", False):
        page = world.rows(count=1, **request)
        assert ([row.name for row in page.rows], page.more) == ([name] * 4, more)
    assert len(world.rows(topic="t", partition=2).rows) == 3


def test_forget_deletes_one_topic_or_the_whole_group():
    world = World()
    owned = world.beat("a", t=1, u=1)
    rows = [Row(name=b"%d" % number, value=b"") for number in range(1500)]
    assert not world.commit("a", *(commit_of(part, offset=5, rows=rows) for part in owned.values()))
    for topics, remaining in ([Topic(topic="t", partitions=1)], {"u"}), ([], set()):
        assert world.do(GroupOp.FORGET, topics=topics).has_more
        assert {offset for _, _, offset in world.offsets()} == {-1}
        while world.do(GroupOp.FORGET, topics=topics).has_more:
            pass
        assert {row.topic for row in (*world.state().parts, *world.rows().rows)} == remaining
    assert world.commit("a", commit_of(owned["t"], offset=6))
    assert world.beat("a")[0].epoch > owned["t"].epoch


def test_names_that_kafka_clients_cannot_use_are_rejected():
    for topic, key, field in ("no/name", b"k", "topic"), ("t", b"\xff", "group"), ("t", b"a\0b", "group"):
        request = GroupOp(kind=GroupOp.BEAT, member="a", silent_ms=1000, topics=[Topic(topic=topic, partitions=1)])
        assert field in World().run(request, key=key).message
