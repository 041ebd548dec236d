"""Tenfold and a real redis-server get the same random commands, transactions and scripts, and must reply alike."""

import asyncio
import json
import os
import random
from itertools import cycle

import pytest
from redis.asyncio import Redis, ResponseError

from tenfold.client.cache import CACHE_DATABASE
from tenfold.node.engines.cache.durable import journal, layout, persistence
from tests.node.protocols.redis.paired_servers import connected
from tests.node.protocols.redis.redis_fuzz import KEYS, Generator
from tests.node.protocols.redis.redis_world import DurableWorld

SEEDS = range(int(os.environ.get("REDIS_FUZZ_SEEDS", "1")))
READ_ALL = [
    ["GET"],
    ["HGETALL"],
    ["LRANGE", "0", "-1"],
    ["SMEMBERS"],
    ["ZRANGE", "0", "-1", "WITHSCORES"],
    ["XRANGE", "-", "+"],
    ["XPENDING", "g", "-", "+", "100"],
    ["PEXPIRETIME"],
]


async def fuzz(world, redis_port, db, proto, seed, steps, prefix=""):
    generate = Generator(f"{seed}/{db}/{proto}", whole_database=db == 0, prefix=prefix)
    async with (
        connected(world, redis_port, db, proto) as client,
        connected(world, redis_port, db, proto, world.names[-1]) as other,
    ):
        await client.check(["FLUSHDB"])
        for step in range(steps):
            commands = [generate.command_or_script() for _ in range(generate.random.randint(1, 6))]
            choice = generate.random.random()
            if choice < 0.6:
                await client.check(*commands)
            elif choice < 0.8:
                await client.check(["MULTI"], *commands, ["EXEC"])
            else:  # The transaction must fail exactly if the other client's command changed a watched key.
                interference = generate.command()
                await client.check(["WATCH", generate.key(), *(word for word in interference if word in KEYS)])
                await other.check(interference)
                await client.check(["MULTI"], *commands, ["EXEC"])
            if step % 25 == 24:
                if db == 0:
                    await world.unload_keys()
                await client.check(*([name, key, *rest] for key in KEYS for name, *rest in READ_ALL))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("proto", [2, 3])
@pytest.mark.long
async def test_the_durable_database_replies_like_redis(redis_port, proto, seed):
    async with asyncio.timeout(120), DurableWorld(nodes=1) as world:
        await fuzz(world, redis_port, 0, proto, seed, 400)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.long
async def test_values_in_rows_and_batches_of_many_entries_reply_like_redis(redis_port, seed, monkeypatch):
    """Tiny limits send small values through the code for large ones."""
    monkeypatch.setattr(persistence, "INLINE_ELEMENTS", 1)
    monkeypatch.setattr(persistence, "CHUNK_BYTES", 2)
    monkeypatch.setattr(persistence, "PATCH_BYTES_MAX", 6)
    monkeypatch.setattr(layout, "PIECE_BYTES", 20)
    monkeypatch.setattr(journal, "ENTRY_RECORDS", 25)
    async with asyncio.timeout(120), DurableWorld(nodes=1) as world:
        await fuzz(world, redis_port, 0, 2, f"rows {seed}", 300)
        await fuzz(world, redis_port, 0, 2, f"rows {seed}", 150, prefix="X")


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("db", "proto"), [(0, 3), (CACHE_DATABASE, 2)])
@pytest.mark.long
async def test_streams_and_their_groups_reply_like_redis(redis_port, db, proto, seed):
    async with asyncio.timeout(120), DurableWorld(nodes=1) as world:
        await fuzz(world, redis_port, db, proto, f"streams {seed}", 200, prefix="X")


