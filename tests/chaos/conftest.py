"""The event loops of the harness's tests."""

import asyncio

from tests.client.virtual_time import VirtualLoop


def pytest_asyncio_loop_factories(config, item):
    if item.get_closest_marker("virtual_time"):
        return {"virtual": VirtualLoop}
    return {"asyncio": asyncio.new_event_loop}
