"""A refused operation fails alone, although the client has batched it with others."""

import asyncio

import pytest

from tenfold.cluster.errors import PermissionDenied
from tests.node.access.restricted_world import RestrictedWorld
from tests.node.engines.two_phase_commit.delivery_world import name_in

pytestmark = pytest.mark.virtual_time

MINE = name_in(1, "mine")
OTHER = name_in(1, "other")


async def run_together(operation):
    """Return the results of two allowed operations that surround a refused one."""
    first, refused, last = await asyncio.gather(*map(operation, (MINE, OTHER, MINE)), return_exceptions=True)
    assert isinstance(refused, PermissionDenied) and refused.definite
    return [first, last]


async def test_keys(monkeypatch):
    async with RestrictedWorld(monkeypatch, app=["write:kv:mine"]) as world, world.client_of("app") as client:
        assert sorted(await run_together(client.kv.increment), key=str) == [1, 2]
        assert [item.value for item in await run_together(client.kv.get)] == [b"2", b"2"]


async def test_locks(monkeypatch):
    async with RestrictedWorld(monkeypatch, app=["write:lock:mine"]) as world, world.client_of("app") as client:
        held, refused = await asyncio.gather(*map(client.lock.acquire, (MINE, OTHER)), return_exceptions=True)
        assert held.token and isinstance(refused, PermissionDenied)


async def test_messages(monkeypatch):
    async with RestrictedWorld(monkeypatch, app=["write:queue:mine"]) as world, world.client_of("app") as client:
        await run_together(lambda queue: client.queue.send(queue, "job"))
        assert len(await client.queue.receive(MINE, count=3)) == 2


async def test_records_keep_their_order(monkeypatch):
    async with (
        RestrictedWorld(monkeypatch, app=["read:stream", "write:stream:mine"]) as world,
        world.client() as admin,
        world.client_of("app") as client,
    ):
        for topic in ("mine", "other"):
            await admin.stream.create(topic, partitions=8)
        partitions = {
            topic: next(number for number in range(8) if client.stream._topics.shard_of(topic, number) == 1)
            for topic in ("mine", "other")
        }

        def produce(name):
            topic = "mine" if name == MINE else "other"
            return client.stream.produce(topic, b"record", partition=partitions[topic])

        await run_together(produce)  # This also caches the partition counts.
        assert await run_together(produce) == [(partitions["mine"], 2), (partitions["mine"], 3)]
