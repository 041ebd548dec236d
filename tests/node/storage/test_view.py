"""A shard's state: the overlay, the header, and ownership by one replica id."""

import asyncio
import random
from copy import deepcopy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.cluster.ports import StateDamaged
from tenfold.node.storage.layout import configuration_key, data_prefix, header_key
from tenfold.node.storage.memory import CrashableState, MemoryState
from tenfold.node.storage.view import NodeState, ShardState, StateBatch
from tests.node.storage.storage_world import JOINT, drive

KEYS = st.binary(max_size=3)
STEPS = st.lists(
    st.tuples(st.sampled_from(["put", "put", "put", "delete", "write", "scan", "reverse"]), KEYS, KEYS), max_size=40
)


@given(STEPS)
def test_a_view_is_an_ordered_map_over_overlay_and_engine(steps):
    engine = MemoryState()
    batch = StateBatch()
    node = NodeState(engine)
    views = {
        name: ShardState(engine, shard, batch, 11).view(name) for shard, name in ((1, "kv"), (1, "kva"), (2, "lock"))
    }
    models = {name: {} for name in views}
    for number, (action, key, other) in enumerate(steps):
        name = sorted(views)[(len(key) + number) % 3]
        view = views[name]
        model = models[name]
        if action == "put":
            view.put(key, other)
            model[key] = other
        elif action == "delete":
            view.delete(key)
            model.pop(key, None)
        elif action == "write":
            assert node.write_batch(batch) and not batch
        else:
            result = list(view.scan(key, other, reverse=action == "reverse"))
            expected = sorted((k, v) for k, v in model.items() if key <= k and (k < other or not other))
            assert result == (expected[::-1] if action == "reverse" else expected)
    for name, view in views.items():
        assert dict(view.scan(b"", b"")) == models[name]
        assert all(view.get(key) == value for key, value in models[name].items()) and view.get(b"none such") is None


def test_a_new_key_that_its_batch_deletes_again_never_reaches_the_engine():
    engine, batch = MemoryState(), StateBatch()
    node, view = NodeState(engine), ShardState(engine, 1, batch, 11).view("session")
    view.put_new(b"stored", b"1")
    assert node.write_batch(batch)
    view.put_new(b"brief", b"2")
    view.put_new(b"kept", b"3")
    view.delete(b"brief")
    view.delete(b"stored")
    assert list(view.scan(b"", b"")) == [(b"kept", b"3")]
    engine.medium.stalled = True
    assert not node.write_batch(batch)
    assert {key.partition(b"/")[2]: value for key, value in batch.items()} == {b"kept": b"3", b"stored": None}
    assert list(view.scan(b"", b"")) == [(b"kept", b"3")]
    engine.medium.stalled = False
    assert node.write_batch(batch) and list(view.scan(b"", b"")) == [(b"kept", b"3")]


def test_put_all_matches_individual_puts():
    batches = (StateBatch(), StateBatch())
    pairs = {b"a": b"1" * 100, b"b": b""}
    at_once, singly = (ShardState(MemoryState(), 1, item, 11).view("kv") for item in batches)
    at_once.put_all(b"d", pairs, pairs.values())
    for key, value in pairs.items():
        singly.put(b"d" + key, value)
    assert batches[0] == batches[1] and batches[0].bytes == batches[1].bytes


def test_a_scan_while_writing_shows_the_state_as_of_its_start():
    view = ShardState(MemoryState(), 1, StateBatch(), 11).view("kv")
    for n in range(10):
        view.put(b"%d" % n, b"old")
    for key, value in view.scan(b"", b""):
        assert value == b"old"
        view.put(key, b"new")
        view.put(key + b"x", b"new")
    assert len(list(view.scan(b"", b""))) == 20


def test_header_and_configuration_are_written_with_the_data():
    medium = CrashableState()
    batch = StateBatch()
    engine = medium.attach()
    node = NodeState(engine)
    shard = ShardState(engine, 7, batch, 11)
    for index in range(1, 9):
        shard.view("kv").put(b"k%d" % index, b"v")
        if index == 5:
            shard.set_configuration(JOINT)
        shard.set_applied(index, 3, index * 10)
        assert ShardState(engine, 7, batch, 11).configuration == (JOINT if index >= 5 else None), "the overlay counts"
        if index % 2 == 0:
            assert node.write_batch(batch)
    with pytest.raises(AssertionError, match="applies 8 after 8"):
        shard.set_applied(8, 3, 0)
    for seed in range(10):
        copy = deepcopy(medium)
        copy.crash(random.Random(seed))
        result = ShardState(copy.attach(), 7, StateBatch(), 11)
        assert len(list(result.view("kv").scan(b"", b""))) == result.applied_index
        assert result.time_ms == result.applied_index * 10 and result.applied_index % 2 == 0
        assert result.configuration == (JOINT if result.applied_index >= 5 else None)


