"""Runs the tests on uvloop, as those of the cache."""

import uvloop

from tests.node import conftest as node


def pytest_asyncio_loop_factories(config, item):
    if item.get_closest_marker("virtual_time"):
        return node.pytest_asyncio_loop_factories(config, item)
    return {"uvloop": uvloop.new_event_loop}
