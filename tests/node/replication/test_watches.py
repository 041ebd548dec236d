"""Tests that a watch wakes only for its own keys, sees each change once, and stays above the feed's floor."""

import asyncio
from collections import Counter
from contextlib import aclosing
from dataclasses import replace
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT, MIB
from tenfold.node.replication.state_machine import feed_records
from tenfold.node.replication.watches import INDEXED_RECORDS_S, UNREAD_SPANS_MAX, Watch, Watches, common_prefix
from tenfold.proto.gen import kv_pb2, meta_pb2, node_pb2
from tests.node.cluster_world import FAST, ClusterWorld, Context, first_replica
from tests.node.replication.state_machine.shard_world import ShardWorld, put
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time

KEY = st.lists(st.integers(252, 255), max_size=3).map(bytes)  # Few keys, so that ranges overlap.


class Reader:
    """Reads a watch in the background. Without `end`, it watches only the key `start`."""

    def __init__(self, node, start=b"", end=None, **fields):
        self.start, self.end = start, start + b"\0" if end is None else end
        self.events = []
        self.index = 0
        request = node_pb2.WatchRequest(shard=1, shard_version=1, start=start, end=self.end, **fields)
        self.task = asyncio.ensure_future(self._read(node.service.watch(request, Context())))

    async def _read(self, replies):
        async with aclosing(replies):
            async for reply in replies:
                assert not reply.code, reply
                self.index = reply.index
                self.events += [(event.version, event.key) for event in map(kv_pb2.KvEvent.FromString, reply.events)]


async def cancel(*readers):
    for watch in readers:
        watch.task.cancel()
    for result in await asyncio.gather(*[watch.task for watch in readers], return_exceptions=True):
        assert isinstance(result, asyncio.CancelledError), result


async def test_a_change_wakes_only_the_watches_of_its_key(monkeypatch):
    async with ClusterWorld(nodes=1) as world:
        await world.put(b"first", b"")
        leader = await world.wait_for_leader()
        replica, keys = first_replica(leader), [b"w-%02d" % number for number in range(50)]
        readers = [Reader(leader, key, from_now=True) for key in keys]
        await world.until(lambda: sum(watch.waiter is not None for watch in replica.watches) == 50, "all wait")
        read, pages = replica.applier.feed.read_spans, Counter()

        def counted(after, start, *more):
            pages[start] += 1
            return read(after, start, *more)

        monkeypatch.setattr(replica.applier.feed, "read_spans", counted)
        for number in range(100):
            last = (await world.put(keys[7], b"%d" % number)).index
        await world.until(lambda: len(readers[7].events) == 100, "all events arrive")
        await world.until(lambda: all(watch.index >= last for watch in readers), "all get a progress notification")
        assert set(pages) == {keys[7]} and pages[keys[7]] <= 100, "no other watch has read the feed"
        assert all(not watch.events for watch in readers if watch is not readers[7])
        await cancel(*readers)
        assert not replica.watches and replica.watches._timer is None


async def test_a_watch_survives_the_compaction_of_other_keys_changes():
    """Progress notifications keep its position current, so it can also resume at a new leader."""
    async with ClusterWorld(limits=replace(FAST, feed_records_max=16, prefer_after_ms=60_000)) as world:
        await world.put(b"first", b"")
        leader = await world.wait_for_leader()
        reader = Reader(leader, b"own", from_now=True)
        await world.until(lambda: any(watch.waiter for watch in first_replica(leader).watches), "it waits")
        begun, feed = reader.index, first_replica(leader).applier.feed
        await asyncio.gather(*[world.put(b"busy", b"%d" % number) for number in range(40)])
        assert feed.floor > begun
        changes = [((await world.put(b"own", b"1")).index, b"own")]
        await world.until(lambda: reader.events == changes, "its own change arrives")
        for number in range(60):
            await world.put(b"busy", b"%d" % number)
        await world.until(lambda: reader.index >= feed.last_index, "it gets a progress notification")
        await cancel(reader)
        lost = node_pb2.WatchRequest(shard=1, shard_version=1, after_index=begun)
        async with aclosing(leader.service.watch(lost, Context())) as watch:
            assert (await anext(watch)).code == Code.COMPACTED, "the first reply is the error"
        await world.crash(leader.config.node, keep=True)
        resumed = Reader(await world.wait_for_leader(), b"own", after_index=reader.index)
        changes = [((await world.put(b"own", b"2")).index, b"own")]
        await world.until(lambda: resumed.events == changes, "the change arrives")
        await cancel(resumed)


