"""A durable database loses nothing that it acknowledged, and applies each request once and as a whole."""

import asyncio
import itertools
import time

import pytest
import redis.asyncio as redis

from tenfold.client.cache import Settings
from tenfold.cluster.limits import MIB
from tenfold.node.engines.cache.durable import forwarding, journal, receipts
from tenfold.node.engines.cache.scripting import runner
from tenfold.node.placement.leadership_transfer import start_transfer
from tests.node.engines.cache.journals import HeldJournal, leader_and_others
from tests.node.protocols.redis.redis_world import DurableWorld, World
from tests.node.replication.hooks import OnProposal


def stored_records(world):
    return dict(world.leader(1).shards.replicas[1].state.view("redis").scan(b"", b""))


async def change_leader(world):
    old = world.leader(1)
    start_transfer(old.shards.replicas[1], {*world.nodes})
    await world.until(lambda: world.leader(1) not in (None, old), "another node leads")


@pytest.mark.parametrize(("kind", "write"), [(DurableWorld, "durable"), (World, "none")])
async def test_only_a_new_cluster_has_a_durable_database_0(kind, write):
    async with asyncio.timeout(30), kind(nodes=1) as world:
        client = await world.endpoints["n1"].client()
        await world.client().set("key", 1)
        assert (await client.cache.settings())[0] == Settings(write=write)
        assert await client.kv.count() == 0
        assert await world.client().config_get("appendonly") == {"appendonly": "yes" if write == "durable" else "no"}


async def test_write_none_makes_it_a_cache_and_its_stored_keys_return_with_write_durable():
    async with asyncio.timeout(30), DurableWorld(nodes=1) as world:
        cache = (await world.endpoints["n1"].client()).cache
        client = world.client()
        await client.set("key", "durable")
        for write, value in (("none", None), ("durable", b"durable")):
            await cache.configure(0, write=write)
            await world.until(lambda write=write: world.engines["n1"].env.settings[0].write == write, "it follows")
            assert await client.get("key") == value
            await client.set("key", write)


async def test_every_type_survives_the_crash_of_the_leader():
    async with asyncio.timeout(60), DurableWorld() as world:
        leader, other, _ = leader_and_others(world)
        client = world.client(other)
        numbers = range(1000)
        pipe = client.pipeline().set("", "empty key").set("k" * MIB, "long key").set("lock", 1, ex=2**31 - 1)
        pipe.rpush("list", *numbers, "x" * MIB).sadd("set", *numbers).zadd("zset", {n: n for n in numbers})
        await pipe.hset("hash", mapping={n: n for n in numbers}).xadd("stream", {"a": 1}, id="9-9").execute()
        await client.pipeline().lpop("list").srem("set", 0).zincrby("zset", 5000, 1).xdel("stream", "9-9").execute()
        await world.crash(leader)
        assert await client.mget("", "k" * MIB) == [b"empty key", b"long key"]
        assert await client.ttl("lock") > 2**31 - 100
        assert await client.lrange("list", 0, -1) == [*(b"%d" % n for n in numbers[1:]), b"x" * MIB]
        assert await client.scard("set") == 999 and await client.hlen("hash") == 1000
        assert await client.zrange("zset", -1, -1) == [b"1"]
        assert await client.xadd("stream", {"a": 2}, id="9-*") == b"9-10"
        assert await client.dbsize() == 8


async def test_a_write_whose_reply_dies_with_the_leader_takes_effect_once(monkeypatch):
    async with asyncio.timeout(60), DurableWorld() as world:
        leader, other, _ = leader_and_others(world)
        client = world.client(other)
        await client.set("counter", 10)
        held = HeldJournal(monkeypatch, when=lambda writes: writes)
        counting = asyncio.ensure_future(client.incr("counter"))
        await held.reached.wait()
        await world.crash(leader)
        assert await counting == 11 and await client.get("counter") == b"11"


