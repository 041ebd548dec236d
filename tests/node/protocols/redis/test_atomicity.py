"""What concurrent clients see in each kind of database, and state that must not depend on the node they reach."""

import asyncio
import hashlib

import pytest
import redis.asyncio as redis

from tenfold.client.cache import CACHE_DATABASE, pack
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.resp import SLICE_ELEMENTS
from tenfold.node.engines.cache.transactions.cross_shard import run_across_nodes
from tests.node.protocols.redis.redis_world import DurableWorld, World

every_database = pytest.mark.parametrize(
    "db",
    [
        pytest.param(0, id="durable"),
        pytest.param(1, id="persisted", marks=pytest.mark.long),
        pytest.param(CACHE_DATABASE, id="cache"),
    ],
)
KEYS = [f"key {number}" for number in range(8)]
"""With six shards, they are led by several nodes."""


@pytest.fixture
async def world():
    async with asyncio.timeout(100), DurableWorld(shards=6) as world:
        yield world


async def on_every_node(world, db, work):
    return await asyncio.gather(*(work(world.client(name, db=db)) for name in world.names))


async def read_while_writing(world, db, write, read):
    """Return all that the other nodes' clients read while one client writes."""
    writer = world.client("n1", db=db)
    values = []

    async def write_often():
        for _ in range(30):
            await write(writer)

    async def keep_reading(client):
        while not writing.done():
            values.append(await read(client))

    writing = asyncio.ensure_future(write_often())
    await asyncio.gather(writing, *(keep_reading(world.client(name, db=db)) for name in ("n2", "n3")))
    assert len(values) > 5
    return values


@every_database
@pytest.mark.long
async def test_transactions_and_scripts_are_isolated(world, db):
    async def add_one(pipe):
        value = int(await pipe.get("counter") or 0)
        pipe.multi()
        pipe.eval("return redis.call('SET', KEYS[1], ARGV[1])", 1, "counter", value + 1)

    async def count(client):
        for _ in range(10):
            await client.transaction(add_one, "counter")
            await client.eval("redis.call('SET', 'built', (redis.call('GET', 'built') or 0) + 1)", 0)

    await on_every_node(world, db, count)
    assert await world.client(db=db).mget("counter", "built") == [b"30", b"30"]

    def up_and_down(client):
        return client.pipeline().incr("counter").eval("redis.call('DECR', KEYS[1])", 1, "counter").execute()

    assert set(await read_while_writing(world, db, up_and_down, lambda client: client.get("counter"))) == {b"30"}


@pytest.mark.long
@every_database
async def test_commands_on_several_keys_are_isolated(world, db):
    async def fill_and_delete(client):
        pipe = client.pipeline()
        for key in KEYS:
            pipe.incr(key)
        await pipe.execute()
        await client.mset(dict.fromkeys(KEYS, 7))
        await client.delete(*KEYS)

    rows = await read_while_writing(world, db, fill_and_delete, lambda client: client.mget(KEYS))
    assert [row for row in rows if len(set(row)) > 1] == []


async def test_only_the_distributed_cache_refuses_an_undeclared_key_in_another_shard(world):
    script = "for _, key in ipairs(ARGV) do redis.call('INCR', key) end return 1"
    for db in (0, 1, 2):
        assert await world.client(db=db).eval(script, 1, "declared", *KEYS) == 1
    cache = world.client(db=CACHE_DATABASE)
    assert await cache.eval(script, 1, "{user}:a", "{user}:b") == 1
    with pytest.raises(redis.ResponseError, match="another shard without declaring it"):
        await cache.eval(script, 1, "declared", *KEYS)


@every_database
async def test_blocked_clients_are_served_in_order_and_hear_of_a_wrong_destination(world, db):
    client = world.client(db=db)
    pops = []
    for number in range(5):
        pops.append(asyncio.ensure_future(world.client(world.names[number % 3], db=db).blpop("jobs", 60)))
        await world.until(lambda: world.blocked_clients(db, b"jobs") == len(pops), "the client waits")
    await client.rpush("jobs", *"abcde")
    assert [element for _, element in await asyncio.gather(*pops)] == [b"a", b"b", b"c", b"d", b"e"]

    await client.set("text", 1)
    moving = asyncio.ensure_future(world.client("n2", db=db).blmove("jobs", "text", 0))
    await world.until(lambda: world.blocked_clients(db, b"jobs"), "the client waits")
    await client.rpush("jobs", "job")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        await moving
    assert await client.llen("jobs") == 1


