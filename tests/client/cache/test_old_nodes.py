"""The cache on nodes that serve it only through the Redis protocol."""

from contextlib import nullcontext

import pytest

from tenfold import Unavailable, UnknownOutcome
from tenfold.client.cache.old_connections import SHARED_MAX
from tenfold.cluster.faults.kinds import Kind
from tests.client.cache.cache_world import DURABLE, IN_MEMORY, HeldLoader, returning

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def old_release(world):
    world.downgrade()


async def test_every_method_works_with_few_connections_until_the_upgrade(world, ann):
    cache = ann.cache
    connections = world.servers["n1"].clients.connections
    await cache.put("a", "1", ttl=60)
    assert await cache.get_many(["a"] * 50) == [b"1"] * 50
    assert 0 < len(connections) <= SHARED_MAX
    assert await cache.load("b", returning("2"), tags=["tag"]) == await cache.run("GET", "b") == b"2"
    assert (await cache.invalidate(tag="tag"), await cache.delete("a")) == (1, True)
    assert (await cache.stats())[0].keys == 0
    world.upgrade()
    world.network.listening.pop(world.redis_addresses["n1"])
    for connection in list(connections.values()):
        connection.close()
    await cache.put("a", "3")
    assert await cache.get("a") == b"3"


@pytest.mark.parametrize("db", [DURABLE, IN_MEMORY])
@pytest.mark.parametrize("is_native", [False, True])
async def test_a_delete_keeps_a_loader_that_uses_a_lock_key_from_storing(world, ann, bob, db, is_native):
    loader = HeldLoader()
    loading = await loader.start(ann, "key", db=db)
    if is_native:
        world.upgrade()
    await bob.cache.delete("key", db=db)
    world.downgrade()
    loader.finish()
    assert (await loading, await bob.cache.get("key", db=db)) == (b"loaded", None)


@pytest.mark.parametrize(("db", "value"), [(DURABLE, b"value"), (IN_MEMORY, None)])
async def test_a_write_without_a_reply_is_not_repeated(world, ann, db, value):
    world.add_rule(Kind.LOSE_REPLY, op="SET", first=1)
    with pytest.raises(UnknownOutcome) if db == DURABLE else nullcontext():
        await ann.cache.put("key", "value", db=db)
    assert await ann.cache.get("key", db=db) == value


async def test_a_write_that_a_stopping_node_has_not_read_is_repeated(world, ann):
    await ann.cache.put("key", "old")
    (connection,) = world.servers["n1"].clients.connections.values()
    connection.stream.data_received = lambda data: connection.close()
    await ann.cache.put("key", "new")
    assert await ann.cache.get("key") == b"new"


@pytest.mark.parametrize("nodes", [2])
async def test_no_command_goes_to_another_node_at_the_address(world, ann):
    addresses = world.redis_addresses
    addresses["n1"], addresses["n2"] = addresses["n2"], addresses["n1"]
    with pytest.raises(Unavailable, match="another node answers"):
        await ann.cache.put("key", "value", deadline_s=0.5)