async def test_a_reply_waits_for_the_commit_of_what_it_has_read(monkeypatch):
    async with asyncio.timeout(30), DurableWorld(nodes=1) as world:
        reader = world.client()
        await reader.set("other", 1)
        held = HeldJournal(monkeypatch, when=lambda writes: writes)
        pending = [asyncio.ensure_future(world.client().set("key", 1))]
        await held.reached.wait()
        hits = world.database().space.pool.hits
        pending.append(asyncio.ensure_future(world.client().get("key")))
        await world.until(lambda: world.database().space.pool.hits > hits, "the read has run")
        assert await reader.get("other") == b"1"
        assert not any(request.done() for request in pending)
        for request in pending:
            request.cancel()


@pytest.mark.long
@pytest.mark.parametrize("record", [b"\0s\0\0\0\1", b"\0t"], ids=["before the commit mark", "after the commit mark"])
@pytest.mark.parametrize("deleted", [False, True], ids=["written", "removed"])
async def test_a_transaction_of_many_entries_is_atomic_across_a_crash(monkeypatch, record, deleted):
    monkeypatch.setattr(journal, "ENTRY_RECORDS", 20)
    async with asyncio.timeout(60), DurableWorld() as world:
        leader, other, _ = leader_and_others(world)
        keys = [f"key {number}" for number in range(100)]
        await world.client(other).mset(dict.fromkeys(keys, "old"))
        held = HeldJournal(monkeypatch, lambda writes: record in writes and (writes[record] is None) == deleted)
        writing = asyncio.ensure_future(world.client(leader).mset(dict.fromkeys(keys, "new")))
        await held.reached.wait()
        await world.crash(leader)
        writing.cancel()
        committed = deleted or record == b"\0t"
        assert set(await world.client(other).mget(keys)) == {b"new" if committed else b"old"}
        assert not [name for name in stored_records(world) if name[1:2] in b"st"]


async def test_waiting_connections_share_log_entries_and_a_transaction_is_one():
    async with asyncio.timeout(30), DurableWorld(nodes=1) as world:
        clients = [world.client() for _ in range(30)]
        entries = []
        await asyncio.gather(*(client.get("key") for client in clients))
        world.leader(1).shards.replicas[1].hooks.append(OnProposal(entries.append))
        await clients[0].pipeline().set("a", 1).rpush("b", 1).eval("redis.call('SET', 'c', 1)", 0).execute()
        assert len(entries) == 1
        await asyncio.gather(*(client.incr("counter") for client in clients))
        assert len(entries) < 15


async def test_a_change_of_a_large_value_costs_what_it_changes():
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        client = world.client()
        entries = []
        many = range(5000)
        await client.pipeline().rpush("list", *many).zadd("zset", {n: n for n in many}).set("s", "x" * MIB).execute()
        world.leader(1).shards.replicas[1].hooks.append(OnProposal(entries.append))
        await client.pipeline().lpop("list").lrem("list", 1, 5).zrem("zset", 7).expire("s", 1000).execute()
        await client.setbit("s", 0, 1)
        assert entries[0].size < 2000 and entries[1].size < MIB // 10


