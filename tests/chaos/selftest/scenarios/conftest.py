"""The async tests of scenarios run in virtual time."""

from tests.client.virtual_time import VirtualLoop


def pytest_asyncio_loop_factories(config, item):
    return {"virtual": VirtualLoop}
