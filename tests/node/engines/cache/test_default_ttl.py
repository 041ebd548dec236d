"""The default TTL of a bound database does not make a permanent key of the store expire."""

import pytest
from msgspec import msgpack

from tenfold.client.cache import Settings
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.memory.values import pack
from tenfold.node.engines.cache.persistence.handover import InheritedWrites
from tenfold.node.engines.cache.reply import Context
from tests.client.cache.cache_world import BOUND
from tests.node.engines.cache.bound_leader import bound_leader

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def leader():
    async with bound_leader(nodes=1) as leader:
        leader.engine.env.memory.pool(BOUND, Settings(write="back", store="users/", ttl_ms=60_000))
        await leader.world.put(b"users/key", b"1")
        await leader.world.put(b"users/hash", pack({b"field": b"1"}))
        yield leader


async def expires(leader, key=b"key"):
    await leader.flush()
    stored = await leader.world.get(b"users/" + key)
    assert stored.version
    return stored.expires_ms != 0


async def test_a_key_that_is_only_modified_stays_permanent(leader):
    for command in (
        "INCR key",
        "APPEND key 0",
        "GETEX key PERSIST",
        "SET key 2 NX",
        "SET key 2 KEEPTTL",
        "HSET hash other 2",
    ):
        await leader.query(command)
        assert not await expires(leader, command.split()[1].encode()), command
    with pytest.raises(RedisError, match="WRONGTYPE"):
        await leader.query("LLEN key")
    assert not await expires(leader)


async def test_a_key_stays_permanent_if_another_node_has_modified_it(leader):
    await leader.engine.router.query(Context(db=BOUND), [b"_RESTORE", b"key", msgpack.encode([None, pack(b"2")])])
    assert not await expires(leader)
    inherited = InheritedWrites(leader.space.store, leader.state.replica)
    inherited.add(b"key", None, pack(b"3"), [])
    await inherited.adopt(leader.state.term)
    assert not await expires(leader)
    assert await leader.query("GET key") == b"3"


async def test_a_key_that_is_created_or_overwritten_expires(leader):
    await leader.query("DEL hash")
    for command in ("SET key 2", "INCR counter", "RPUSH list a", "HSET hash field 1", "SET new 1 KEEPTTL"):
        await leader.query(command)
        assert await expires(leader, command.split()[1].encode()), command
