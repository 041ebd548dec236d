"""All stores share one namespace, and a newcomer cannot take a name from an existing service."""

import sys
from types import SimpleNamespace

import apsw
import pytest
from google.protobuf.empty_pb2 import Empty
from google.protobuf.wrappers_pb2 import Int64Value

from tenfold.cluster import extensions
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.service_specs import ServiceSpec
from tenfold.node.engines.database import database
from tenfold.node.engines.database.base import BaseStore
from tenfold.node.engines.two_phase_commit.participant import Participant


@pytest.fixture
def add_store(monkeypatch):
    def add(name, sql):
        class Store(BaseStore[Int64Value, Empty]):
            service_name = name
            schema = sql

        package = extensions.package
        monkeypatch.setattr(extensions, "package", lambda part, other: name if other == name else package(part, other))
        monkeypatch.setitem(sys.modules, f"{name}.store", SimpleNamespace(Store=Store))
        monkeypatch.setattr(database, "STORE_NAMES", database.STORE_NAMES | {name})
        monkeypatch.setattr(database, "SERVICE_SPECS", {**database.SERVICE_SPECS, name: ServiceSpec()})

    return add


@pytest.mark.parametrize("is_new_cluster", [True, False])
@pytest.mark.parametrize(
    ("sql", "owner"),
    [
        ("CREATE TABLE message(n)", "queue"),
        ("CREATE TABLE IF NOT EXISTS Bucket(n)", "blob"),
        ("CREATE TABLE own(n); CREATE INDEX message ON own(n)", "queue"),
        ("CREATE TABLE discarded(n)", "txn"),
    ],
)
def test_a_clash_refuses_only_the_newcomer_and_names_both(add_store, is_new_cluster, sql, owner):
    existing = apsw.Connection(":memory:")
    stores = Participant(existing).stores.keys()
    add_store("aardvark", sql)
    shard = Participant(apsw.Connection(":memory:") if is_new_cluster else existing)
    assert shard.stores.keys() == stores
    with pytest.raises(TenfoldError, match=f"the services '{owner}' and 'aardvark' both have"):
        shard.store("aardvark")


def test_of_two_unreleased_stores_the_one_with_tables_keeps_them(add_store):
    connection = apsw.Connection(":memory:")
    add_store("zebra", "CREATE TABLE stripes(n)")
    Participant(connection)
    add_store("aardvark", "CREATE TABLE stripes(n)")
    assert Participant(connection).stores.keys() & {"aardvark", "zebra"} == {"zebra"}


def test_the_stores_of_the_repository_have_no_clash():
    assert Participant(apsw.Connection(":memory:")).unusable == ""
