"""Runs the tests in virtual time and against a fake cluster, as those of the core's client."""

from tests.client import conftest as core

pytest_asyncio_loop_factories, cluster, client = core.pytest_asyncio_loop_factories, core.cluster, core.client
