"""Databases that are backed by the key-value store lose no write and serve no stale value."""

import asyncio
from collections import deque
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest
import redis.asyncio as redis
from msgspec import msgpack

from tenfold.cluster.raft.core import RaftCore
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.memory.sizes import estimate_bytes
from tenfold.node.engines.cache.memory.values import MAGIC, pack
from tenfold.node.engines.cache.persistence.flush import PROPOSAL_OPS_MAX, build_proposal
from tenfold.node.engines.cache.persistence.write_buffer import WRITE_BACK_DELAY_S
from tenfold.node.engines.cache.reply import Context, PendingReply, wait_for_reply
from tenfold.node.placement.leadership_transfer import start_transfer
from tenfold.node.replication.tickets import Latch
from tenfold.proto.gen.kv_pb2 import KvOp
from tests.node.engines.cache.persisted_database import PersistedDatabase
from tests.node.protocols.redis.redis_world import World
from tests.node.replication.hooks import OnProposal


@pytest.mark.parametrize("mode", ["through", "around", "back"])
async def test_each_write_mode_persists_and_sees_external_writes(mode):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, mode) as database:
        now = asyncio.get_running_loop().time()
        reply = database.engine.router.serve(Context(db=2), [b"SET", b"1", b"Ada"])
        if mode == "back":
            assert (
                reply == b"+OK\r\n"
                and database.space.store.writes.write_back_timer.when() < now + 2 * WRITE_BACK_DELAY_S
            )
            while not await database.stored(1):
                await asyncio.sleep(0.01)
        assert await wait_for_reply(reply) == b"+OK\r\n"
        assert await database.stored(1) == b"Ada" and (b"1" in database.space.data) == (mode != "around")
        await database.kv.put("users/2", "Bob", ttl_ms=60_000)
        for name in "Eve", "Joe":
            assert (
                await database.query("MGET", 1, 2) == [b"Ada", b"Bob"] and 0 < await database.query("PTTL", 2) <= 60_000
            )
            await database.kv.put("users/1", name)
            assert await database.query("GET", 1) == name.encode()
            await database.kv.put("users/1", "Ada")


async def test_write_back_loses_nothing_that_the_store_refuses_for_a_while(monkeypatch):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "back") as database:
        replica = database.state.replica
        limits = replica.limits
        replica.proposals._limits = replace(replica.limits, proposals_pending_max=0)
        attempts = []
        propose = replica.propose
        monkeypatch.setattr(replica, "propose", lambda proposal: (attempts.append(proposal), propose(proposal)))
        await database.query("RPUSH", "list", *range(1000))
        await world.until(lambda: attempts and attempts[0].outcome, "it is refused")
        await database.query("RPUSH", "list", 1000)
        replica.proposals._limits = limits
        while not await database.stored("list"):
            await asyncio.sleep(0.01)
        await world.until(lambda: database.space.store.writes.is_empty, "all is written")
        database.space.store.forget(b"list")
        assert await database.query("LRANGE", "list", 0, -1) == [b"%d" % n for n in range(1001)]


async def test_an_empty_string_with_a_ttl_is_stored():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "around") as database:
        await database.query("SET", "key", "", "EX", 100)
        assert await database.stored("key") == await database.query("GET", "key") == b""


@pytest.mark.parametrize("command", ["LMOVE none kept LEFT LEFT", "LMPOP 2 first kept LEFT"])
async def test_a_key_that_a_write_names_and_leaves_alone_stays_in_the_store(command):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        for key in "first", "kept":
            await database.query("RPUSH", key, 1)
        database.space.store.forget(b"kept")
        await database.query(*command.split())
        assert await database.query("LRANGE", "kept", 0, -1) == [b"1"]


async def test_a_key_that_expired_since_the_last_tick_is_neither_listed_nor_loaded(monkeypatch):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "around") as database:
        await database.kv.put("users/key", "old", ttl_ms=60_000)
        clock = database.state.replica.clock
        assert database.space.keys() == [b"key"]
        with monkeypatch.context() as patched:  # a minute has passed, and no tick has come
            patched.setattr(clock, "_step_ms_max", 100_000)
            patched.setattr(clock, "_advanced_at", clock._advanced_at - 61)
            assert (database.space.keys(), database.space.find(b"key")) == ([], None)


