"""The fixtures of the tests that use in-memory shards."""

import itertools
import math
from types import SimpleNamespace

import pytest

from tenfold.extensions.mongodb.engine import catalog, scans, writes
from tenfold.extensions.mongodb.engine.language import work_limit
from tests.extensions.mongodb.protocols.mongo_world import MongoWorld


@pytest.fixture(autouse=True)
def no_work_limit(monkeypatch):
    """Turn off the limit on CPU time, which a slow machine or a garbage collection could reach in any test."""
    monkeypatch.setattr(work_limit, "CPU_S_MAX", math.inf)


@pytest.fixture(scope="module")
def world():
    with MongoWorld() as world:
        yield world


@pytest.fixture(scope="module")
def client(world):
    return world.connect()


@pytest.fixture
def things(client):
    """An empty collection."""
    client.test.things.drop()
    return client.test.things


@pytest.fixture
def short_steps(monkeypatch):
    """Make every scan, write and index build stop after a document or two: each reading of the clock takes 1 s."""
    for module in (scans, writes, catalog):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=itertools.count().__next__))
