"""A new leader drops the inherited writes of a write-back database that are outdated, and adopts the others."""

from collections import deque
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from msgspec import msgpack

from tenfold.client.cache import Settings
from tenfold.node.engines.cache.memory.values import pack
from tenfold.proto.gen.kv_pb2 import KvOp
from tests.client.cache.cache_world import BOUND, CacheWorld

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def new_leader(inherited, write="back"):
    """Yield a world and the state of a leader that has received `inherited` for a key which an earlier term stored."""
    async with CacheWorld(nodes=1) as world:
        await world.put(b"users/key", b"stored")
        await world.restart("n1")
        await world.start_engines()
        engine = world.servers["n1"].engine
        state = await engine.leases.wait_for_lease(1)
        engine.env.settings[BOUND] = Settings(write=write, store="users/")
        state.import_page(msgpack.encode([0, [(BOUND, b"key", None, inherited and pack(inherited))]]))
        yield world, state


async def adopt_and_read_store(world, state):
    await state.adopt_inherited_writes(source_term=state.term - 1)
    space = state.space(BOUND)
    await world.until(lambda: space.store.writes.is_empty, "all is written")
    return (await world.get(b"users/key")).value or None


@pytest.mark.parametrize("inherited", [b"inherited", None], ids=["value", "deletion"])
async def test_an_inherited_write_replaces_what_an_earlier_term_stored(inherited):
    async with new_leader(inherited) as (world, state):
        assert await adopt_and_read_store(world, state) == inherited


async def test_a_database_that_no_longer_writes_back_adopts_nothing():
    async with new_leader(b"inherited", write="through") as (world, state):
        assert await adopt_and_read_store(world, state) == b"stored"


async def test_a_change_of_settings_reports_the_writes_that_it_drops():
    async with new_leader(b"inherited") as (world, state):
        removals = state.space(BOUND).pool.removals
        state.reset_database(BOUND)
        state.abort_import()
        assert await adopt_and_read_store(world, state) == b"stored"
        assert removals["unwritten"] == 1


async def test_a_put_that_the_change_feed_has_dropped_is_not_undone(monkeypatch):
    async with new_leader(b"inherited") as (world, state):
        feed = state.replica.applier.feed
        monkeypatch.setattr(feed, "_limits", replace(feed._limits, feed_records_max=1))
        await world.put(b"users/key", b"newer")
        await world.put(b"other", b"pushes the put out of the feed")
        assert await adopt_and_read_store(world, state) == b"newer"


def compact_log(state):
    log = state.replica.core.log
    log.compact_to(log.persisted_index)


async def test_a_put_that_the_log_has_compacted_is_not_undone():
    async with new_leader(b"inherited") as (world, state):
        state.import_page(msgpack.encode([0, [(BOUND, b"other", None, pack(b"inherited"))]]))
        await world.put(b"users/key", b"newer")
        compact_log(state)
        assert await adopt_and_read_store(world, state) == b"newer"
        assert (await world.get(b"users/other")).value == b"inherited"


async def test_writes_of_a_term_whose_end_is_unknown_are_reported_as_lost():
    async with new_leader(b"inherited") as (world, state):
        compact_log(state)
        await state.adopt_inherited_writes(source_term=state.term - 2)
        assert state.space(BOUND).pool.removals["unwritten"] == 1
        assert await adopt_and_read_store(world, state) == b"stored"


@pytest.mark.parametrize(("remembered", "other"), [(10, b"inherited"), (1, b"")])
async def test_the_deletion_of_a_key_that_only_the_old_leader_had_is_not_undone(remembered, other):
    async with new_leader(b"inherited") as (world, state):
        state.replica.applier.machines["kv"].missed_deletions = deque(maxlen=remembered)
        state.import_page(msgpack.encode([0, [(BOUND, key, None, pack(b"inherited")) for key in (b"new", b"other")]]))
        for name in (b"users/new", b"elsewhere"):
            await world.call(world.command(name, KvOp(kind=KvOp.DELETE, key=name)))
        assert await adopt_and_read_store(world, state) == b"inherited"
        assert (await world.get(b"users/new")).value == b""
        assert (await world.get(b"users/other")).value == other
        assert state.space(BOUND).pool.removals["unwritten"] == (0 if other else 2)
