"""A bound database stores no write that a later one has outdated, and loses none that is still valid."""

import asyncio
from types import SimpleNamespace

import pytest

from tenfold.client.cache import Settings
from tenfold.node.engines.cache.persistence import encoder, write_buffer
from tenfold.node.engines.cache.persistence.flush import build_proposal
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.sharding import executor, router
from tenfold.node.engines.cache.sharding.shard_operations import run_on_shard
from tenfold.node.engines.cache.transactions.locks import KeyLocks
from tenfold.node.replication.tickets import Latch
from tests.client.cache.cache_world import BOUND
from tests.node.engines.cache.bound_leader import bound_leader

pytestmark = pytest.mark.virtual_time

ELEMENTS = 40
PUSH_LARGE_LIST = "RPUSH key" + " element" * ELEMENTS


@pytest.fixture
def mode():
    return "back"


@pytest.fixture
async def leader(mode, monkeypatch):
    """Its large list takes 20 commits."""
    for module in (encoder, write_buffer):
        monkeypatch.setattr(module, "PROPOSAL_OPS_MAX", 2)
    async with bound_leader(nodes=1, write=mode) as leader:
        yield leader


async def start_storing_large_list(leader):
    """Return the task of the command, once the first rows are on their way."""
    pushing = asyncio.create_task(leader.query(PUSH_LARGE_LIST))
    await asyncio.sleep(0)
    leader.space.store.writes.flush()
    await asyncio.sleep(0)
    assert b"key" in leader.space.busy_keys
    return pushing


async def stored_value(leader, name=b"users/key"):
    """Return a value of the store, after the writes of the old and the new keyspace have ended."""
    await leader.state.wait_until_drained()
    for store in leader.state.stores.values():
        store.writes.flush()
        await leader.world.until(lambda store=store: store.writes.is_empty, "all is written")
    return (await leader.world.get(name)).value or None


def change_mode(leader, write):
    leader.engine.env.settings[BOUND] = Settings(write=write, store="" if write == "none" else "users/")
    leader.state.reset_database(BOUND)


async def flush_database(leader):
    await run_on_shard(leader.engine, Context(db=BOUND), b"FLUSH", b"1", b"db")


@pytest.mark.parametrize("mode", ["back", "through"])
async def test_flushdb_is_not_undone_by_a_large_list(leader):
    pushing = await start_storing_large_list(leader)
    await flush_database(leader)
    assert await pushing == ELEMENTS
    assert await stored_value(leader) is None
    assert await leader.query("LLEN key") == 0


async def test_flushdb_in_the_next_mode_is_not_undone_by_a_large_list(leader):
    await start_storing_large_list(leader)
    change_mode(leader, "through")
    await flush_database(leader)
    assert await stored_value(leader) is None


async def test_flushdb_deletes_the_result_of_a_write_in_flight(leader):
    await leader.world.put(b"users/key", b"old")
    await leader.query("GET key")
    leader.state.replica.propose(build_proposal(Latch(), {b"users/key": b"in flight"}))
    leader.state.delete_all_keys(BOUND)
    assert await stored_value(leader) is None


@pytest.mark.parametrize("next_mode", ["through", "none"])
@pytest.mark.parametrize("value", [b"newer", None])
async def test_a_write_after_a_change_of_mode_is_not_undone_by_a_large_list(leader, next_mode, value):
    kv = (await leader.world.connect("ann")).kv
    await start_storing_large_list(leader)
    change_mode(leader, next_mode)
    await (kv.put("users/key", value) if value else kv.delete("users/key"))
    assert await stored_value(leader) == value


async def test_the_next_mode_builds_on_a_large_list_that_is_still_being_stored(leader):
    await start_storing_large_list(leader)
    change_mode(leader, "through")
    assert await leader.query("RPUSH key last") == ELEMENTS + 1


async def test_a_reset_deletes_nothing_before_a_large_list_is_stored(leader):
    await start_storing_large_list(leader)
    store = leader.space.store
    async with leader.world.reset_hooks["n1"]["redis"].wiping_shard(leader.state.replica):
        assert store.writes.is_empty


@pytest.mark.parametrize("mode", ["back", "through"])
@pytest.mark.parametrize("large", [False, True])
@pytest.mark.parametrize("values", [[b"newer"], [b"brief", None], [None]], ids=["put", "put and delete", "delete"])
async def test_a_write_that_has_not_waited_for_its_busy_key_is_discarded(leader, large, values):
    space = leader.space
    for value in values:
        leader.state.replica.propose(build_proposal(Latch(), {b"users/key": value}))
    space.put(b"key", set(map(bytes, range(ELEMENTS))) if large else b"outdated")
    commits = space.store.writes.pending_commits([b"key"])
    space.store.writes.flush()
    assert await stored_value(leader) == await leader.query("GET key") == values[-1]
    assert all(commit.reply for commit in commits)
    assert not space.busy_keys


@pytest.mark.parametrize("is_list_refused", [False, True])
async def test_a_put_is_seen_and_kept_although_its_key_shares_a_flush_with_a_large_list(leader, is_list_refused):
    await leader.query("SET small older")
    await start_storing_large_list(leader)
    with leader.rejecting_proposals(when=lambda proposal: is_list_refused and b"users/key" in proposal.writes):
        await leader.world.put(b"users/small", b"newer")
        assert leader.space.store.writes.flushes_in_flight
        assert await leader.query("GET small") == b"newer"
        await leader.flush()
    assert await stored_value(leader, b"users/small") == b"newer"


@pytest.mark.parametrize("mode", ["through"])
async def test_a_read_of_several_keys_waits_for_a_large_list_of_an_earlier_flush(leader):
    await start_storing_large_list(leader)
    leader.space.put(b"small", b"1")
    assert await leader.query("EXISTS key small") == 2
    assert leader.space.store.read_stored(b"key") is not None


@pytest.mark.parametrize("meanwhile", ["FLUSHDB", "change of mode and deletion"])
async def test_a_command_on_a_thread_does_not_store_what_was_deleted_meanwhile(leader, monkeypatch, meanwhile):
    async def compute_slowly(compute):
        if meanwhile == "FLUSHDB":
            await flush_database(leader)
        else:
            change_mode(leader, "through")
            await (await leader.world.connect("ann")).kv.delete("users/key")
        return compute()

    await leader.query("SADD key a b")
    await leader.flush()
    monkeypatch.setattr(router, "SLICE_ELEMENTS", 1)
    monkeypatch.setattr(executor, "asyncio", SimpleNamespace(to_thread=compute_slowly))
    await leader.query("SUNIONSTORE key key other")
    assert await stored_value(leader) is None


async def test_a_key_stays_locked_against_the_store_through_a_change_of_mode(leader):
    kv = (await leader.world.connect("ann")).kv
    async with KeyLocks(leader.engine, Context(db=BOUND), [b"key"]) as context:
        change_mode(leader, "through")
        putting = asyncio.ensure_future(kv.put("users/key", "newer"))
        await leader.world.advance_time(0.1)
        await leader.engine.router.query(context, [b"SET", b"key", b"computed before the put"])
    await putting
    assert await stored_value(leader) == b"newer"