async def test_durable_index_is_from_the_start_of_the_flush():
    engine = MemoryState()
    batch = StateBatch()
    node = NodeState(engine)
    shard = ShardState(engine, 1, batch, 11)
    begun = asyncio.Event()
    go = asyncio.Event()

    async def slow_flush():
        begun.set()
        await go.wait()

    engine.flush = slow_flush
    shard.set_applied(1, 1, 0)
    node.write_batch(batch)
    async with asyncio.timeout(10):
        first = asyncio.create_task(node.flush())
        await begun.wait()
        shard.set_applied(2, 1, 0)
        node.write_batch(batch)
        second = asyncio.create_task(node.flush())
        go.set()
        assert (await first, await second) == ({1: (11, 1)}, {1: (11, 2)})
    assert NodeState(engine).durable_applied == node.durable_applied == {1: (11, 2)}


# -- whose it is -------------------------------------------------------------------------------------------------------


def applied(engine, shard, replica, count=5):
    batch = StateBatch()
    state = ShardState(engine, shard, batch, replica)
    for index in range(1, 1 + count):
        state.view("kv").put(b"%d" % index, b"of %d" % replica)
        state.set_configuration(JOINT)
        state.set_applied(index, 1, index)
    assert NodeState(engine).write_batch(batch)
    return state


def content(state):
    return dict(state.view("kv").scan(b"", b""))


@pytest.mark.parametrize("shard", [0, 1, 65535])
def test_state_of_another_replica_is_deleted(engine, shard):
    beside = [applied(engine, other, 11) for other in (shard - 1, shard + 1) if 0 <= other < 2**16]
    applied(engine, shard, 11)
    engine.write({data_prefix(shard, 7) + b"kv/leftover": b"x"})
    result = ShardState(engine, shard, StateBatch(), 12)
    assert (result.applied_index, result.generation, result.configuration) == (0, 0, None)
    assert content(result) == {} and NodeState(engine).shards() == [state.shard for state in beside]
    for state in beside:
        again = ShardState(engine, state.shard, StateBatch(), 11)
        assert again.applied_index == 5 and len(content(again)) == 5 and again.configuration == JOINT
    applied(engine, shard, 12, 2)
    assert content(ShardState(engine, shard, StateBatch(), 12)) == {b"1": b"of 12", b"2": b"of 12"}
    assert NodeState(engine).durable_applied[shard] == (12, 2)


def test_stalled_writes_do_not_reappear_under_another_replica():
    medium = CrashableState()
    batch = StateBatch()
    engine = medium.attach()
    node = NodeState(engine)
    old = ShardState(engine, 1, batch, 11)
    other = ShardState(engine, 2, batch, 11)

    def apply(index):
        for state in (old, other):
            state.view("kv").put(b"k", b"old")
            state.set_configuration(JOINT)
            state.set_applied(index, 1, 0)

    apply(1)
    medium.stalled = True
    assert not node.write_batch(batch) and content(old) == {b"k": b"old"}, "the overlay stays"
    medium.stalled = False
    node.drop(1)
    assert node.write_batch(batch) and node.shards() == [2], "dropped for good"
    apply(2)
    new = ShardState(engine, 1, batch, 12)  # without a drop before it
    assert node.write_batch(batch)
    assert content(new) == {} and content(other) == {b"k": b"old"} and node.shards() == [2]


async def test_a_dropped_shard_leaves_nothing(engine):
    node = NodeState(engine)
    for shard in (3, 4):
        applied(engine, shard, 11)
    engine.write({data_prefix(9, 1) + b"kv/of an install that never ended": b"x", data_prefix(9, 2): b"y"})
    assert node.shards() == [3, 4, 9]
    for shard in (3, 9, 9, 17):
        node.drop(shard)
    assert node.shards() == [4] and len(list(engine.scan(b"a", b"z"))) == 7
    assert await node.flush() == {4: (11, 5)}


def test_interrupted_drop_is_detected_and_repeated():
    ends = set()
    for seed in range(40):
        medium = CrashableState()
        engine = medium.attach()
        applied(engine, 1, 11)
        drive(engine.flush())
        NodeState(engine).drop(1)
        medium.crash(random.Random(seed))
        ends.add(len(medium.pairs))
        result = ShardState(medium.attach(), 1, StateBatch(), 12)
        assert result.applied_index == 0 and content(result) == {} and not medium.pairs
    assert len(ends) > 2


def test_malformed_header_or_configuration_is_damage():
    engine = MemoryState()
    applied(engine, 7, 11)
    for key, value in ((configuration_key(7), b"\xff"), (header_key(7), b"short"), (header_key(7), b"\1" + bytes(36))):
        engine.write({key: value})
        with pytest.raises(StateDamaged, match="shard 7"):
            ShardState(engine, 7, StateBatch(), 11)
    with pytest.raises(StateDamaged):
        NodeState(engine)


def test_repeated_put_all_is_counted_once():
    batch = StateBatch()
    view = ShardState(MemoryState(), 1, batch, 11).view("txn")
    for size in (10, 4096, 4096):
        view.put_all(b"p", [b"1", b"2"], [bytes(size)] * 2)
        assert batch.bytes == 2 * size
