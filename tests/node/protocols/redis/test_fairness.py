"""One client of the Redis endpoint cannot monopolize the node's time or memory."""

import asyncio
from collections import deque
from unittest.mock import Mock

import pytest
import redis.asyncio as redis

from tenfold.client.cache import pack
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.reply import Context, wait_for_reply
from tenfold.node.engines.cache.resp import SLICE_ELEMENTS, decode
from tenfold.node.engines.cache.scripting import runner
from tenfold.node.engines.cache.transactions.isolation import evaluate_here
from tenfold.node.engines.cache.wire import LARGE_BYTES, UNSENT_BYTES_MAX, pack_in_pieces, write_pieces
from tests.node.protocols.redis.keyspaces import last_reply, new_keyspace
from tests.node.protocols.redis.redis_world import World
from tests.node.protocols.redis.streams import stream_to


async def count_turns(work):
    task = asyncio.ensure_future(work)
    count = 0
    while not task.done():
        await asyncio.sleep(0)
        count += 1
    return count, decode(task.result())


@pytest.mark.long
async def test_a_runaway_script_is_stopped(monkeypatch):
    monkeypatch.setattr(runner, "BUSY_S", 0.05)
    monkeypatch.setattr(runner, "MEMORY_BYTES_MAX", 32 << 20)
    async with asyncio.timeout(30), World() as world:
        client = world.client()
        for text, message in (
            ("while true do end", "BUSY"),
            ("while true do pcall(function() while true do end end) end", "BUSY"),
            ("xpcall(function() while true do end end, function() while true do end end)", "BUSY"),
            ("coroutine.wrap(function() while true do end end)()", "BUSY"),
            ("local t = {} while true do t[#t + 1] = ('x'):rep(1e5) .. redis.call('PING').ok .. #t end", "memory"),
        ):
            with pytest.raises(redis.ResponseError, match=message):
                await client.eval(text, 0)
        assert await client.eval("return {pcall(redis.call, 'INCR', KEYS[1]), ARGV[1]}", 1, "key", "x") == [1, b"x"]
        monkeypatch.setattr(runner, "RUN_S_MAX", 1)
        with pytest.raises(redis.ResponseError, match="BUSY"):
            await client.eval("while true do pcall(redis.call, 'TIME') end", 0)


@pytest.mark.long
async def test_the_event_loop_runs_during_a_long_script(monkeypatch):
    monkeypatch.setattr(runner, "RUN_S_MAX", 60)  # A busy host must not end it.
    async with asyncio.timeout(60), World(nodes=1, shards=1) as world:
        await world.client().ping()
        engine = world.engines["n1"]
        for source, value in (
            (b"for i = 1, 2000 do redis.call('INCR', KEYS[1]) end return 1", 1),
            (b"local n = 0 for i = 1, 1e7 do n = n + 1 end return n", 10_000_000),
        ):
            count, reply = await count_turns(evaluate_here(engine, Context(), source, b"1", b"key"))
            assert count > 10 and reply == value


@pytest.mark.long
async def test_a_slow_command_yields_to_other_clients():
    """A short command is answered in one iteration of the event loop, and a long one takes many."""
    size = 5 * SLICE_ELEMENTS
    thread_turns_min = 3  # Even a thread that finishes at once needs these to hand its result back.
    async with asyncio.timeout(30), World(nodes=1) as world:
        engine = CacheEngine(world.endpoints["n1"])
        await engine.leases.wait_for_lease(1)
        members = [b"%d" % n for n in range(size)]
        for words in ([b"SADD", b"k", *members], [b"RPUSH", b"l", *members], [b"HSET", b"h", *members]):
            await engine.router.execute(Context(), words)

        assert await count_turns(engine.router.execute(Context(), [b"SCARD", b"k"])) == (1, size)
        count, value = await count_turns(engine.router.execute(Context(), b"SORT l DESC LIMIT 0 1".split()))
        assert count >= thread_turns_min and value == [members[-1]]
        for command in "SUNIONSTORE copy k l2", "COPY k copy REPLACE":
            count, value = await count_turns(engine.router.execute(Context(), command.encode().split()))
            assert count >= thread_turns_min and value in (1, size), command
            assert len(engine.handover.shard_states[1].space(0).find(b"copy")) == size, command
        for command in "SMEMBERS k", "HGETALL h", "LRANGE l 0 -1", "SORT l", "SINTER k k", "ZUNION 2 k k WITHSCORES":
            count, value = await count_turns(engine.router.execute(Context(proto=3), command.encode().split()))
            assert count > 4 and len(value) == size // (2 if command[0] == "H" else 1), command


