"""`Cache.load` runs one loader for a crowd, and neither returns nor stores an outdated value."""

import asyncio
from contextlib import suppress

import pytest

from tenfold import TenfoldError
from tenfold.client.cache.commands import LEASE, LEASE_MS
from tenfold.cluster.faults.kinds import Kind
from tests.client.cache.cache_world import BOUND, DATABASES, DURABLE, IN_MEMORY, HeldLoader, returning

pytestmark = pytest.mark.virtual_time
LEASE_S = LEASE_MS / 1000

CHANGES = {
    "put": (lambda cache, db: cache.put("key", "new", db=db), b"new"),
    "SET": (lambda cache, db: cache.run("SET", "key", "new", db=db), b"new"),
    "MSET": (lambda cache, db: cache.run("MSET", "key", "new", db=db), b"new"),
    "APPEND": (lambda cache, db: cache.run("APPEND", "key", "new", db=db), b"new"),
    "delete": (lambda cache, db: cache.delete("key", db=db), None),
    "DEL": (lambda cache, db: cache.run("DEL", *"abcd", "key", db=db), None),
    "GETDEL": (lambda cache, db: cache.run("GETDEL", "key", db=db), None),
    "EXPIRE": (lambda cache, db: cache.run("EXPIRE", "key", "0", db=db), None),
    "SET XX": (lambda cache, db: cache.run("SET", "key", "new", "XX", db=db), None),
    "FLUSHDB": (lambda cache, db: cache.run("FLUSHDB", db=db), None),
    "prefix": (lambda cache, db: cache.invalidate(prefix="k", db=db), None),
    "tag": (lambda cache, db: cache.invalidate(tag="users", db=db), None),
    "another key": (lambda cache, db: cache.delete("other", db=db), b"loaded"),
    "another tag": (lambda cache, db: cache.invalidate(tag="other", db=db), b"loaded"),
}


async def value_after_load(client, db, change):
    await client.cache.delete("key", db=db)
    loader = HeldLoader()
    loading = await loader.start(client, "key", tags=[] if db == BOUND else ["users"], db=db)
    await change
    loader.finish()
    assert await loading == b"loaded"
    return await client.cache.get("key", db=db)


@pytest.mark.parametrize("db", DATABASES)
async def test_a_change_of_the_key_during_a_load_keeps_the_value_out(ann, bob, db):
    for name, (change, value) in CHANGES.items():
        if db != BOUND or "tag" not in name:  # A bound database refuses tags.
            assert await value_after_load(ann, db, change(bob.cache, db)) == value, name


async def test_so_does_a_change_in_the_store_or_a_new_leader(world, ann, bob):
    assert await value_after_load(ann, BOUND, bob.kv.put("redis/key", "new")) == b"new"
    assert await value_after_load(ann, BOUND, bob.kv.delete("redis/key")) is None
    assert await value_after_load(ann, DURABLE, world.restart("n1")) is None


@pytest.mark.parametrize("other_keys", ["", "abcd"])
async def test_so_does_a_delete_in_a_transaction(ann, bob, other_keys):
    async def delete():
        async with bob.transaction() as transaction:
            for key in (*other_keys, "redis/key"):
                await transaction.delete(key)

    assert await value_after_load(ann, BOUND, delete()) is None


@pytest.mark.parametrize("nodes", [3])
async def test_so_does_an_empty_result_from_another_node(world, ann, bob):
    assert len({world.leader_of(IN_MEMORY, key) for key in "abcd"}) > 1
    assert await value_after_load(ann, IN_MEMORY, bob.cache.run("SUNIONSTORE", "key", *"abcd", db=IN_MEMORY)) is None


async def test_an_expiry_in_the_store_does_not_affect_a_load(world, ann, bob):
    await bob.kv.put("redis/key", "old", ttl=1)
    loader = HeldLoader()
    reloading = await loader.start(ann, "key", ttl=10, stale=10, db=BOUND)
    while await bob.kv.get("redis/key") is not None:
        await world.advance_time(0.1)
    loader.finish()
    assert await reloading == await bob.cache.get("key", db=BOUND) == b"loaded"


async def test_a_crowd_runs_one_slow_loader_in_a_full_cache(world, ann, bob):
    await ann.cache.configure(IN_MEMORY, max_memory=50_000, policy="fifo")
    await ann.cache.put("key", "stale", ttl=50, db=IN_MEMORY)
    loader = HeldLoader()
    first = await loader.start(ann, "key", ttl=60, stale=60, db=IN_MEMORY)
    while await bob.cache.get("key", db=IN_MEMORY):
        await bob.cache.put(world.random.randbytes(8), bytes(10_000), db=IN_MEMORY)
    crowd = asyncio.gather(first, *(client.cache.load("key", loader.load, db=IN_MEMORY) for client in [ann, bob] * 20))
    await world.advance_time(LEASE_S + 0.5)
    loader.finish()
    assert await crowd == [b"loaded"] * 41 and loader.runs == 1


async def test_the_stale_value_is_served_during_a_reload_and_may_expire(world, ann, bob):
    lifetime = {"ttl": 0.1, "stale": 0.5}
    await ann.cache.load("key", returning("old"), **lifetime)
    await world.advance_time(0.2)
    loader = HeldLoader()
    reloading = await loader.start(ann, "key", **lifetime)
    assert [await client.cache.load("key", loader.load, **lifetime) for client in (ann, bob)] == [b"old"] * 2
    await world.advance_time(0.5)
    loader.finish()
    assert await reloading == await bob.cache.get("key") == b"loaded"


