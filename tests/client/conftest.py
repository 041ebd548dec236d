"""Run the client tests in virtual time. The `cluster` fixture has one shard unless a mark overrides that."""

import pytest

from tests.client.fake_cluster import FakeCluster, limits_with
from tests.client.virtual_time import VirtualLoop


def pytest_asyncio_loop_factories(config, item):
    return {"virtual": VirtualLoop}


@pytest.fixture
def cluster(request):
    mark = request.node.get_closest_marker("cluster")
    settings = {"shards": 1, **(mark.kwargs if mark else {})}
    return FakeCluster(settings.pop("shards"), settings.pop("nodes", 3), limits_with(**settings))


@pytest.fixture
async def client(cluster):
    async with cluster.client() as client:
        yield client
