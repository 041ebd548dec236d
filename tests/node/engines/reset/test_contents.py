"""A service that says nothing about its data is assumed to have some."""

from types import SimpleNamespace

import apsw
import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.reset.contents import find_data_in_shard, find_data_outside_shards
from tenfold.node.engines.reset.data_snapshot import _save_shard
from tenfold.node.engines.reset.hook import Lifetime, NotRestorable, ResetHook
from tenfold.node.engines.two_phase_commit.participant import Participant


def replica_with(machine, rows=()):
    view = SimpleNamespace(scan=lambda start, end: iter(rows))
    return SimpleNamespace(
        applier=SimpleNamespace(machines={"tally": machine}), state=SimpleNamespace(view=lambda name: view)
    )


def test_every_row_of_a_new_state_machine_is_data():
    assert find_data_in_shard(replica_with(object())) == set()
    assert find_data_in_shard(replica_with(object(), [(b"", b"")])) == {"data of the service tally"}


def test_a_state_machine_without_snapshots_prevents_one_only_while_it_has_data():
    def save(rows):
        replica = replica_with(object(), rows)
        replica.applier.time_ms = 0
        replica.applier.machines["txn"] = SimpleNamespace(used=lambda view: False)
        return _save_shard(replica, [], Lifetime(), wall_ms=0)

    assert save([]).machines == []
    with pytest.raises(NotRestorable, match="no snapshots: tally"):
        save([(b"key", b"value")])


def test_every_row_of_a_new_store_is_data_unless_a_reset_keeps_it():
    database = Participant(apsw.Connection(":memory:"))
    schema = "CREATE TABLE tokens(n INTEGER PRIMARY KEY AUTOINCREMENT); CREATE TABLE serial(n)"
    database.sql(f"{schema}; INSERT INTO serial VALUES(1)")
    database.stores["limiter"] = SimpleNamespace(schema=schema, changes=(), kept_tables=("serial",), data_queries=None)
    assert database.find_data() == set()
    database.sql("INSERT INTO tokens VALUES(NULL)")
    assert database.find_data() == {"data of the service limiter"}


def test_a_prepared_transaction_is_data():
    database = Participant(apsw.Connection(":memory:"))
    database.sql("INSERT INTO intent VALUES(x'01', 1, 0, x'')")
    assert database.find_data() == {"operations in progress"}


def test_a_store_that_cannot_be_opened_may_have_data():
    class BrokenDatabase(DatabaseMachine):
        def __init__(self):
            pass

        def used(self, view):
            return True

        def reader(self, view):
            return SimpleNamespace(unusable="service 'queue' cannot be used")

    with pytest.raises(TenfoldError, match="'queue' cannot be used"):
        find_data_in_shard(replica_with(BrokenDatabase()))


async def test_a_new_service_with_files_of_its_own_is_not_taken_for_empty():
    class Files(ResetHook):
        async def wipe_own_data(self, reset):
            pass

    reply = await find_data_outside_shards({"files": Files(), "caches": ResetHook()})
    assert (list(reply.examined), list(reply.unexamined)) == (["caches"], ["files"])
