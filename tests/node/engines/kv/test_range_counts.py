"""Cached counts are exact after any writes, and save nearly all reads."""

import math
from random import Random

import pytest

from tenfold.node.engines.kv.range_counts import RANGE_KEYS_MAX, WRITES_MAX_FLOOR, RangeCounts
from tenfold.proto.gen.kv_pb2 import KvCommand, KvOp, KvTransaction
from tests.node.replication.state_machine.shard_world import ShardWorld, increment, put, tiny


class SetView:
    """A view of empty values that counts the keys that are read."""

    def __init__(self, keys=()):
        self.keys = {b"d" + key for key in keys}
        self.reads = 0

    def scan(self, start, end):
        for key in sorted(key for key in self.keys if start <= key < end):
            self.reads += 1
            yield key, b""


def count_in_pages(counts, view, start, end, reads_max):
    total = 0
    while start is not None:
        keys, start = counts.count(view, start, end, reads_max)
        total += keys
    return total


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 10))])
def test_counts_and_ranks_match_a_set_after_random_writes(seed):
    random = Random(seed)
    view = SetView()
    counts = RangeCounts(b"d", b"e", range_keys_max=4)
    for step in range(300):
        written = [b"%02d" % random.randrange(100) for _ in range(random.randrange(6))]
        change = view.keys.update if step % 100 < 50 else view.keys.difference_update
        change(b"d" + key for key in written)
        if counts.is_in_use:
            counts.invalidate(written)
        start, end = random.choice([(b"d", b"e"), sorted(b"d%d" % random.randrange(100) for _ in range(2))])
        expected = sorted(key for key in view.keys if start <= key < end)
        assert count_in_pages(counts, view, start, end, random.randrange(1, 30)) == len(expected)
        rank = random.randrange(len(expected) + 1)
        assert counts.key_at(view, start, end, rank) == [*expected, None][rank]


@pytest.mark.parametrize(("start", "end", "expected"), [(b"d", b"e", 5000), (b"d1", b"d4", 3000)])
def test_a_second_count_reads_only_the_changed_range_and_the_ends(start, end, expected):
    view = SetView(b"%04d" % number for number in range(5000))
    counts = RangeCounts(b"d", b"e")
    assert counts.count(view, start, end, math.inf).keys == expected
    view.keys.add(b"d2500+")
    counts.invalidate([b"2500+"])
    view.reads = 0
    assert counts.count(view, start, end, math.inf).keys == expected + 1
    assert view.reads < 3 * RANGE_KEYS_MAX


def test_a_count_without_new_writes_reads_nothing():
    view = SetView([b"a", b"b"])
    counts = RangeCounts(b"d", b"e")
    for written in ([], [b"a"], []):
        counts.invalidate(written)
        view.reads = 0
        assert counts.count(view, b"d", b"e", math.inf).keys == 2
    assert view.reads == 0


def test_the_cache_does_not_grow_while_the_keys_move_on():
    view = SetView()
    counts = RangeCounts(b"d", b"e", range_keys_max=4)
    for number in range(20, 1000):
        view.keys.add(b"d%04d" % number)
        view.keys.discard(b"d%04d" % (number - 20))
        counts.invalidate([b"%04d" % number, b"%04d" % (number - 20)])
        counts.count(view, b"d", b"e", math.inf)
    assert len(counts._counts) < 20


def test_writes_are_not_tracked_for_long_after_the_last_count():
    counts = RangeCounts(b"d", b"e")
    counts.count(SetView(), b"d", b"e", math.inf)
    assert counts.is_in_use
    counts.invalidate([b"key"] * (WRITES_MAX_FLOOR + 1))
    assert not counts.is_in_use


def test_the_machine_reports_every_kind_of_change():
    world = ShardWorld(tiny(scan_count_keys_max=100))

    def count():
        return world.scan(count_only=True).count

    assert count() == 0
    world.batch(put(b"a"), put(b"b"))
    assert count() == 2
    world.kv(KvCommand(transaction=KvTransaction(then_ops=[increment(b"c", 1), put(b"d", ttl_ms=1)])))
    assert count() == 4
    world.batch(KvOp(kind=KvOp.DELETE, key=b"a"))
    assert count() == 3
    world.time_ms += 1
    world.pulse()
    assert count() == 2
    view = world.views["kv"]
    view.delete(b"db")  # as a snapshot would
    world.applier.machines["kv"].load(view)
    assert count() == 1
