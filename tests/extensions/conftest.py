"""Gives the tests of an extension's parts the event loops and the fixtures of the core's tests of the same parts."""

from pathlib import Path

import pytest

from tests.chaos import conftest as harness
from tests.node import conftest as node
from tests.node.cluster_world import TIMEOUT_S
from tests.process.command import running_cluster
from tests.timeouts import add_timeouts

HERE = Path(__file__).parent
NODE_PARTS = ("engine", "protocols")

world, client, kcat = node.world, node.client, node.kcat


@pytest.fixture(scope="module")
def cluster_dir(tmp_path_factory):
    """Yield the directory of a running cluster with four shards and three nodes, in the zones a, b and c."""
    with running_cluster(3, tmp_path_factory.mktemp("module") / "c", "--shards", 4, "--zones", "a,b,c") as directory:
        yield directory


def is_of_node(item):
    return item.path.is_relative_to(HERE) and item.path.relative_to(HERE).parts[1] in NODE_PARTS


def pytest_asyncio_loop_factories(config, item):
    return (node if is_of_node(item) else harness).pytest_asyncio_loop_factories(config, item)


def pytest_collection_modifyitems(items):
    simulated = [item for item in items if is_of_node(item) and item.get_closest_marker("virtual_time")]
    add_timeouts(simulated, __file__, TIMEOUT_S)
