"""Tests that the change feed has no gaps or duplicates, drops its oldest records first, and survives a restart."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.replication.state_machine.feed import Feed
from tenfold.proto.gen.kv_pb2 import KvCommand
from tests.node.replication.state_machine.shard_world import ShardWorld, drawn_limits, kv_request, put, tiny


def feed_of(limits, view):
    feed = Feed(limits)
    feed.load(view)
    return feed


def read_all(feed, after, start=b"", end=b"", bytes_max=1, service="kv"):
    """Read page by page, as a watch does."""
    events = []
    while after < feed.last_index:
        page, resume_index = feed.read(after, start, end, bytes_max, service)
        assert resume_index > after, "every read makes progress"
        assert all(after < event[0] <= resume_index for event in page)
        events += page
        after = resume_index
    return events


def without_duplicate_keys(groups):
    """Remove repeated keys, because an entry changes each key of a service at most once."""
    seen = set()
    result = []
    for name, changes in groups:
        fresh = {key: event for key, event in changes if (name, key) not in seen}
        seen.update((name, key) for key in fresh)
        if fresh:
            result.append((name, list(fresh.items())))
    return result


KEY = st.sampled_from([b"", b"a", b"ab", b"b", b"\xff"])
EVENT = st.binary(max_size=60) | st.just(bytes(600))  # The second makes a record large enough to be indexed.
GROUP = st.tuples(st.sampled_from(["kv", "meta", "lock"]), st.lists(st.tuples(KEY, EVENT), min_size=1, max_size=4))


@given(
    limits=drawn_limits(),
    entries=st.lists(st.tuples(st.integers(1, 3), st.lists(GROUP, min_size=1, max_size=3), st.booleans()), max_size=60),
    start=KEY,
    end=KEY,
    bytes_max=st.sampled_from([1, 30, 300, 10**6]),
    service=st.sampled_from(["kv", "lock", "none"]),
)
def test_resuming_above_the_floor_returns_each_change_once(limits, entries, start, end, bytes_max, service):
    view = ShardWorld(limits).state.view("feed")
    feed = feed_of(limits, view)
    history = []
    index = 0
    for gap, groups, restarted in entries:
        index += gap
        groups = without_duplicate_keys(groups)
        feed.append(index, groups)
        history += [(index, name, key, event) for name, changes in groups for key, event in changes]
        if restarted:
            feed = feed_of(limits, view)
        feed.check_invariants(view)
    for after in range(index + 2):
        if after < feed.floor:
            with pytest.raises(TenfoldError) as raised:
                feed.read(after, start, end, bytes_max, service)
            assert raised.value.code is Code.COMPACTED and raised.value.details == {"floor": feed.floor}
        else:
            expected = [
                e for e in history if e[0] > after and e[1] == service and start <= e[2] and (not end or e[2] < end)
            ]
            assert read_all(feed, after, start, end, bytes_max, service) == expected
    records = len({event[0] for event in history if event[0] > feed.floor})
    assert records <= limits.feed_records_max
    assert feed.last_index == index


def test_a_watcher_that_keeps_up_is_never_compacted():
    world = ShardWorld(tiny(feed_bytes_max=256, feed_records_max=4))
    after = 0
    for number in range(50):
        world.put(b"k%d" % number, b"v" * (1000 if number % 7 == 0 else 10))
        events, after = world.applier.feed.read(after, b"", b"", 1, "kv")
        assert [(index, key) for index, _, key, _ in events] == [(world.index, b"k%d" % number)]
    assert world.applier.feed.floor > 40


def test_a_watcher_near_the_end_does_not_scan_the_view():
    world = ShardWorld(tiny(feed_records_max=32, feed_bytes_max=4096, feed_tail_bytes_max=256), checked=False)
    world.put(b"unread")
    assert not world.applier.feed._tail, "a feed without a reader caches nothing"
    assert len(read_all(world.applier.feed, 0)) == 1
    for number in range(19):
        world.put(b"k%d" % number)
    view = world.views["feed"]
    view.reset()
    assert len(read_all(world.applier.feed, world.index - 2)) == 2
    assert read_all(world.applier.feed, world.index) == []
    assert (view.scans, view.gets) == (0, 0)
    assert len(read_all(world.applier.feed, 0, bytes_max=10**6)) == 20
    assert 0 < view.gets < 20


def test_an_entry_leaves_one_record_only_if_it_changes_something():
    world = ShardWorld(tiny(feed_records_max=32, feed_bytes_max=4096), checked=False)
    session = world.open()
    view = world.views["feed"]
    world.entry(kv_request(KvCommand(ops=[put(b"a")]), session, 1), kv_request(KvCommand(ops=[put(b"b"), put(b"c")])))
    assert view.puts == len(view.pairs) == 1
    world.entry(kv_request(KvCommand(ops=[put(b"a")]), session, 1))  # a duplicate
    world.pulse()
    assert view.puts == 1
    assert [key for _, _, key, _ in read_all(world.applier.feed, 0)] == [b"a", b"b", b"c"]


def test_changing_a_key_twice_in_one_entry_breaks_an_invariant():
    limits = tiny()
    view = ShardWorld(limits).state.view("feed")
    feed = feed_of(limits, view)
    feed.append(1, [("kv", [(b"k", b"1"), (b"k", b"2")])])
    with pytest.raises(AssertionError, match="changes a key twice"):
        feed.check_invariants(view)
