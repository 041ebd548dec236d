"""The leader of a durable database serves its own clients without detours, and still fairly and within its limits."""

import asyncio

import pytest
import redis.asyncio as redis

from tenfold.client.cache import pack
from tenfold.node.engines.cache.durable import forwarding
from tenfold.node.engines.cache.durable.journal import Journal
from tenfold.node.protocols.redis import server_commands
from tenfold.node.protocols.redis.stream import RespStream
from tests.node.protocols.redis.redis_world import DurableWorld


@pytest.fixture
async def world():
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        await world.client().set("key", 1)
        yield world


@pytest.fixture
def answered_on_arrival(monkeypatch):
    """The bytes that each call of `data_received` has sent before it returned."""
    sizes = []
    data_received = RespStream.data_received

    def record(stream, data):
        sent_before = stream.sent_bytes
        data_received(stream, data)
        sizes.append(stream.sent_bytes - sent_before)

    monkeypatch.setattr(RespStream, "data_received", record)
    return sizes


@pytest.fixture
def commits(monkeypatch):
    """An event without which no batch is committed. Tests request it after `world`, whose first write must pass."""
    allowed = asyncio.Event()
    commit = Journal.commit

    async def held_commit(journal, *writes):
        await allowed.wait()
        await commit(journal, *writes)

    monkeypatch.setattr(Journal, "commit", held_commit)
    return allowed


async def test_a_read_is_answered_on_arrival_and_a_write_is_not(world, answered_on_arrival):
    client = world.client()
    await client.get("key")
    async with asyncio.timeout(30):
        while not answered_on_arrival[-1]:  # A stalled host can make the leader renew its lease, or yield.
            assert await client.get("key") == b"1"
    await client.set("key", 2)
    assert answered_on_arrival[-1] == 0


async def test_many_requests_in_one_packet_do_not_keep_the_event_loop(world, answered_on_arrival):
    reader, writer = await asyncio.open_connection("127.0.0.1", world.port("n1"))
    writer.write(pack([b"AUTH", world.secret.encode()]))
    await reader.readline()
    answered_on_arrival.clear()
    writer.write((pack([b"GET", b"key"]) + pack([b"PING"])) * 50)  # Each PING ends a pipeline.
    replies = b"$1\r\n1\r\n+PONG\r\n"
    assert await reader.readexactly(50 * len(replies)) == 50 * replies
    assert sum(answered_on_arrival) <= len(replies)
    writer.close()


async def test_invalid_input_behind_a_command_ends_the_connection(world):
    for command, reply in [([b"GET", b"key"], b"$1\r\n1\r\n"), ([b"INCR", b"key"], b":2\r\n")]:
        reader, writer = await asyncio.open_connection("127.0.0.1", world.port("n1"))
        writer.write(pack([b"AUTH", world.secret.encode()]) + pack(command) + b"*x\r\n")
        async with asyncio.timeout(30):
            assert await reader.read() == b"+OK\r\n%b-ERR Protocol error: invalid multibulk length\r\n" % reply
        writer.close()


async def test_a_write_that_hangs_on_the_own_node_is_given_up_and_takes_effect_once(world, commits, monkeypatch):
    monkeypatch.setattr(forwarding, "ATTEMPT_S_MAX", 0.05)
    monkeypatch.setattr(forwarding, "RETRY_WINDOW_S", 0.3)
    with pytest.raises(redis.ConnectionError):
        await world.client().incr("key")
    commits.set()
    monkeypatch.undo()
    assert await world.client().get("key") == b"2"


async def test_an_info_that_times_out_leaves_the_database_open(world, commits, monkeypatch):
    monkeypatch.setattr(server_commands, "KEYSPACE_WAIT_S", 0.05)
    database = world.database()
    write = asyncio.ensure_future(world.client().incr("key"))
    await world.until(lambda: database.space.committing is not None, "the write is being committed")
    assert "db0" not in await world.client().info()
    assert not database.closed
    commits.set()
    assert await write == 2