async def read_until_marker(subscriber):
    """Return the messages that a subscriber gets before the notification about the key `marker`."""
    messages = []
    while (message := (await subscriber.read())[1][2:])[0] != ("$", subscriber.marker_channel):
        messages.append(message)
    return messages


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("db", [0, CACHE_DATABASE])
@pytest.mark.long
async def test_keyspace_notifications_are_those_of_redis(redis_port, db, seed):
    generate = Generator(f"events {seed}/{db}", whole_database=False)
    async with (
        asyncio.timeout(120),
        DurableWorld(nodes=1) as world,
        connected(world, redis_port, db, 2) as client,
        connected(world, redis_port, db, 2) as listener,
    ):
        # Without `x`, because the moment at which a server notices an expiry is not defined.
        await client.check(["FLUSHDB"], ["CONFIG", "SET", "notify-keyspace-events", "Ktzhsl$g"])
        await client.check(["CONFIG", "GET", "notify-keyspace-events"])
        await listener.check(["PSUBSCRIBE", "__key*"])
        subscribers = (listener.ours, listener.reference)
        for subscriber in subscribers:
            subscriber.marker_channel = b"__keyspace@%d__:marker" % db
        for _ in range(150):
            commands = [generate.command() for _ in range(8)]
            await client.check(*commands, ["SET", "marker", "1"])
            ours, expected = [await read_until_marker(subscriber) for subscriber in subscribers]
            assert ours == expected, commands
        await client.check(["CONFIG", "SET", "notify-keyspace-events", ""])


@pytest.mark.long
async def test_what_redis_has_dumped_can_be_restored(redis_port):
    numbers = [sign * 2**bits for bits in (0, 6, 7, 11, 12, 14, 15, 22, 23, 31, 40) for sign in (1, -1)]
    texts = ["", "a" * 63, "ab" * 62, "b" * 126, random.Random(1).randbytes(5000), "c" * 16378, "d" * 20_000]
    many = range(600)
    reads = {"string": "GET", "list": "LRANGE 0 -1", "set": "SORT ALPHA", "hash": "HGETALL", "zset": "ZPOPMIN 999"}
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world, Redis(port=redis_port) as reference:
        ours = world.client()
        await reference.flushdb()
        await reference.mset({f"string {index}": value for index, value in enumerate([*numbers, *texts])})
        for index, members in enumerate([numbers, texts, ["x", 1], many]):
            await reference.rpush(f"list {index}", *members)
            await reference.sadd(f"set {index}", *members)
            await reference.hset(f"hash {index}", mapping=dict.fromkeys(members, index))
            await reference.zadd(f"zset {index}", dict(zip(members, cycle([1, -2.5, float("inf")]))))
        for key in await reference.keys():
            payload = await reference.dump(key)
            with pytest.raises(ResponseError, match="checksum"):
                await ours.restore(key, 0, payload[:-1] + bytes([payload[-1] ^ 1]))
            await ours.restore(key, 0, payload)
            name, *words = reads[key.decode().split()[0]].split()
            assert await ours.execute_command(name, key, *words) == await reference.execute_command(name, key, *words)
        await reference.function_load("#!lua name=dumped\nredis.register_function('seven', function() return 7 end)")
        await ours.function_restore(await reference.function_dump())
        await reference.function_flush()
        await ours.function_restore(await ours.function_dump(), policy="FLUSH")
        assert await ours.fcall("seven", 0) == 7