@pytest.mark.long
async def test_a_value_of_64_mib_is_stored():
    async with asyncio.timeout(110), DurableWorld(nodes=1) as world:
        value = bytes(range(256)) * (64 * MIB // 256)
        await world.client().set("large", value)
        await world.unload_keys()
        assert await world.client().get("large") == value


async def test_keys_leave_a_full_memory_and_stay_on_disk():
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        client = world.client()
        values = {b"key %d" % n: b"%d" % n * 500 for n in range(300)}
        await client.ping()
        world.engines["n1"].env.memory.limit_bytes = 50_000
        await client.mset(values)
        await world.until(lambda: len(world.database().space.data) < 50, "keys leave memory")
        assert await client.mget(values) == list(values.values())
        assert sorted([key async for key in client.scan_iter(count=7)]) == sorted(values)
        assert await client.dbsize() == 300 and await client.randomkey() in values
        assert not world.database().space.pool.removals["room"]


async def test_deleted_expired_and_flushed_values_leave_no_records(monkeypatch):
    monkeypatch.setattr(receipts, "RECEIPT_LIFETIME_S", 0)
    monkeypatch.setattr(journal, "GARBAGE_RECORDS", 70)
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        client = world.client()
        for remove in (client.delete, lambda key: client.pexpire(key, 50), lambda key: client.flushdb()):
            await client.pipeline().rpush("list", *range(500)).set("string", "x" * MIB).execute()
            await remove("list")
            await remove("string")
            await world.until(lambda: list(stored_records(world)) == [b"\0m"], "only the counters are left")
            assert await client.dbsize() == 0


async def test_a_script_that_is_stopped_leaves_nothing_behind(monkeypatch):
    monkeypatch.setattr(runner, "BUSY_S", 0.05)
    runaway = ("redis.call('INCR', 'counter') redis.call('DEL', 'kept') while true do end", 0)
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        client = world.client()
        pipe = client.pipeline(transaction=False).set("kept", 1).incr("counter").eval(*runaway).incr("counter")
        *before, stopped, after = await pipe.execute(raise_on_error=False)
        assert before == [True, 1] and "BUSY" in str(stopped) and after == 2
        others = [asyncio.ensure_future(world.client().incr("counter")) for _ in range(5)]
        with pytest.raises(redis.ResponseError, match="rolled back"):
            await client.pipeline().incr("counter").eval(*runaway).execute()
        await asyncio.gather(*others)
        assert await client.mget("kept", "counter") == [b"1", b"7"]


async def test_a_watch_fails_when_its_key_expires_and_a_script_sees_no_expiry():
    async with asyncio.timeout(30), DurableWorld(nodes=1) as world, world.client().pipeline() as pipe:
        client = world.client()
        for doublings in itertools.count():  # The watch must begin before the key expires.
            await client.set("key", 1, px=300 << doublings)
            await pipe.watch("key")
            if await pipe.exists("key"):
                break
            await pipe.reset()
        while await client.exists("key"):
            await asyncio.sleep(0.01)
        pipe.multi()
        with pytest.raises(redis.WatchError):
            await pipe.set("other", 1).execute()
        script = """redis.call('SET', 'key', 1, 'PX', 1)
            for _ = 1, 200 do redis.call('TIME') end
            return redis.call('GET', 'key')"""
        assert await client.eval(script, 0) == b"1"


@pytest.mark.long
async def test_a_blocked_client_keeps_waiting_through_a_failover_and_goes_before_a_later_pop(monkeypatch):
    monkeypatch.setattr(forwarding, "POLL_S", 60)
    async with asyncio.timeout(60), DurableWorld() as world:
        leader, other, third = leader_and_others(world)
        popping = asyncio.ensure_future(world.client(other).brpop("jobs", 0))
        await world.until(lambda: world.blocked_clients(0, b"jobs"), "the client waits")
        await world.crash(leader)
        await world.until(lambda: world.blocked_clients(0, b"jobs"), "it waits at the new leader")
        pipe = world.client(third).pipeline(transaction=False)
        assert await pipe.rpush("jobs", "job").lpop("jobs").execute() == [1, None]
        assert tuple(await popping) == (b"jobs", b"job")


async def test_a_client_that_disconnects_while_it_is_blocked_takes_nothing(monkeypatch):
    monkeypatch.setattr(forwarding, "POLL_S", 600)
    async with asyncio.timeout(60), DurableWorld() as world:
        _, other, third = leader_and_others(world)
        moving = asyncio.ensure_future(world.client(other).blmove("jobs", "doing", 0))
        await world.until(lambda: world.blocked_clients(0, b"jobs"), "the client waits")
        moving.cancel()
        await world.until(lambda: not world.blocked_clients(0, b"jobs"), "the leader knows that it has gone")
        await world.client(third).rpush("jobs", "job")
        assert await world.client(third).llen("jobs") == 1


@pytest.mark.long
async def test_a_popped_element_returns_if_its_reply_dies_with_the_node(monkeypatch):
    monkeypatch.setattr(receipts, "REDELIVERY_S", 0.1)
    async with asyncio.timeout(60), DurableWorld() as world:
        leader, other, _ = leader_and_others(world)
        await world.client(other).rpush("jobs", "first", "second")
        held = HeldJournal(monkeypatch, when=lambda writes: writes)
        popping = asyncio.ensure_future(world.client(leader).blpop("jobs", 0))
        await held.reached.wait()
        await world.crash(leader)
        popping.cancel()
        while (jobs := await world.client(other).lrange("jobs", 0, -1)) != [b"first", b"second"]:
            assert jobs == [b"second"]
            await asyncio.sleep(0.05)


@pytest.mark.long
async def test_a_delivered_element_does_not_return_after_the_leader_dies(monkeypatch):
    monkeypatch.setattr(receipts, "REDELIVERY_S", 0.1)
    async with asyncio.timeout(60), DurableWorld() as world:
        leader, other, _ = leader_and_others(world)
        await world.client(other).rpush("jobs", "first", "second")
        monkeypatch.setattr(world.database().receipts, "confirm", lambda session: None)  # It dies before it logs that.
        monkeypatch.setattr(world.database().receipts, "is_overdue", lambda session: False)
        assert tuple(await world.client(leader).blpop("jobs", 0)) == (b"jobs", b"first")
        await world.until(lambda: world.engines[other].durable._deliveries, "the report has arrived")
        await world.crash(leader)
        await world.client(other).llen("jobs")
        await world.until(lambda: not world.database().receipts.unconfirmed_sessions(), "the pop is resolved")
        assert await world.client(other).lrange("jobs", 0, -1) == [b"second"]


@pytest.mark.long
async def test_clients_notice_no_leadership_transfer():
    async with asyncio.timeout(100), DurableWorld() as world:

        async def count(client):
            values = []
            while not transfers.done():
                values += await client.pipeline(transaction=False).incr("counter").incr("counter").execute()
            return values

        async def transfer_often():
            for _ in range(6):
                before = await world.client().incr("transfers")
                await change_leader(world)
                assert await world.client().get("transfers") == b"%d" % before

        transfers = asyncio.ensure_future(transfer_often())
        *counted, _ = await asyncio.gather(*(count(world.client(name)) for name in world.names), transfers)
        values = sorted(value for values in counted for value in values)
        assert values == list(range(1, len(values) + 1))


async def test_a_write_without_a_majority_is_not_acknowledged(monkeypatch):
    async with asyncio.timeout(60), DurableWorld() as world:
        leader, *others = leader_and_others(world)
        client = world.client(leader)
        await client.set("key", 1)
        for name in others:
            await world.crash(name)
        monkeypatch.setattr(forwarding, "RETRY_WINDOW_S", 0.5)
        monkeypatch.setattr(forwarding, "DEADLINE_S", 0.5)
        with pytest.raises(redis.RedisError):
            await client.set("key", 2)


async def test_cache_load_and_tags_work_in_a_durable_database(monkeypatch):
    async with asyncio.timeout(30), DurableWorld(nodes=1) as world:
        monkeypatch.setenv("REDIS_URL", f"redis://tenfold:{world.secret}@127.0.0.1:{world.port('n1')}")
        cache = (await world.endpoints["n1"].client()).cache
        for key in ("user:1", "user:2", "other"):
            await cache.load(key, lambda: str(time.time()), ttl=60, tags=[key[:4]])
        await world.unload_keys()
        assert await cache.invalidate(tag="user") == 2 and await world.client().keys() == [b"other"]
        assert await cache.invalidate(prefix="oth") == 1 and await world.client().dbsize() == 0
