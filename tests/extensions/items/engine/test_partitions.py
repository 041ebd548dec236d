"""The storage of wide-column tables: what is purged, and when."""

import time

import msgspec
import pytest

from tenfold.cluster.errors import Code
from tenfold.extensions.items.engine import partitions
from tenfold.extensions.items.engine.cells import (
    AFTER_ROWS,
    FIRST_ROW,
    HEADER,
    TOMBSTONE_RETENTION_S,
    Action,
    Change,
    Mutation,
    Page,
    RangeDelete,
    RowWrite,
    Slice,
)
from tenfold.proto.gen.items_pb2 import ItemAnswer, ItemOp, ItemQuery
from tests.extensions.items.engine.skewed_world import HOUR_S, SkewedWorld
from tests.node.engines.database.store_world import StoreWorld

TABLE = "#cql.1"
LONG_AGO_S = 2 * TOMBSTONE_RETENTION_S


def mutate(world, writes=(), deletes=(), age_s=0, table=TABLE):
    mutation = Mutation(1, int((time.time() - age_s) * 1e6), list(writes), list(deletes))
    return world.run(ItemOp(kind=ItemOp.MUTATE, table=table, document=partitions.encode(mutation)))


def put(number, ttl_s=0):
    return RowWrite(FIRST_ROW + bytes([number]), [], [Change(Action.PUT, 1, b"value")], 1, ttl_s)


def live_rows(world):
    request = Slice(1, int(time.time()), 100, [(FIRST_ROW, AFTER_ROWS)])
    answer = world.ask(ItemQuery(kind=ItemQuery.SLICE, table=TABLE, placeholders=partitions.encode(request)))
    return [entry.sort[1] for entry in msgspec.msgpack.decode(answer, type=Page).entries if entry.columns]


def stored_count(world):
    return ItemAnswer.FromString(world.ask(ItemQuery(kind=ItemQuery.COUNTED, table=TABLE))).scanned


def run_expiry_round(world):
    """Do what the background task does, and return whether it had any work."""
    expired = ItemAnswer.FromString(world.ask(ItemQuery(kind=ItemQuery.ENDED, table="#"))).items
    for item in expired:
        assert not world.run(ItemOp(kind=ItemOp.DELETE, table=item.table, sort=item.sort, ended=True)).code
    return bool(expired)


def test_expired_rows_are_deleted_and_others_stay():
    world = StoreWorld("items")
    mutate(world, [put(1, ttl_s=10), put(2, ttl_s=10 * LONG_AGO_S), put(3)], age_s=LONG_AGO_S)
    assert (live_rows(world), stored_count(world)) == ([2, 3], 3)
    assert run_expiry_round(world) and not run_expiry_round(world)
    assert (live_rows(world), stored_count(world)) == ([2, 3], 2)


def test_a_large_deletion_hides_its_rows_at_once_and_keeps_its_tombstone_until_they_are_purged(monkeypatch):
    monkeypatch.setattr(partitions, "PAGE_ROWS_MAX", 3)
    world = StoreWorld("items")
    mutate(world, map(put, range(11)))
    mutate(world, deletes=[RangeDelete(HEADER, FIRST_ROW + b"\x0a", 2)], age_s=LONG_AGO_S)
    assert stored_count(world) == 9
    for _ in range(3):
        assert live_rows(world) in ([], [10])  # The page may end before the last row.
        assert run_expiry_round(world)
    assert (live_rows(world), stored_count(world), run_expiry_round(world)) == ([10], 1, False)


def test_a_table_of_documents_cannot_get_cells():
    assert mutate(StoreWorld("items"), [put(1)], table="0123abcd").code == Code.INVALID_ARGUMENT


@pytest.mark.parametrize("skew_s", [2 * HOUR_S, -2 * HOUR_S])
def test_a_cell_keeps_its_ttl_whether_the_wrong_clock_writes_it_or_its_row(skew_s):
    world = SkewedWorld(skew_s)
    mutate(world, [put(1, ttl_s=HOUR_S)])
    other_column = put(1)
    other_column.changes.clear()
    mutate(world, [other_column, put(2, ttl_s=HOUR_S)], age_s=-skew_s)
    assert not run_expiry_round(world)
    assert live_rows(world) == [1, 2]