async def test_writes_lost_by_write_back_are_counted():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "back") as database:
        await database.query("SET", "kept", 1)
        await world.until(lambda: database.space.store.writes.is_empty, "it is written")
        await database.query("MSET", "one", 1, "two", 2)
        database.state.close()
        assert database.space.pool.removals["unwritten"] == 2


@pytest.mark.long
async def test_changing_a_long_list_writes_only_the_changed_rows():
    async with asyncio.timeout(60), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        proposed = []
        database.state.replica.hooks.append(OnProposal(lambda proposal: proposed.append(proposal.size)))
        proposed_bytes = {}
        for size in 10, 20_000:
            for start in range(0, size, 5000):
                await database.query("LPUSH", size, *(f"job {n}" for n in range(start, min(size, start + 5000))))
            proposed.clear()
            await database.query("LPUSH", size, "job new")
            for count, job in (-1, 3), (1, size - 3):
                assert await database.query("LREM", size, count, f"job {job}") == 1
            assert await database.query("LINSERT", size, "AFTER", "job 2", "new") == size
            await database.query("LSET", size, size // 2, "set")
            assert not await database.query("LREM", size, 0, "nothing") and await database.query("EXPIRE", size, 1000)
            assert await database.query("RPOP", size) == b"job 0"
            proposed_bytes[size] = sum(proposed)
        assert proposed_bytes[20_000] < 2 * proposed_bytes[10]
        await database.kv.put("users/old", pack(deque([b"x" * 100] * 100)))  # Inline, as earlier releases stored it.
        assert await database.query("LPUSH", "old", "new") == 101
        for _ in "in memory", "in the store":
            assert (
                await database.query("LLEN", 20_000) == 19_999
                and await database.query("LINDEX", 20_000, -1) == b"job 1"
            )
            assert await database.query("LRANGE", "old", 0, 1) == [b"new", b"x" * 100]
            for key in list(database.space.data):
                database.space.store.forget(key)


@pytest.mark.long
async def test_stored_containers_match_those_in_memory():
    """Every change is also made in a database that is only in memory, and both are compared."""
    rng = Random(1)
    async with asyncio.timeout(60), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:

        def random_names(name):
            return [f"{name} {rng.randrange(300)}" for _ in range(3)]

        changes = {
            "list": [
                lambda: ("LPUSH", "list", *random_names("job")),
                lambda: ("RPUSH", "list", *random_names("job")),
                lambda: ("LPOP", "list", 2),
                lambda: ("RPOP", "list"),
                lambda: ("LTRIM", "list", rng.randrange(3), -1 - rng.randrange(3)),
                lambda: ("LSET", "list", rng.choice((5, -5)), "set"),
                lambda: ("LREM", "list", rng.choice((1, -1, 0)), random_names("job")[0]),
                lambda: (
                    "LREM",
                    "list",
                    (side := rng.choice((1, -1))),
                    database.state.space(0).data[b"list"][min(side, 0)],
                ),
                lambda: ("LINSERT", "list", rng.choice(("BEFORE", "AFTER")), random_names("job")[0], "new"),
                lambda: ("LMOVE", "list", "other", *rng.choices(("LEFT", "RIGHT"), k=2)),
                lambda: ("RPOPLPUSH", "other", "list"),
            ],
            "hash": [
                lambda: ("HSET", "hash", *random_names("field"), "value"),
                lambda: ("HDEL", "hash", *random_names("field")),
                lambda: ("HINCRBY", "hash", "number", 1),
                lambda: ("EXPIRE", "hash", 1000),
            ],
            "set": [
                lambda: ("SADD", "set", *random_names("one")),
                lambda: ("SREM", "set", *random_names("one")),
                lambda: ("SUNIONSTORE", "set", "set", "union"),
                lambda: ("SDIFFSTORE", "union", "set", "none"),
            ],
            "zset": [
                lambda: ("ZADD", "zset", rng.randrange(99), random_names("one")[0]),
                lambda: ("ZREM", "zset", *random_names("one")),
                lambda: ("ZPOPMIN", "zset", 2),
                lambda: ("ZMPOP", 1, "zset", "MAX"),
                lambda: ("ZREMRANGEBYRANK", "zset", 0, 0),
                lambda: ("ZREMRANGEBYSCORE", "zset", 7, 7),
            ],
        }
        reads = [("LRANGE", "list", 0, -1), ("LRANGE", "other", 0, -1), ("HGETALL", "hash")]
        for db in 0, 2:
            await database.query("RPUSH", "list", *(f"job {n}" for n in range(300)), db=db)
            await database.query("HSET", "hash", *(f"field {n // 2}" for n in range(600)), db=db)
            await database.query("SADD", "set", *(f"one {n}" for n in range(300)), db=db)
            await database.query("ZADD", "zset", *(word for n in range(300) for word in (n, f"one {n}")), db=db)
        for step in range(400):
            words = rng.choice(changes[rng.choice([*changes])])()
            assert await database.query(*words, db=0) == await database.query(*words), words
            if step % 20 == 0:
                assert database.space.store.rows.keys() >= {b"hash", b"set", b"zset"}
                for key in list(database.space.data):
                    database.space.store.forget(key)
                for read in *reads, ("ZRANGE", "zset", 0, -1, "WITHSCORES"):
                    assert await database.query(*read, db=0) == await database.query(*read), (step, read)
                assert {*await database.query("SMEMBERS", "set", db=0)} == {*await database.query("SMEMBERS", "set")}


async def test_a_list_stays_usable_after_the_log_rejected_one_of_its_rows():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        await database.query("RPUSH", "list", *range(1000))
        rows = database.space.store.rows[b"list"]
        latch = Latch()
        key = rows.prefix + (rows.first + 500).to_bytes(8)
        database.state.replica.propose(build_proposal(latch, {key: KvOp(kind=KvOp.DELETE, key=key)}))
        await latch.future
        for length in 1000, 1001:
            database.space.store.forget(b"list")
            assert await database.query("RPUSH", "list", "new") == length
        database.space.store.forget(b"list")
        assert await database.query("LRANGE", "list", -3, -1) == [b"999", b"new", b"new"]


@pytest.mark.long
async def test_a_pipeline_is_answered_in_its_order():
    """This holds through every node, although equal replies of one turn share a pending reply."""
    async with asyncio.timeout(60), World(shards=4) as world:
        for name in world.nodes:
            pipe = world.client(name, db=1).pipeline(transaction=False)
            expected = []
            for number in range(40):
                key = f"{name} {number}"
                pipe.set(key, "%b \0resp\0").get(key).rpush(key, 1).set(key, number).incr(key).get(key)
                expected += [True, b"%b \0resp\0", None, True, number + 1, b"%d" % (number + 1)]
            replies = await pipe.execute(raise_on_error=False)
            errors = [item for item in replies if isinstance(item, redis.ResponseError)]
            assert len(errors) == 40 and all("WRONGTYPE" in str(item) for item in errors)
            assert [None if isinstance(item, redis.ResponseError) else item for item in replies] == expected


async def test_set_replaces_any_earlier_value_and_ttl():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        for value in "new", "\0resp\0new", "x" * 3000:
            await database.query("RPUSH", "list", *range(1000))
            await database.query("SET", "short", 1, "EX", 100)
            for key in "list", "short":
                await database.query("SET", key, value)
                for _ in "in memory", "in the store":
                    assert await database.query("GET", key) == value.encode() and await database.query("TTL", key) == -1
                    database.space.store.forget(key.encode())
                await database.query("DEL", key)
        for value in "old", "new", "longer", "", [1, 2]:
            await database.query(*(("SET", "key", value) if isinstance(value, str) else ("RPUSH", "list", *value)))
            assert database.space.used_bytes == sum(
                estimate_bytes(key, value_in_memory) for key, value_in_memory in database.space.data.items()
            )
        await database.query("SET", "list", "x")
        assert database.space.used_bytes == sum(
            estimate_bytes(key, value_in_memory) for key, value_in_memory in database.space.data.items()
        )
        for words in ("SET", "k" * 5000, 1), ("SET", "key", "v" * (1 << 20) + "v"):
            with pytest.raises(RedisError, match="must be at most"):
                await database.query(*words)


async def test_an_uncommitted_key_is_not_evicted():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        database.engine.env.memory.limit_bytes = 1
        for number in range(3):
            await database.query("SET", "key", number)
            assert await database.stored("key") == b"%d" % number


async def test_orphaned_rows_are_swept(monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.cache.persistence.rows.ORPHAN_GRACE_S", 0)
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        for key in "kept", "gone":
            await database.query("RPUSH", key, *("x" * 9 for _ in range(2000)))
        await database.kv.delete("users/gone")
        while await database.kv.count(prefix="~redis/") > 2001:
            database.state.next_sweep_s = 0
            database.state.sweep()
            await asyncio.sleep(0.01)
        database.space.store.forget(b"kept")
        assert await database.query("LLEN", "kept") == 2000 and await database.kv.count(prefix="~redis/") == 2001


async def test_external_writes_are_neither_overwritten_nor_missed():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        await database.query("SET", "n", 0)
        others = [
            lambda: database.state.replica.propose(build_proposal(Latch(), {increment.key: increment})),
            lambda: None,
        ]
        for before, after in others, others[::-1]:  # The external write is just before, or just after.
            increment = KvOp(kind=KvOp.INCREMENT, key=b"users/n", delta=10)
            before()
            reply = database.engine.router.serve(Context(db=2), [b"INCR", b"n"])
            after()
            await wait_for_reply(reply)
        assert await database.query("GET", "n") == await database.stored("n") == b"22"

        async def read():
            """Keep reads in flight, so that some begin before a write and end after it."""
            while not ended:
                await database.query("GET", "key")
                await asyncio.sleep(0)

        ended = False
        readers = [asyncio.ensure_future(read()) for _ in range(3)]
        for number in range(100):
            await database.kv.put("users/key", str(number))
            assert await database.query("GET", "key") == b"%d" % number
        ended = True
        await asyncio.gather(*readers)


async def test_an_external_write_is_seen_beside_a_deletion_that_changes_nothing():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        await database.query("SET", "cached", "old")
        database.engine.router.serve(Context(db=2), [b"RPUSH", b"brief", b"1"])
        reply = database.engine.router.serve(Context(db=2), [b"LPOP", b"brief"])
        database.state.replica.propose(build_proposal(Latch(), {b"users/cached": b"new"}))
        await wait_for_reply(reply)
        assert await database.stored("cached") == await database.query("GET", "cached") == b"new"


@pytest.mark.parametrize("command", [b"GET list", b"SINTER list other"])
async def test_an_error_that_reveals_a_write_waits_for_its_commit(command):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        database.engine.router.serve(Context(db=2), [b"RPUSH", b"list", b"1"])
        reply = await wait_for_reply(database.engine.router.serve(Context(db=2), command.split()))
        assert reply.startswith(b"-WRONGTYPE") and database.space.store.read_stored(b"list") is not None


async def test_an_external_value_that_starts_like_a_container_is_a_string():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        for suffix in (
            b"",
            b"abc",
            msgpack.encode(["none", []]),
            msgpack.encode(["rows", []]),
            msgpack.encode(["hash", 1]),
        ):
            await database.kv.put("users/key", MAGIC + suffix)
            assert await database.query("GET", "key") == MAGIC + suffix
            assert (
                await database.query("APPEND", "key", "more")
                and await database.query("GET", "key") == MAGIC + suffix + b"more"
            )


@pytest.mark.long
async def test_an_external_write_during_a_leadership_transfer_is_not_missed():
    async with asyncio.timeout(60), World(shards=1) as world:
        kv = (await world.endpoints["n1"].client()).kv
        for number in range(6):
            await world.client(db=1).set("key", "old")
            old = world.leader(1)
            start_transfer(old.shards.replicas[1], {*world.nodes})
            await kv.put("redis/key", str(number))
            await world.until(lambda old=old: world.leader(1) not in (None, old), "another leads")
            for name in world.nodes:
                assert await world.client(name, db=1).get("key") == b"%d" % number


@pytest.mark.long
@pytest.mark.parametrize("db", [0, 1])
async def test_a_partitioned_leader_serves_no_stale_value(db):
    async with asyncio.timeout(60), World(shards=1) as world:
        old = world.leader(1)
        name = old.config.node
        replica = old.shards.replicas[1]
        stale_client = world.client(name, db=db)
        await stale_client.set("key", "old")
        for node in world.nodes.values():
            local_replica = node.shards.replicas[1]
            original_receive = local_replica.receive

            def receive(message, local_replica=local_replica, original_receive=original_receive):
                if local_replica is not replica and message.sender != replica.core.replica:
                    original_receive(message)

            local_replica.receive = receive
        await world.until(lambda: world.leader(1, excluding=name), "another leads")
        other = world.client(world.leader(1, excluding=name).config.node, db=db)
        await other.set("key", "new")
        with suppress(redis.RedisError, TimeoutError):
            async with asyncio.timeout(3):
                assert await stale_client.get("key") == b"new"


@pytest.mark.parametrize("db", [0, 2])
async def test_nothing_is_served_without_the_lease(db, monkeypatch):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        await database.query("SET", "key", "value", db=db)
        with monkeypatch.context() as patch:
            patch.setattr(RaftCore, "lease_read_index", lambda core: None)
            database.state.lease_until_s = 0
            database.engine.executor.turn = database.engine.executor.turn + 1
            reply = database.engine.router.serve(Context(db=db), [b"GET", b"key"])
            assert isinstance(reply, PendingReply) and reply.reply is None
        assert await wait_for_reply(reply) == b"$5\r\nvalue\r\n"


async def test_the_next_leader_completes_write_back(monkeypatch):
    async with asyncio.timeout(60), World(shards=1) as world:
        old = world.leader(1)
        kv = (await world.endpoints["n1"].client()).kv
        await kv.put("{cache}/2", '{"write": "back", "store": "users/"}')
        clients = [world.client(name, db=2) for name in world.nodes]
        while await kv.get("users/probe") is None:
            await asyncio.gather(*(client.set("probe", 1) for client in clients))
            await asyncio.sleep(0.1)
        monkeypatch.setattr("tenfold.node.engines.cache.persistence.write_buffer.WRITE_BACK_DELAY_S", 3600)
        await clients[0].mset({f"key {n}": n for n in range(100)})
        monkeypatch.setattr("tenfold.node.engines.cache.persistence.write_buffer.WRITE_BACK_DELAY_S", 0.05)
        start_transfer(old.shards.replicas[1], {*world.nodes})
        while await kv.count(prefix="users/key") < 100:
            await asyncio.sleep(0.01)
        assert world.leader(1) is not old


@pytest.mark.long
async def test_concurrent_writes_share_one_proposal():
    """Each log entry holds one proposal of the engine, and a single pipeline is one entry per shard."""
    async with asyncio.timeout(60), World(shards=4) as world:
        clients = [world.client(name, db=1) for name in world.names * 3]
        keys = range(100)
        proposed = []

        def applied():
            return [world.leader(shard).shards.replicas[shard].core.applied_index for shard in range(1, 5)]

        async def write(client):
            pipe = client.pipeline(transaction=False)
            for number in keys:
                pipe.set(f"key {number}", number)
            assert await pipe.execute() == [True] * 100

        await asyncio.gather(*map(write, clients))  # Now every node knows the leaders.
        for shard in range(1, 5):
            world.leader(shard).shards.replicas[shard].hooks.append(OnProposal(proposed.append))
        before = applied()
        await write(clients[0])
        assert applied() == [index + 1 for index in before] and len(proposed) == 4
        await asyncio.gather(*map(write, clients))
        assert len(proposed) == sum(applied()) - sum(before)
        assert await clients[1].mget(f"key {number}" for number in keys) == [b"%d" % number for number in keys]


async def test_a_large_container_is_committed_in_small_proposals(monkeypatch):
    """Only clients that write the same key wait meanwhile."""
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        numbers = [b"%d" % number for number in range(5000)]
        await database.query("RPUSH", "list", *numbers)
        sizes = []
        propose = database.state.replica.propose
        monkeypatch.setattr(
            database.state.replica, "propose", lambda proposal: (sizes.append(len(proposal.writes)), propose(proposal))
        )
        copying = asyncio.ensure_future(database.query("COPY", "list", "copy"))
        await world.until(lambda: sizes, "it has begun")
        pushing = asyncio.ensure_future(database.query("RPUSH", "copy", "last"))
        assert await database.query("SET", "key", 1) == b"OK" and not copying.done()
        assert await copying == 1 and await pushing == 5001 and max(sizes) <= PROPOSAL_OPS_MAX
        database.space.store.forget(b"copy")
        assert await database.query("LRANGE", "copy", 0, -1) == [*numbers, b"last"]


async def test_only_the_current_entries_of_a_stream_count_towards_the_size_limit():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "through") as database:
        database.space.string_bytes_max = 4000
        for _ in range(10):
            await database.query("XADD", "capped", "MAXLEN", 1, "*", "field", "x" * 1000)
        await database.query("XADD", "growing", "*", "field", "x" * 3000)
        with pytest.raises(RedisError, match="at most 4000"):
            await database.query("XADD", "growing", "*", "field", "x" * 3000)