async def test_all_nodes_show_the_same_clients_scripts_subscribers_and_keys(world):
    clients = [world.client(name, single_connection_client=True, client_name="ours") for name in world.names * 2]
    ids = [await client.client_id() for client in clients]
    assert len(set(ids)) == 6
    assert {int(row["id"]) for row in await clients[0].client_list() if row["name"] == "ours"} == set(ids)
    assert await clients[0].client_kill_filter(_id=ids[1]) == 1
    with pytest.raises(redis.ConnectionError):
        while True:
            await clients[1].ping()

    await clients[0].eval("return 'known'", 0)
    digest = hashlib.sha1(b"return 'known'").hexdigest()
    assert await clients[2].script_exists(digest, "0" * 40) == [True, False]
    assert await clients[4].pipeline().evalsha(digest, 0).execute() == [b"known"]
    await clients[0].script_flush()
    assert await clients[2].script_exists(digest) == [False]

    async with world.client("n3").pubsub() as subscriber:
        await subscriber.subscribe("news")
        await subscriber.get_message(timeout=None)
        assert await clients[0].pubsub_numsub("news", "other") == [(b"news", 1), (b"other", 0)]
        assert len(await clients[0].client_list(_type="pubsub")) == 1
        assert await clients[0].pipeline().set("a", 1, ex=60).publish("news", "multi").execute() == [True, 1]
        assert await clients[0].eval("return redis.call('PUBLISH', 'news', 'script')", 0) == 1
        assert [(await subscriber.get_message(timeout=None))["data"] for _ in range(2)] == [b"multi", b"script"]

    await world.client(db=1).mset(dict.fromkeys(KEYS, 1))
    keyspace = await clients[2].info("keyspace")
    assert {db: (row["keys"], row["expires"]) for db, row in keyspace.items()} == {"db0": (1, 1), "db1": (8, 0)}
    await clients[2].flushall()
    assert await clients[2].info("keyspace") == {}
    assert {"uptime_in_seconds", "used_memory_human", "cluster_enabled"} <= (await clients[2].info()).keys()


@every_database
@pytest.mark.parametrize("ending", [b"", pack([b"QUIT"]) + pack([b"INCR", b"key 0"])], ids=["half-close", "quit"])
async def test_a_client_that_stops_sending_gets_all_its_replies(db, ending):
    async with asyncio.timeout(30), DurableWorld(nodes=1) as world:
        reader, writer = await asyncio.open_connection("127.0.0.1", world.port("n1"))
        commands = [[b"AUTH", b"secret"], [b"SELECT", db], *([b"INCR", key.encode()] for key in KEYS)]
        writer.write(b"".join(map(pack, commands)) + ending)
        if not ending:
            writer.write_eof()
        assert await reader.read() == b"+OK\r\n" * 2 + b":1\r\n" * len(KEYS) + (b"+OK\r\n" if ending else b"")
        assert await world.client(db=db).get("key 0") == b"1"
        writer.close()


async def test_a_long_reply_does_not_show_later_writes_of_its_transaction():
    members = {b"%d" % number for number in range(SLICE_ELEMENTS + 1)}
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world:
        client = world.client()
        await client.sadd("set", *members)
        transaction = client.pipeline(transaction=True)
        transaction.smembers("set")
        transaction.sadd("set", "later")
        listed, added = await transaction.execute()
        assert added == 1
        assert set(listed) - members == set()
        assert len(listed) == len(members)


async def test_a_rename_across_nodes_writes_the_destination_before_it_deletes_the_source(monkeypatch):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world:
        client = world.client()
        await client.mset({"source": "short", "destination": "a longer value"})
        engine = world.engines["n1"]
        execute = engine.router.execute
        written_keys = []

        async def record_writes(context, args, **options):
            if args[0] == b"_RESTORE":
                written_keys.append(args[1])
            return await execute(context, args, **options)

        monkeypatch.setattr(engine.router, "execute", record_writes)
        await run_across_nodes(engine, Context(), b"RENAME", b"source", b"destination")
        assert written_keys == [b"destination", b"source"]
        assert await client.mget("source", "destination") == [None, b"short"]