async def test_a_caller_joins_no_load_from_before_a_delete(ann, bob):
    loader = HeldLoader("old")
    earlier = await loader.start(ann, "key")
    await bob.cache.delete("key")
    assert await ann.cache.load("key", returning("new")) == b"new"
    loader.finish()
    assert (await earlier, await ann.cache.get("key")) == (b"old", b"new")


async def test_a_caller_joins_no_read_from_before_a_write(world, ann, bob):
    await ann.cache.put("key", "old")
    world.network.block("n1", "ann")
    earlier = asyncio.create_task(ann.cache.load("key", returning("")))
    await world.advance_time(0.1)
    await bob.cache.put("key", "new")
    world.network.unblock("n1", "ann")
    assert await ann.cache.load("key", returning("")) == b"new"
    await earlier


@pytest.mark.parametrize("is_taken_over", [False, True])
async def test_a_lease_that_is_not_renewed_lasts_until_another_client_takes_it(world, ann, bob, is_taken_over):
    stalled, successor = HeldLoader("ann"), HeldLoader("bob")
    loads = [await stalled.start(ann, "key")]
    world.network.block("ann", "n1")
    await world.advance_time(LEASE_S + 0.1)
    if is_taken_over:
        loads.append(await successor.start(bob, "key"))
    world.network.unblock("ann", "n1")
    for loader, load in zip((stalled, successor), loads, strict=False):
        loader.finish()
        await load
    assert await bob.cache.get("key") == (b"bob" if is_taken_over else b"ann")


@pytest.mark.parametrize("ending", ["exception", "close"])
async def test_a_load_that_ends_early_frees_its_lease_at_once(ann, bob, ending):
    loader = HeldLoader(value=None)
    loading = await loader.start(ann, "key")
    if ending == "close":
        await ann.close()
    loader.finish()
    with pytest.raises(TenfoldError, match="closed" if ending == "close" else "loader"):
        await loading
    assert await asyncio.wait_for(bob.cache.load("key", returning("bob")), LEASE_S / 2) == b"bob"


async def test_a_value_that_cannot_be_stored_still_serves_the_crowd(world, ann):
    world.add_rule(Kind.ERROR, op="SET", code="OOM")
    loader = HeldLoader()
    loader.finish()
    assert await asyncio.gather(*(ann.cache.load("key", loader.load) for _ in range(5))) == [b"loaded"] * 5
    assert (loader.runs, await ann.cache.get("key")) == (1, None)


async def load_impatiently(client, loader, **options):
    with suppress(TimeoutError):
        return await asyncio.wait_for(client.cache.load("key", loader, **options), 1)


@pytest.mark.parametrize("is_same_client", [False, True])
async def test_a_hung_loader_whose_callers_have_left_does_not_block_its_key(ann, bob, is_same_client):
    hung = HeldLoader("hung")
    await load_impatiently(ann, hung.load)
    successor = ann if is_same_client else bob
    assert await asyncio.wait_for(successor.cache.load("key", returning("new")), LEASE_S + 1.5) == b"new"
    hung.finish()
    assert await ann.cache.load("key", hung.load) == b"new"


async def test_nor_do_callers_that_time_out_one_after_another(world, ann):
    hung = HeldLoader()
    callers = [asyncio.create_task(load_impatiently(ann, hung.load))]
    for _ in range(12):
        await world.advance_time(0.5)
        callers.append(asyncio.create_task(load_impatiently(ann, returning("new"))))
    assert (await asyncio.gather(*callers))[-1] == b"new"


async def test_nor_does_a_hung_refresh(world, ann, bob):
    await ann.cache.put("key", "old", ttl=1)
    assert await ann.cache.load("key", HeldLoader().load, ttl=10, ahead=5) == b"old"
    await world.advance_time(2)
    assert await asyncio.wait_for(bob.cache.load("key", returning("new")), 15) == b"new"


async def test_a_caller_that_stays_keeps_the_lease_when_the_first_leaves(world, ann, bob):
    loader = HeldLoader()
    first = await loader.start(ann, "key")
    others = asyncio.gather(*(client.cache.load("key", loader.load) for client in (ann, bob)))
    await world.advance_time(0.1)
    first.cancel()
    await world.advance_time(2 * LEASE_S)
    loader.finish()
    assert await others == [b"loaded"] * 2 and loader.runs == 1


async def test_a_loader_without_callers_still_stores_its_value(world, ann):
    loader = HeldLoader()
    await load_impatiently(ann, loader.load)
    await world.advance_time(2 * LEASE_S)
    loader.finish()
    await world.advance_time(0.1)
    assert await ann.cache.get("key") == b"loaded"


@pytest.mark.long
async def test_a_loader_that_is_slower_than_all_its_callers_fills_the_cache_in_the_end(world, ann):
    async def slow():
        await world.advance_time(10)
        return "loaded"

    async with asyncio.timeout(30):
        while await load_impatiently(ann, slow) is None:
            pass


async def test_a_late_offer_of_an_ended_lease_starts_no_second_loader(ann, monkeypatch):
    first, second = HeldLoader("first"), HeldLoader("second")
    loading = await first.start(ann, "key")
    execute = ann.cache._read_through._execute

    async def delay_offer(request, name, *arguments):
        reply = await execute(request, name, *arguments)
        if name == LEASE:
            first.finish()
            await loading
        return reply

    monkeypatch.setattr(ann.cache._read_through, "_execute", delay_offer)
    second.finish()
    assert await ann.cache.load("key", second.load) == b"first"
