"""A cluster of one node, or of as many as a test module's fixture `nodes` says, and two clients."""

import pytest

from tests.client.cache.cache_world import CacheWorld


@pytest.fixture
def nodes():
    return 1


@pytest.fixture
async def world(nodes):
    async with CacheWorld(nodes=nodes, shards=2) as world:
        await world.start_engines()
        yield world


@pytest.fixture
async def ann(world):
    return await world.connect("ann")


@pytest.fixture
async def bob(world):
    return await world.connect("bob")