async def test_a_map_change_during_a_reply_is_sent_next(world):
    node = await world.wait_for_leader()
    watch = node.service.watch_map(node_pb2.MapRequest(), Context())
    newer = meta_pb2.ShardMap()
    newer.CopyFrom(await anext(watch))
    newer.epoch += 10
    await node.map.update(newer)
    assert (await anext(watch)).epoch == newer.epoch


@pytest.mark.parametrize(
    "start, end, prefix",
    [
        (b"k", b"k\0", b"k"),
        (b"user:1", b"user:2", b"user:1"),
        (b"a" + bytes(8), b"a" + bytes(8) + b"\xff" * 9, b"a" + bytes(8)),
        (b"a", b"", b""),
        (b"", b"", b""),
    ],
)
def test_the_common_prefix_of_a_range(start, end, prefix):
    assert common_prefix(start, end) == prefix


SERVICE = st.sampled_from(["kv", "lock"])


@given(
    ranges=st.lists(st.tuples(SERVICE, KEY, KEY), min_size=1, max_size=12),
    entries=st.lists(st.tuples(SERVICE, st.lists(KEY, min_size=1, max_size=3)), max_size=20),
    removed=st.sets(st.integers(0, 11)),
)
async def test_the_unread_indexes_match_a_full_scan(ranges, entries, removed):
    watches = Watches()
    begun = [watches.add(*key_range, range(0)) for key_range in ranges]
    for number in sorted(removed & set(range(len(begun)))):
        watches.remove(begun[number])
    for index, (service, keys) in enumerate(entries, 1):
        watches.on_changes(index, [(service, [(key, b"") for key in keys])])
    for number, (watch, (service, start, end)) in enumerate(zip(begun, ranges, strict=True)):
        matching = [
            index
            for index, (name, keys) in enumerate(entries, 1)
            if name == service and any(start <= key and (not end or key < end) for key in keys)
        ]
        assert [index for span in watch.unread for index in span] == ([] if number in removed else matching)
        assert (watch in watches._to_wake) == bool(watch.unread)
        if number not in removed:
            watches.remove(watch)
    assert not watches and not watches._by_prefix and not watches._prefix_lengths and not watches._to_wake


def watched_shard():
    shard, watches = ShardWorld(DEFAULT, checked=False), Watches()
    shard.applier.feed.listeners.append(watches.on_changes)
    return shard, watches


@pytest.mark.parametrize("batch_size", [1, 100])
async def test_the_watches_of_separate_keys_decode_each_record_once(monkeypatch, batch_size):
    shard, watches = watched_shard()
    keys = [b"%d" % number for number in range(100)]
    for key in keys:
        watches.add("kv", key, key + b"\0", range(0))
    for first in range(0, 100, batch_size):
        shard.batch(*map(put, keys[first : first + batch_size]))
    monkeypatch.setattr(feed_records, "_groups", decoded := Mock(wraps=feed_records._groups))
    for watch in watches:
        events, index = watches.read_page(watch, shard.applier.feed, MIB)
        assert ([key for _, _, key, _ in events], index, watch.unread) == ([watch.start], shard.index, [])
    assert decoded.call_count == 100 // batch_size
    await advance_time(2 * INDEXED_RECORDS_S)
    assert not shard.applier.feed._indexed


async def test_an_entry_examines_a_watch_once_however_many_of_its_keys_change(monkeypatch):
    shard, watches = watched_shard()
    for prefix in [b"a"] * 5 + [b"b"] * 50:
        watches.add("kv", prefix, prefix + b"\xff", range(0))
    monkeypatch.setattr(Watch, "covers_any", examined := Mock(return_value=True))
    shard.batch(*(put(b"a%d" % number) for number in range(20)))
    assert examined.call_count == 5


async def test_a_slow_watch_needs_little_memory_and_misses_nothing():
    shard, watches = watched_shard()
    watch = watches.add("kv", b"own", b"own\0", range(0))
    versions = [shard.put(key) for key in [b"own", b"other"] * 2 * UNREAD_SPANS_MAX][::2]
    assert len(watch.unread) == UNREAD_SPANS_MAX
    seen = []
    while watch.unread:
        seen += watches.read_page(watch, shard.applier.feed, 4000)[0]
    assert [index for index, *_ in seen] == versions
