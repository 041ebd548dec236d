"""Where a change stream starts: at the time of a reply, and after a reset or a restore of its shard."""

from types import SimpleNamespace

import apsw
import pytest
from pymongo.errors import OperationFailure

from tenfold.extensions.mongodb.engine import changes, cluster_time
from tenfold.extensions.mongodb.engine.store import Store
from tenfold.node.engines.database.counters import leave_gap
from tenfold.node.engines.database.wipe import delete_rows
from tenfold.proto.gen.mongodb_pb2 import MongoRevision
from tests.extensions.mongodb.protocols.mongo_world import MongoWorld


@pytest.fixture
def clock(monkeypatch):
    """The wall clock of shards and of replies, which a test sets."""
    clock = SimpleNamespace(now_s=1_700_000_000.0)
    for module in (changes, cluster_time):
        monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: clock.now_s))
    return clock


def inserted_since(collection, time):
    with collection.watch(start_at_operation_time=time, max_await_time_ms=0) as stream:
        return [event["documentKey"]["_id"] for event in iter(stream.try_next, None)]


def test_every_reply_has_the_times(client, things):
    with pytest.raises(OperationFailure) as failure:
        client.test.command("no such command")
    for reply in (client.admin.command("ping"), client.test.command("count", "things"), failure.value.details):
        assert reply["operationTime"] <= reply["$clusterTime"]["clusterTime"]


def test_a_stream_from_the_time_of_a_read_has_a_write_that_was_not_yet_committed(clock):
    with MongoWorld() as world:
        client = world.connect()
        things = client.test.things
        for name in ("old", "newest that was read"):
            things.insert_one({"_id": name})
            clock.now_s += 1
        with client.start_session() as session:
            assert len(list(things.find(session=session))) == 2
            clock.now_s -= 0.5  # This write got its time before the read began.
            things.insert_one({"_id": "in flight"})
            assert inserted_since(things, session.operation_time) == ["newest that was read", "in flight"]


@pytest.fixture
def sql():
    connection = apsw.Connection(":memory:")
    connection.execute(";".join((Store.schema, *Store.changes)))
    return connection.execute


def append(sql):
    changes.append(sql, "test.things", MongoRevision(kind=MongoRevision.DROP))
    return changes.end_position(sql)


def test_after_a_reset_a_stream_starts_at_a_later_time_but_not_at_an_earlier_one_or_an_old_position(sql, clock):
    old_end = append(sql)
    clock.now_s += 2
    assert not changes.note_reset(sql)  # The log is not empty yet.
    delete_rows(sql, (), 100)
    assert [changes.note_reset(sql), changes.note_reset(sql)] == [True, False]
    reset_ms = int(clock.now_s * 1000)
    for _ in range(2):  # before and after the next write
        assert changes.has_all_after(sql, changes.position_before(sql, reset_ms + 1))
        assert not changes.has_all_after(sql, changes.position_before(sql, reset_ms - 1))
        assert not changes.has_all_after(sql, old_end)
        clock.now_s += 1
        append(sql)


def test_a_stream_starts_at_the_time_of_a_read_that_directly_follows_a_reset(sql, clock):
    append(sql)
    delete_rows(sql, (), 100)
    changes.note_reset(sql)
    clock.now_s += 1
    operation_time = cluster_time.OperationTime()
    operation_time.note_read(changes.last_change_ms(sql))
    append(sql)
    time_ms = cluster_time.to_time_ms(operation_time.reply_fields()["operationTime"])
    assert len(changes.read_page(sql, "", "", changes.position_before(sql, time_ms)).changes) == 1


def test_restores_keep_the_earlier_changes_readable(sql):
    positions = [append(sql)]
    for floor in (10**9, 10**10):  # The second gap follows the first at once.
        leave_gap(sql, changes.TABLE, floor)
    assert changes.read_page(sql, "", "", 0).position == changes.end_position(sql)
    positions.append(append(sql))
    assert not changes.needs_trimming(sql)
    assert [change.position for change in changes.read_page(sql, "", "", 0).changes] == positions
    assert changes.has_all_after(sql, positions[0]) and not changes.has_all_after(sql, 2 * positions[0])