async def test_a_write_waits_for_a_slow_command_that_has_not_reached_its_thread():
    async with asyncio.timeout(30), World(nodes=1) as world:
        engine = CacheEngine(world.endpoints["n1"])
        await engine.leases.wait_for_lease(1)
        await engine.router.execute(Context(), [b"SADD", b"k", *(b"%d" % n for n in range(SLICE_ELEMENTS + 1))])
        replies = [engine.router.serve(Context(), command.split()) for command in (b"SUNIONSTORE k k other", b"DEL k")]
        await asyncio.gather(*map(wait_for_reply, replies))
        assert await engine.router.query(Context(), [b"SCARD", b"k"]) == 0


def test_a_huge_value_is_forwarded_without_a_copy():
    value = b"x" * LARGE_BYTES
    written = []
    write_pieces(Mock(write=written.append), pack_in_pieces([b"SET", b"key", value]))
    assert any(item is value for item in written) and b"".join(written) == pack([b"SET", b"key", value])


def new_stream(served, transport):
    stream = stream_to(lambda args: served.append(args) or b"x" * (UNSENT_BYTES_MAX // 2))
    stream.connection_made(transport)
    return stream


async def test_a_client_that_does_not_read_is_paused_but_may_keep_sending():
    """redis-py sends all of a pipeline before it reads."""
    served = []
    transport = Mock(is_closing=lambda: False)
    stream = new_stream(served, transport)
    transport.write.side_effect = lambda data: stream.write_paused or stream.pause_writing()
    for number in range(2):
        stream.data_received(pack([b"%d" % number]) * 4)
    assert len(served) == 3 and not transport.pause_reading.called
    transport.write.side_effect = None
    stream.resume_writing()
    assert served == [[b"0"]] * 4 + [[b"1"]] * 3


async def test_large_replies_are_spread_over_many_turns():
    served = []
    new_stream(served, Mock(is_closing=lambda: False)).data_received(pack([b"x"]) * 30)
    assert len(served) == 3
    async with asyncio.timeout(30):
        while len(served) < 30:
            await asyncio.sleep(0)


@pytest.mark.long
async def test_read_ahead_is_limited_for_a_client_that_does_not_read():
    async with asyncio.timeout(30), World(shards=1) as world:
        other = next(name for name in world.names if name != world.leader(1).config.node)
        client = world.client(other)
        value = b"x" * 500_000
        await client.set("key", value)
        reader, writer = await asyncio.open_connection("127.0.0.1", world.endpoints[other].ports["redis"])
        writer.write(pack([b"AUTH", b"secret"]) + pack([b"GET", b"key"]) * 100)
        assert await reader.readexactly(6) == b"+OK\r\n$"
        assert (await world.client(world.leader(1).config.node).info())["keyspace_hits"] < 50
        await reader.readexactly(100 * len(b"$500000\r\n%b\r\n" % value) - 1)
        writer.close()


@pytest.mark.parametrize(
    "commands", ["LPUSH k a; LTRIM k 0 9999", "LRANGE k -3 -1", "LREM k 1 2", "LREM k -1 9997", "RPUSH k a; LPOP k"]
)
def test_the_ends_of_a_long_list_are_reached_without_going_through_it(commands, monkeypatch):
    visited = []

    class Watched(deque):
        def __iter__(self):
            return (visited.append(item) or item for item in super().__iter__())

    space = new_keyspace()
    space.put(b"k", Watched(b"%d" % number for number in range(10_000)))
    space.finish_write(b"k")
    monkeypatch.setattr("tenfold.node.engines.cache.commands.lists.deque", Watched)
    visited.clear()
    assert last_reply(space, commands)[0] != "-" and len(visited) < 1000