async def test_functions_and_connection_commands_reply_like_redis(redis_port):
    def library(name, *functions):
        return f"#!lua name={name}\n" + "\n".join(f"redis.register_function{function}" for function in functions)

    store = "('store', function(keys, args) return redis.call('SET', keys[1], args[1]) end)"
    read = """{function_name = 'read', callback = function(keys) return redis.call('GET', keys[1]) end,
        flags = {'no-writes'}, description = 'reads'}"""
    invalid_libraries = ["return 1", "#!lua\n", "#!js name=x\n", "#!lua name=a-b\n", "#!lua name=x y=1\n", library("x")]
    commands = [
        ["FUNCTION", "FLUSH"],
        ["FCALL", "store", "1", "k", "v"],
        *(["FUNCTION", "LOAD", source] for source in invalid_libraries),
        *(["FUNCTION", "LOAD", library(name, store)] for name in ("one", "one", "two")),
        ["FUNCTION", "LOAD", "REPLACE", library("one", store)],
        ["FUNCTION", "LOAD", library("two", read)],
        *(["FUNCTION", "LIST", "LIBRARYNAME", glob, "WITHCODE"] for glob in ("o*", "two", "none")),
        ["FUNCTION", "STATS"],
        *([call, name, "1", "k", "v"] for call in ("FCALL", "FCALL_RO") for name in ("store", "READ")),
        *(["MULTI"], ["FCALL", "store", "1", "k", "w"], ["FCALL", "read", "1", "k"], ["EXEC"]),
        *(["FUNCTION", "DELETE", "one"], ["FUNCTION", "DELETE", "one"], ["FCALL", "store", "1", "k", "v"]),
        *(["SPUBLISH", "s", "m"], ["PUBSUB", "SHARDNUMSUB", "s"], ["PUBSUB", "SHARDCHANNELS"], ["ROLE"]),
        *(["SUBSCRIBE", "c"], ["SSUBSCRIBE", "s"], ["SUNSUBSCRIBE"], ["RESET"]),
    ]
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world, connected(world, redis_port, 0, 2) as client:
        await client.check(*commands)
        assert await client.ours.send(["GET", "k"]) == [("-", b"NOAUTH Authentication required.")]


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("db", "proto"), [(0, 3), (1, 2), (CACHE_DATABASE, 2), (CACHE_DATABASE, 3)])
async def test_every_kind_of_database_replies_like_redis_on_three_nodes(redis_port, db, proto, seed):
    async with asyncio.timeout(120), DurableWorld(shards=6) as world:
        await fuzz(world, redis_port, db, proto, f"three {seed}", 300)


@pytest.mark.parametrize("proto", [2, 3])
@pytest.mark.long
async def test_scripts_see_the_environment_of_redis(redis_port, proto):
    scripts = """
        return {1, 2.9, -2.9, 'x', true, false, nil, 5}
        return {ok = true}
        return {err = 404}
        return {ok = 'two\\r\\nlines'}
        return {err = 'plain'}
        return redis.error_reply('plain')
        return redis.error_reply('CODE and text')
        return redis.status_reply('fine')
        return {double = 2.5}
        return {map = {a = 1}}
        return {set = {a = true}}
        return {big_number = '123456789012345678901234567890'}
        return {verbatim_string = {format = 'txt', string = 'hello'}}
        redis.setresp(3) return {true, false}
        return {1, {err = 'ERR inside'}, {2, {3}}}
        return 0/0
        return 1e30
        local limit = 5 return limt
        counter = 1
        redis.call = nil
        string.rep = nil
        error('boom')
        error({err = 'CUSTOM boom'})
        return nil + 1
        return (
        return redis.call()
        return redis.call('SET', 'k', redis.call('GET', 'missing'))
        return redis.call('SET', 'k', true)
        return redis.call('SET', 'k', {})
        return redis.call('GET')
        redis.call('SET', 'k', 0.1) return redis.call('GET', 'k')
        redis.call('SET', 'k', 1e15) return redis.call('GET', 'k')
        redis.call('SET', 'k', 1700000000123) return redis.call('GET', 'k') .. 1700000000123 .. ' ' .. 2^53
        return {redis.replicate_commands(), redis.sha1hex('abc'), redis.sha1hex(1)}
        return {table.getn({7, 8}), table.maxn({7}), math.mod(7, 4), math.log10(1000), tostring(tonumber('inf'))}
        return {string.gfind('a b', '%a')(), ('a.b'):find('\\.'), string.format('%d', 3.7), _VERSION}
        local t = {'b', 'a'} table.sort(t, function(x, y) return redis.call('ECHO', x) < y end) return t
        return (string.gsub('ab', '.', function(c) return redis.call('ECHO', c .. c) end))
        return coroutine.wrap(function() coroutine.yield(7) end)()
        return {xpcall(function() error('x', 0) end, function(e) return e .. '!' end)}
        return loadstring('return KEYS')()
        return loadstring(string.dump(function() return 1 end)) == nil
        return redis.call('EVAL', 'return 1', 0)
        #!lua\\nreturn 1
        #!lua flags=no-writes\\nreturn redis.pcall('SET', 'k', 1)
        #!lua flags=nonsense\\nreturn 1
        #!python\\nreturn 1
    """
    async with (
        asyncio.timeout(60),
        DurableWorld(nodes=1) as world,
        connected(world, redis_port, 0, proto) as client,
    ):
        await client.check(["FLUSHDB"], ["SCRIPT", "FLUSH"])
        differences = []
        for line in scripts.strip().splitlines():
            source = line.strip().replace("\\n", "\n") if "#!" in line else line.strip()
            ours, expected = [await server.send(["EVAL", source, "0"]) for server in (client.ours, client.reference)]
            if ours != expected:
                differences.append(f"{source}: {ours} instead of {expected}")
        assert not differences, "\n".join(differences)
        for args in (["EVAL", "return 1", "2", "k"], ["EVAL", "return 1", "-1"], ["EVALSHA", "0" * 40, "0"]):
            assert await client.ours.send(args) == await client.reference.send(args)


