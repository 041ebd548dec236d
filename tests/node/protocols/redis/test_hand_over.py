"""A connection that becomes a link leaves all its further input to that link."""

import asyncio
from unittest.mock import Mock

from hiredis import Reader

from tenfold.client.cache import pack
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.sharding.link import SET_CONTEXT
from tenfold.node.engines.cache.wire import UNSENT_BYTES_MAX
from tenfold.node.replication.slices import OVERDRAFT_S
from tests.node.protocols.redis.redis_world import World
from tests.node.protocols.redis.streams import environment, stream_to
from tests.waiting import TIMEOUT_S, until

DB = 2


async def test_a_link_that_pauses_in_its_first_commands_runs_the_rest_in_their_own_database():
    async with asyncio.timeout(TIMEOUT_S), World() as world:
        leader = world.leader(1).config.node
        named, default = world.client(leader, db=DB), world.client(leader, db=0)
        await named.setrange("large", UNSENT_BYTES_MAX - 1, "x")
        engine = world.engines[leader]
        reader, writer = await asyncio.open_connection("127.0.0.1", world.port(leader))
        greeting = [b"PEER", engine.env.secret], [SET_CONTEXT, Context(db=DB).encode()]
        writer.write(b"".join(map(pack, [*greeting, [b"GET", b"large"], [b"INCR", b"count"]])))
        answers, replies = Reader(), []
        while len(replies) < 2:
            answers.feed(await reader.read(UNSENT_BYTES_MAX))
            for answer in iter(answers.gets, False):
                replies += answer if isinstance(answer, list) else [answer]
        writer.close()
        assert (await named.get("count"), await default.get("count")) == (b"1", None)
        assert replies[1] == b":1\r\n"


async def test_input_that_arrives_while_the_greeting_waits_for_its_turn_is_handed_over():
    env, readers = environment(), []
    stream = stream_to(lambda args: readers.append(stream.hand_over()), env)
    stream.connection_made(Mock(is_closing=lambda: False))
    env.slices.charge(OVERDRAFT_S)
    commands = [[b"GET", b"%d" % number] for number in range(3)]
    data = b"".join(map(pack, [[b"PEER", b"secret"], *commands]))
    split = data.index(b"GET") - 3  # It is in a header, which the framer holds back.
    stream.data_received(data[:split])
    stream.data_received(data[split:])
    (reader,) = await until(lambda: readers)
    assert list(iter(reader.gets, False)) == commands
