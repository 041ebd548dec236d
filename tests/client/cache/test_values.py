"""Gets, puts and commands through the native protocol."""

import asyncio
from unittest.mock import patch

import pytest

from tenfold import InvalidArgument, Unavailable, UnknownOutcome
from tenfold.cluster.limits import MIB
from tests.client.cache.cache_world import BOUND, DATABASES, DURABLE, IN_MEMORY

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("db", DATABASES)
async def test_values_are_those_of_the_redis_protocol(world, ann, db):
    cache = ann.cache
    await cache.put("a", "", db=db)
    await cache.put("b", b"\r\n\xff", ttl=1, db=db)
    await cache.run("SET", "c", "3", db=db)
    assert await cache.get_many(["c", "missing", "a", "b", "c"], db=db) == [b"3", None, b"", b"\r\n\xff", b"3"]
    await world.advance_time(1.1)
    assert [await cache.delete("c", db=db) for _ in range(2)] == [True, False]
    assert await cache.run("MGET", "a", "b", "c", db=db) == [b"", None, None]


@pytest.mark.parametrize("db", [DURABLE, IN_MEMORY])
async def test_gathered_calls_share_requests_and_an_error_fails_only_its_own(ann, db):
    await ann.cache.run("RPUSH", "list", "element", db=db)
    keys = [f"key {number}" for number in range(200)]
    before = ann.requests
    await asyncio.gather(*(ann.cache.put(key, key, db=db) for key in keys))
    error, *values = await asyncio.gather(
        *(ann.cache.get(key, db=db) for key in ["list", *keys]), return_exceptions=True
    )
    assert values == [key.encode() for key in keys] and "WRONGTYPE" in error.message
    assert ann.requests - before <= 6


@pytest.mark.parametrize("settings", [{"write": "durable"}, {"write": "through", "store": "users/"}])
async def test_a_client_follows_the_keys_when_another_changes_the_database(world, ann, bob, settings):
    keys = list("abcdefgh")
    await ann.cache.put("a", "before", db=2)
    await bob.cache.configure(2, **settings)
    await world.until(lambda: world.servers["n1"].engine.env.settings[2].write != "none", "the node has the settings")
    await asyncio.gather(*(ann.cache.put(key, "after", db=2) for key in keys))
    assert await bob.cache.get_many(keys, db=2) == await bob.cache.run("MGET", *keys, db=2) == [b"after"] * 8


async def test_a_write_right_after_configure_waits_for_the_node_to_learn_the_settings(world, ann):
    watch = world.servers["n1"]._settings_watch
    watch.cancel()
    await ann.cache.configure(2, write="durable")
    writing = asyncio.create_task(ann.cache.put("key", "value", db=2))
    await world.advance_time(0.2)
    await world.loop.start(world.processes["n1"], watch.load(), "settings")
    await writing
    assert await ann.cache.get("key", db=2) == b"value"


@pytest.mark.long
@pytest.mark.parametrize("db", [DURABLE, IN_MEMORY])
async def test_values_may_be_larger_than_a_message(ann, db):
    large = bytes(range(251)) * (17 * MIB // 251)
    await ann.cache.put("large", large, db=db)
    await ann.cache.put("medium", large[:MIB], db=db)
    assert await ann.cache.get_many(["large", *["medium"] * 20], db=db) == [large, *[large[:MIB]] * 20]
    assert await ann.cache.run("GETSET", "large", large[1:], db=db) == large


async def test_a_value_over_the_limit_of_its_database_is_refused(ann):
    with pytest.raises(InvalidArgument, match=f"at most {MIB}"):
        await ann.cache.put("key", bytes(MIB + 1), db=BOUND)
    assert await ann.cache.get("key", db=BOUND) is None


async def test_a_blocked_command_delays_no_other_and_takes_nothing_after_its_deadline(world, ann):
    popping = asyncio.create_task(ann.cache.run("BLPOP", "jobs", "0"))
    await world.advance_time(3)
    await ann.cache.run("RPUSH", "jobs", "first")
    assert await popping == [b"jobs", b"first"]
    with pytest.raises(UnknownOutcome):
        await ann.cache.run("BLPOP", "jobs", "0", deadline_s=1)
    await world.until(lambda: not world.servers["n1"].clients.connections, "the command has ended")
    await ann.cache.run("RPUSH", "jobs", "second")
    assert await ann.cache.run("LLEN", "jobs") == 1


@pytest.mark.parametrize("db", DATABASES)
async def test_a_hit_needs_no_task_on_the_node_and_is_counted(world, ann, db):
    await ann.cache.put("key", "value", ttl=60, db=db)
    with patch.object(world.servers["n1"].engine.env, "start", side_effect=AssertionError):
        assert await ann.cache.get("key", db=db) == b"value"
    assert sum(stats.hits for stats in await ann.cache.stats()) == 1


@pytest.mark.parametrize("nodes", [3])
@pytest.mark.parametrize("db", [DURABLE, BOUND])
async def test_a_read_returns_no_value_that_a_cut_off_leader_cannot_commit(world, ann, bob, db):
    for client in (ann, bob):
        await client.cache.put("key", "committed", db=db)
    world.partition(world.leader_of(db, "key"))
    with pytest.raises(UnknownOutcome):
        await ann.cache.put("key", "uncommitted", db=db, deadline_s=0.05)
    assert await bob.cache.get("key", db=db) == b"committed"


@pytest.mark.parametrize("nodes", [3])
@pytest.mark.parametrize("db", DATABASES)
async def test_a_deposed_leader_returns_no_overwritten_value(world, ann, bob, db):
    await ann.cache.put("key", "old", db=db)
    deposed = world.leader_of(db, "key")
    process = world.processes[deposed]
    world.loop.pause(process)
    world.partition(deposed)
    await bob.cache.put("key", "new", db=db)
    world.loop.resume(process)
    assert await ann.cache.get("key", db=db) == b"new"


async def test_callers_back_off_together_from_a_dead_cluster(world, ann):
    await world.crash("n1")
    errors = await asyncio.gather(*(ann.cache.get("key", deadline_s=5) for _ in range(50)), return_exceptions=True)
    assert {type(error) for error in errors} == {Unavailable}
    assert ann.calls < 60


@pytest.mark.parametrize("db", DATABASES)
async def test_a_read_that_deletes_an_expired_key_does_not_answer_later_reads(world, ann, bob, db):
    await ann.cache.put("ann", "ann's", db=db)
    await bob.cache.put("bob", "bob's", db=db)
    await ann.cache.put("brief", "", ttl=0.02, db=db)
    while await ann.cache.get_many(["ann", "brief"], db=db) != [b"ann's", None]:
        await asyncio.sleep(0.001)
    assert await bob.cache.get_many(["missing", "bob"], db=db) == [None, b"bob's"]
