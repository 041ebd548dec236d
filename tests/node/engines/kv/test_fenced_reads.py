"""Reading, changing and writing under a lock loses no update, on whole nodes in virtual time."""

import pytest

from tenfold.client.core.fencing import ReadFence
from tenfold.cluster.errors import InvalidArgument, StaleToken
from tenfold.cluster.ring.ring import shard_of
from tests.node.cluster_world import ClusterWorld

pytestmark = pytest.mark.virtual_time

SHARDS = 2
READS = {
    "get": lambda kv, key, **options: kv.get(key, **options),
    "get_many": lambda kv, key, **options: kv.get_many(["{stock}", key], **options),
    "scan": lambda kv, key, **options: kv.scan(prefix=key, **options).page(),
    "count": lambda kv, key, **options: kv.count(key, **options),
}
each_read = pytest.mark.parametrize("read", READS.values(), ids=READS)


@pytest.fixture
async def world():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world:
        yield world


def key_outside_lock_shard():
    return next(key for key in "abcdefgh" if shard_of(key.encode(), SHARDS) != shard_of(b"stock", SHARDS))


async def former_fence(client):
    async with client.lock.hold("stock") as former:
        return "stock", former.token


@each_read
async def test_a_read_of_an_absent_key_shuts_out_the_former_holder(client, read):
    key, former = key_outside_lock_shard(), await former_fence(client)
    async with client.lock.hold("stock") as held:
        for level in ("stale", "lease"):
            with pytest.raises(InvalidArgument, match=r"consistency: .*if_fence"):
                await read(client.kv, key, if_fence=held, consistency=level)
        await read(client.kv, key, if_fence=held)
        message = f"token {former[1]} of lock 'stock' is outdated, because a later holder has used token {held.token}"
        with pytest.raises(StaleToken, match=message):
            await client.kv.put(key, "late", if_fence=former)
        with pytest.raises(StaleToken):
            await read(client.kv, key, if_fence=former)
        with pytest.raises(StaleToken, match="does not belong to a current holder"):
            await read(client.kv, "{stock}", if_fence=former)
        await client.kv.put(key, "mine", if_fence=held)


@each_read
async def test_a_read_sees_the_last_write_that_precedes_its_token(client, read, monkeypatch):
    key, former, present = key_outside_lock_shard(), await former_fence(client), ReadFence.present

    async def write_and_present(fence, shards, deadline):
        if shard_of(key.encode(), SHARDS) in shards:
            monkeypatch.undo()
            await client.kv.put(key, "just in time", if_fence=former)
        await present(fence, shards, deadline)

    monkeypatch.setattr(ReadFence, "present", write_and_present)
    async with client.lock.hold("stock") as held:
        assert await read(client.kv, key, if_fence=held) == await read(client.kv, key)
    assert await client.kv.get(key)


@each_read
async def test_a_reader_that_pauses_does_not_see_the_write_of_its_successor(client, read, monkeypatch):
    key, present = key_outside_lock_shard(), ReadFence.present

    async def present_and_pause(fence, shards, deadline):
        await present(fence, shards, deadline)
        if shard_of(key.encode(), SHARDS) in shards:
            await client.kv.put(key, "later", if_fence=("stock", held.token + 1))

    monkeypatch.setattr(ReadFence, "present", present_and_pause)
    async with client.lock.hold("stock") as held:
        with pytest.raises(StaleToken):
            await read(client.kv, key, if_fence=held)


async def test_the_token_of_a_read_survives_a_failover():
    async with ClusterWorld(nodes=3, shards=SHARDS) as world, world.client() as client:
        key, former = key_outside_lock_shard(), await former_fence(client)
        async with client.lock.hold("stock", ttl=60) as held:
            await client.kv.get(key, if_fence=held)
            await world.crash(world.leader(shard_of(key.encode(), SHARDS)).config.node)
            with pytest.raises(StaleToken):
                await client.kv.put(key, "late", if_fence=former)
