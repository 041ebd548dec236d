"""Event loops and fixtures for the tests of the node."""

import asyncio
import shutil
from pathlib import Path

import pytest
import uvloop

from tenfold.chaos.selftest.sim.runtime.loop import SimLoop
from tests.node.cluster_world import TIMEOUT_S, ClusterWorld
from tests.timeouts import add_timeouts

HERE = Path(__file__).parent
REDIS_FOLDERS = (HERE / "engines" / "cache", HERE / "protocols" / "redis")


def pytest_asyncio_loop_factories(config, item):
    if item.get_closest_marker("virtual_time"):
        return {"virtual": lambda: SimLoop(1, permute=False)}
    # On asyncio's loop, the Redis sockets delay each small write by 40 ms, and key locks expire in the meantime.
    if item.path.parent in REDIS_FOLDERS:
        return {"uvloop": uvloop.new_event_loop}
    return {"asyncio": asyncio.new_event_loop}


def pytest_collection_modifyitems(items):
    add_timeouts([item for item in items if item.get_closest_marker("virtual_time")], __file__, TIMEOUT_S)


@pytest.fixture
async def world(request):
    """Three nodes with one shard in virtual time, or an instance of the module's `WORLD` class."""
    async with getattr(request.module, "WORLD", ClusterWorld)() as world:
        yield world


@pytest.fixture
async def client(world):
    """A client of `world`, connected once the shard has a stable leader."""
    async with world.client() as client:
        await world.wait_for_leader()
        await world.advance_time(1)
        yield client


@pytest.fixture
def kcat():
    """Skip the test if kcat is not installed."""
    if shutil.which("kcat") is None:
        pytest.skip("kcat is not installed; sudo apt install kcat")