def library_calls(seed):
    """Yield calls of cjson, cmsgpack, struct and bit as the Lua source of a function and its arguments."""
    draw = random.Random(seed)
    edges = [sign * 2**bits + step for bits in (5, 7, 8, 15, 16, 31, 32, 53) for sign in (1, -1) for step in (-1, 0)]
    fractions = [0.1, 1.5, 2.5, -2.5, 1e-40, 5e-324, 3.5e38, 1e300, *(draw.uniform(-1e6, 1e6) for _ in range(5))]
    numbers = [*map(repr, [0, *edges, *fractions]), "1/0", "-1/0", "2^63", "-2^63"]
    values = r"""nil; true; false; ''; 'a/"\\\0\1\b\t\n\f\r\127\200'; ('x'):rep(31); ('x'):rep(32); ('x'):rep(256);
        ('x'):rep(65536); {}; {1, 'two', {3}}; {1, nil, 3}; {[20] = 1}; {[1.5] = 1}; {[0] = 1}; {a = {b = {}}};
        {[true] = 1}; {cjson.null}; {type}; {('x'):rep(16):byte(1, 16)}; {a = 1, b = 2, c = 3, 4};
        (function() local t = {} t[1] = t return t end)()"""
    for value in [*numbers, *values.split(";")]:
        yield f"cjson.encode, {value}"
        yield f"cmsgpack.pack, {value}, 1"
        yield f"cmsgpack.unpack, cmsgpack.pack({value}, nil, 1)"
    documents = r"""{"a": [1, -2.5e3, true, false, null, {}, []]} | "\u00e9\u20ac\ud83d\ude00\/\n\u0000" | "\ud83d" |
        "\ude00" | "\u12" | "\q" | "open | [1,] | [1 2] | {"a" 1} | {"a": 1,} | {1: 2} | {"a": 1 "b" | 1 2 | | nul | - |
        0x1F | +1 | 01 | 1. | .5 | 1e | 1e5 | -inf | Infinity | tru | 12345678901234567890 | ] | 1e400"""
    for document in [*map(str.strip, documents.split("|")), "[" * 1001, json.dumps({"k": draw.random()})]:
        yield f"cjson.decode, [==[{document}]==]"
    for data in (r"\193", r"\146\1", r"\217\5a", r"\207\255\255\255\255\255\255\255\255", r"\196\1a", ""):
        yield f"cmsgpack.unpack, '{data}'"
    for offset in range(5):
        yield rf"cmsgpack.unpack_one, '\1\2\3', {offset}"
        yield rf"cmsgpack.unpack_limit, '\1\2\3', 2, {offset}"
    for number in numbers[:-4]:
        for fields in ("f", ">d", *(() if "e+" in number else ("b", ">H", "<i3", ">I", "l", ">L", "!4 b i8"))):
            yield f"struct.pack, '{fields}', {number}, 7"
            yield f"struct.unpack, '{fields}', struct.pack('{fields}', {number}, 7)"
    for fields in ("s", "c", "c0", "x s", "bc0", "!bd", "!3", "i33"):
        yield f"struct.pack, '{fields}', '2', 3"
        yield rf"struct.unpack, '{fields}', 'x\2ab\0cd', 2"
        yield f"struct.size, '{fields}'"
    yield from ("struct.pack, 'z', 1", "struct.pack, 'c2', 'abc'", "struct.unpack, 'c9', 'abc'")
    words = [number for number in numbers[:-4] if abs(float(number)) < 2**51]
    for name in ["tobit", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror", "bswap", "tohex"]:
        for _ in range(20):
            second = draw.choice(words) if name.startswith("b") else draw.randint(-9, 40)
            yield f"bit.{name}, {draw.choice(words)}, {second}"


DESCRIBE_RESULTS = """
local function describe(value)
  if type(value) == 'number' then return string.format('number %.17g', value) end
  if type(value) == 'userdata' then return tostring(value == cjson.null) end
  if type(value) ~= 'table' then return type(value) .. ' ' .. tostring(value) end
  local parts = {}
  for key, member in pairs(value) do parts[#parts + 1] = describe(key) .. ' = ' .. describe(member) end
  table.sort(parts)
  return '{' .. table.concat(parts, ', ') .. '}'
end
local function results(succeeded, ...)
  if succeeded then return describe{select('#', ...), ...} end
  return (string.gsub(..., "to '.-'", 'to the function'))
end
"""


@pytest.mark.parametrize("seed", SEEDS)
async def test_the_lua_libraries_compute_what_those_of_redis_do(redis_port, seed):
    calls = list(library_calls(seed))
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world, connected(world, redis_port, 0, 2) as client:
        differences = []
        for start in range(0, len(calls), 100):
            batch = calls[start : start + 100]
            source = DESCRIBE_RESULTS + "return {" + ", ".join(f"results(pcall({call}))" for call in batch) + "}"
            [(_, ours)], [(_, expected)] = [
                await end.send(["EVAL", source, "0"]) for end in (client.ours, client.reference)
            ]
            assert isinstance(ours, list) and isinstance(expected, list), (ours, expected)
            differences += [row for row in zip(batch, ours, expected, strict=True) if row[1] != row[2]]
        assert not differences, "\n".join(f"{row!s:.300}" for row in differences)


async def test_client_list_info_and_monitor_report_the_same_as_redis(redis_port):
    async def observe(client, observer):
        await client.client_setname("worker")
        before = (await client.info())["total_commands_processed"]
        await client.pipeline(transaction=False).set("k", 1).incr("k").get("k").execute()
        counted = (await client.info())["total_commands_processed"] - before
        await client.pipeline(transaction=False).get("k").strlen("k").execute()
        (listed,) = [entry for entry in await observer.client_list() if entry["name"] == "worker"]
        async with observer.monitor() as monitor:
            await client.pipeline(transaction=False).set("k", b'"\\\r\n\xff').get("k").execute()
            await client.pipeline().delete("k").execute()
            lines = [await monitor.connection.read_response() for _ in range(5)]
        commands = [line.split(b" ", 1)[1].replace(listed["addr"].encode(), b"") for line in lines]
        newer_fields = {"watch", "lib-name", "lib-ver"}
        return counted, listed.keys() - newer_fields, listed["cmd"], (await client.client_info())["cmd"], commands

    async with asyncio.timeout(60), DurableWorld(shards=1) as world:
        for db in (0, CACHE_DATABASE):
            async with Redis(port=redis_port, db=db) as client, Redis(port=redis_port) as observer:
                expected = await observe(client, observer)
            async with world.client("n1", db=db) as client:
                assert await observe(client, world.client("n2")) == expected
            world.engines["n1"].links.internal_commands[b"_MONITOR"].__self__.unread.clear()  # Restores the fast path.


async def test_monitor_hides_secrets():
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world, world.client().monitor() as monitor:
        for protocol in (2, 3):
            await world.client(protocol=protocol).ping()
            while (command := (await monitor.next_command())["command"]) != "PING":
                assert world.secret not in command
