"""Every test of the contract runs once with `Client` and once with `SyncClient`."""

import pytest

from tests.client.contract.programs import AsyncProgram, BlockingProgram, LockstepLoop
from tests.client.contract.world import TIMEOUT_S, ContractWorld
from tests.timeouts import add_timeouts


def pytest_asyncio_loop_factories(config, item):
    return {"virtual": LockstepLoop}


def pytest_collection_modifyitems(items):
    add_timeouts(items, __file__, TIMEOUT_S)


@pytest.fixture(params=[AsyncProgram, BlockingProgram], ids=["async", "blocking"])
async def world(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # Rows name their files with relative paths.
    async with ContractWorld(tmp_path, request.param) as world:
        yield world
