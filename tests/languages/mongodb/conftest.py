"""Tenfold over in-memory shards beside a real mongod, for the differential tests."""

import itertools
import math
import shutil

import pytest
from pymongo import MongoClient

from tenfold.extensions.mongodb.engine.language import work_limit
from tests.extensions.mongodb.protocols.mongo_world import MongoWorld
from tests.extensions.mongodb.protocols.mongod import CLIENT_OPTIONS, running_mongod

DATABASE_NUMBERS = itertools.count()


@pytest.fixture(scope="session")
def mongod_port(tmp_path_factory):
    assert shutil.which("mongod"), "these tests need mongod on the PATH; conda-forge has it as `mongodb`"
    # A drop waits until the open transactions on its collection have expired.
    options = "--setParameter=enableTestCommands=1", "--setParameter=transactionLifetimeLimitSeconds=15"
    with running_mongod(tmp_path_factory.mktemp("mongod"), *options) as port:
        yield port


@pytest.fixture(scope="module")
def world():
    with MongoWorld() as world:
        yield world


@pytest.fixture
def databases(world, mongod_port, monkeypatch):
    """Yield a new database of Tenfold and one of mongod, with new sessions. Their clients retry nothing."""
    monkeypatch.setattr(work_limit, "CPU_S_MAX", math.inf)
    options = CLIENT_OPTIONS | {"retryWrites": False, "retryReads": False, "w": "majority"}
    name = f"test{next(DATABASE_NUMBERS)}"
    with (
        MongoClient("127.0.0.1", world.ports["n1"], **options) as ours,
        MongoClient("127.0.0.1", mongod_port, **options) as real,
    ):
        yield ours[name], real[name]
