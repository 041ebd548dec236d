"""A connection that becomes a link leaves all its further input to that link."""

import asyncio
from unittest.mock import Mock

import pytest
from hiredis import Reader

from tenfold.client.cache import pack
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.sharding.link import SET_CONTEXT
from tenfold.node.engines.cache.wire import UNSENT_BYTES_MAX
from tenfold.node.protocols.redis import dispatch
from tenfold.node.replication.slices import OVERDRAFT_S
from tests.node.protocols.redis.redis_world import World
from tests.node.protocols.redis.streams import environment, stream_to
from tests.waiting import TIMEOUT_S, until

LINK_DB = 2
"""The database that the link names for its commands. A client starts in database 0."""


async def test_a_link_that_pauses_in_its_first_commands_runs_the_rest_in_their_own_database():
    async with asyncio.timeout(TIMEOUT_S), World() as world:
        leader = world.leader(1).config.node
        in_link_db, in_db_0 = world.client(leader, db=LINK_DB), world.client(leader, db=0)
        await in_link_db.setrange("large", UNSENT_BYTES_MAX - 1, "x")
        engine = world.engines[leader]
        reader, writer = await asyncio.open_connection("127.0.0.1", world.port(leader))
        greeting = engine.links.link_greeting(leader), [SET_CONTEXT, Context(db=LINK_DB).encode()]
        writer.write(b"".join(map(pack, [*greeting, [b"GET", b"large"], [b"INCR", b"count"]])))
        answers, replies = Reader(), []
        while len(replies) < 2:
            data = await reader.read(UNSENT_BYTES_MAX)
            assert data, "the node has closed the link"
            answers.feed(data)
            for answer in iter(answers.gets, False):
                replies += answer if isinstance(answer, list) else [answer]
        writer.close()
        assert (await in_link_db.get("count"), await in_db_0.get("count")) == (b"1", None)
        assert replies[1] == b":1\r\n"


@pytest.mark.parametrize("is_own_user", [True, False])
async def test_only_a_link_of_the_clusters_own_user_outlasts_a_rotation_of_the_secret(monkeypatch, is_own_user):
    monkeypatch.setattr(dispatch, "is_own_user", lambda *_: is_own_user)
    async with asyncio.timeout(TIMEOUT_S), World(nodes=1) as world:
        recipient = world.nodes["n1"].config.node_address.recipient.encode()
        reader, writer = await asyncio.open_connection("127.0.0.1", world.port("n1"))
        writer.write(pack([b"PEER", world.secret.encode(), recipient]) + pack([b"GET", b"key"]))
        assert await reader.read(UNSENT_BYTES_MAX)
        world.nodes["n1"].access.end_owner_logins()
        writer.write(pack([b"GET", b"key"]))
        (answer,) = await asyncio.gather(reader.read(UNSENT_BYTES_MAX), return_exceptions=True)
        writer.close()
        assert (isinstance(answer, bytes) and answer != b"") == is_own_user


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
