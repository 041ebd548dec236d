"""Fixtures for the tests of backups, restores and recoveries."""

import asyncio

import pytest

from tests.node.backup.sample import store_sample


@pytest.fixture(scope="session")
def sample(tmp_path_factory):
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(store_sample(tmp_path_factory.mktemp("sample")))
