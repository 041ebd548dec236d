"""A shard's table settings: indexes that are added and deleted, expiry, streams and dropped tables."""

import json
import time

import pytest

from tenfold.cluster.errors import Code
from tenfold.extensions.items.attribute_values import encode_key
from tenfold.extensions.items.engine.tables import RETENTION_MS
from tenfold.proto.gen.items_pb2 import ItemIndex, ItemOp, ItemQuery, ItemTable
from tenfold.proto.gen.txn_pb2 import Txn, TxnOp
from tests.extensions.items.engine.skewed_world import HOUR_S, SkewedWorld
from tests.extensions.items.engine.table_calls import query, run_ok
from tests.node.engines.database.store_world import StoreWorld

INDEX = ItemIndex(table="t/by/2", attributes=["to"], types=["S"], keys=["id"])


@pytest.fixture
def world():
    return StoreWorld("items")


def put(world, name, **item):
    document = {"id": {"S": name}} | item
    run_ok(world, ItemOp.PUT, sort=name.encode(), document=json.dumps(document).encode())


def deliver_outbox(world):
    """Deliver the shard's outbox to the shard itself."""
    outbox = world.unfinished_work()
    if outbox.numbers:
        world.txn(Txn(step=Txn.SEND, home=1, numbers=outbox.numbers, ops=outbox.outbox))
        world.txn(Txn(step=Txn.SENT, numbers=[outbox.numbers[-1]]))


def indexed_ids(world, to):
    return [json.loads(row.document)["id"]["S"] for row in query(world, 0, INDEX.table, encode_key({"S": to})).items]


def test_new_index_gets_existing_items_and_writes_that_do_not_name_it(world):
    for number in range(300):
        put(world, f"{number:03}", to={"S": "one"})
    put(world, "odd", to={"N": "1"})
    run_ok(world, ItemOp.SET, settings=ItemTable(revision=2, indexes=[INDEX]))
    run_ok(world, ItemOp.SET, settings=ItemTable(revision=1))  # An older revision arrives late.
    put(world, "000", to={"S": "other"})
    deliver_outbox(world)
    step = run_ok(world, ItemOp.FILL, indexes=[INDEX])
    assert step.has_more
    deliver_outbox(world)
    run_ok(world, ItemOp.FILL, key=step.last.partition, sort=step.last.sort, indexes=[INDEX])
    while world.unfinished_work().outbox:
        deliver_outbox(world)
    assert indexed_ids(world, "other") == ["000"]
    assert indexed_ids(world, "one") == [f"{number:03}" for number in range(1, 300)]
    put(world, "odd", to={"S": "one"})  # An item with an invalid index key can still be corrected.


def test_settings_that_were_rolled_back_are_not_cached(world):
    put(world, "a", to={"S": "one"})
    set_settings = ItemOp(kind=ItemOp.SET, table="t", settings=ItemTable(revision=1, indexes=[INDEX]))
    write = ItemOp(table="t", sort=b"b", document=b'{"id":{"S":"b"},"to":{"S":"one"}}')
    bad = ItemOp(kind=ItemOp.CHECK, table="t", condition="attribute_exists(id)")
    assert world.run(set_settings, write, bad).code == Code.CONDITION_FAILED
    put(world, "c", to={"S": "one"})
    deliver_outbox(world)
    assert not indexed_ids(world, "one")


def test_late_writes_do_not_refill_a_deleted_index_or_table(world):
    run_ok(world, ItemOp.SET, settings=ItemTable(revision=1, indexes=[INDEX]))
    put(world, "a", to={"S": "one"})
    run_ok(world, ItemOp.SET, settings=ItemTable(revision=2))
    deliver_outbox(world)
    assert not query(world, ItemQuery.COUNTED, INDEX.table).scanned
    run_ok(world, ItemOp.DROP)
    rejected = world.run(ItemOp(table="t", document=b"{}"))
    assert (rejected.code, rejected.message) == (Code.INVALID_ARGUMENT, "table: Requested resource not found")
    assert not query(world, 0).items


def test_item_expires_at_its_ttl_and_not_before(world):
    now = int(time.time())
    put(world, "early", ends={"N": str(now - 5)})
    put(world, "never", ends={"S": "x"})
    put(world, "long ago", ends={"N": "1"})  # Such an old value may not be a date at all.
    run_ok(world, ItemOp.SET, settings=ItemTable(revision=1, ends="ends", stream="s", view="KEYS_ONLY", keys=["id"]))
    assert not query(world, ItemQuery.ENDED).items
    run_ok(world, ItemOp.FILL)
    put(world, "later", ends={"N": str(now + 1000)})
    assert [row.sort for row in query(world, ItemQuery.ENDED).items] == [b"early"]
    run_ok(world, ItemOp.DELETE, sort=b"early", ended=True)
    for unexpired in (b"later", b"never"):
        assert (
            world.run(ItemOp(kind=ItemOp.DELETE, table="t", sort=unexpired, ended=True)).code == Code.CONDITION_FAILED
        )
    changes = query(world, ItemQuery.CHANGED, "s").changes
    assert [(row.event, row.ended, row.keys) for row in changes] == [
        ("INSERT", False, b'{"id":{"S":"later"}}'),
        ("REMOVE", True, b'{"id":{"S":"early"}}'),
    ]
    put(world, "early", ends={"N": str(now - 5)})
    run_ok(world, ItemOp.SET, settings=ItemTable(revision=2))
    run_ok(world, ItemOp.FILL)
    assert not query(world, ItemQuery.ENDED).items


def test_stream_keeps_each_change_in_order_for_a_day(world):
    settings = ItemTable(revision=1, stream="s", view="NEW_AND_OLD_IMAGES", keys=["id"])
    run_ok(world, ItemOp.SET, settings=settings)
    for number in ("1", "2", "2"):  # The last put changes nothing.
        put(world, "a", n={"N": number})
    run_ok(world, ItemOp.DELETE, sort=b"a")
    page = query(world, ItemQuery.CHANGED, "s")
    images = [[json.loads(image)["n"]["N"] if image else "" for image in (row.old, row.new)] for row in page.changes]
    assert images == [["", "1"], ["1", "2"], ["2", ""]]
    after = query(world, ItemQuery.CHANGED, "s", after=page.changes[0].number, limit=1)
    assert [row.event for row in after.changes] == ["MODIFY"]
    world.now_ms += RETENTION_MS + 1
    assert query(world, ItemQuery.ENDED).old
    run_ok(world, ItemOp.TRIM)
    assert not query(world, ItemQuery.ENDED).old
    trimmed = query(world, ItemQuery.CHANGED, "s")
    assert (list(trimmed.changes), trimmed.number) == ([], page.number)


def test_failed_condition_can_return_the_item(world):
    put(world, "a")
    once = ItemOp(
        table="t", sort=b"a", document=b"{}", condition="attribute_not_exists(id)", return_old_on_failure=True
    )
    assert list(world.run(once).results) == [b'{"id": {"S": "a"}}']


def put_all(names, documents, keys=None):
    body = ItemOp(kind=ItemOp.PUT_ALL, table="t", sorts=names, documents=documents).SerializeToString()
    return TxnOp(layer="items", keys=[b"k"] * len(names) if keys is None else keys, body=body)


@pytest.mark.parametrize("settings", [None, {}, {"indexes": [INDEX]}, {"ends": "end"}, {"stream": "s", "keys": ["id"]}])
def test_put_all_has_the_same_effect_as_single_puts(settings):
    names = [b"a", b"b", b"a"]
    worlds = (StoreWorld("items"), StoreWorld("items"))
    items = [
        {"id": {"S": name.decode()}, "to": {"S": f"{position}"}, "end": {"N": "7"}}
        for position, name in enumerate(names)
    ]
    documents = [json.dumps(item).encode() for item in items]
    single_puts = [
        ItemOp(table="t", sort=name, document=document) for name, document in zip(names, documents, strict=True)
    ]
    if settings is not None:
        for world in worlds:
            run_ok(world, ItemOp.SET, settings=ItemTable(**settings))
    assert not worlds[0].run(*single_puts).code and not worlds[1].txn(Txn(ops=[put_all(names, documents)])).code
    dump_tables = "SELECT * FROM item; SELECT * FROM outbox; SELECT number, stream FROM item_change"
    single, bulk = (world.follower.reader(world.follower_view).sql(dump_tables).fetchall() for world in worlds)
    assert bulk == single and len(single) >= 2
    assert bulk[0][-1] == (7 if settings == {"ends": "end"} else None)


@pytest.mark.long
def test_put_all_writes_nothing_if_one_item_is_invalid_or_locked(world):
    large = json.dumps({"text": {"S": "x" * 500_000}}).encode()
    for invalid_document in (b"{", b'"\xff"', large):
        assert world.txn(Txn(ops=[put_all([b"a", b"b"], [b"{}", invalid_document])])).code
    for keys in ([b"k"], [b"k", b""]):
        assert world.txn(Txn(ops=[put_all([b"a", b"b"], [b"{}"] * 2, keys)])).code == Code.INVALID_ARGUMENT
    assert not world.txn(Txn(step=Txn.PREPARE, id=b"p", ops=[put_all([b"b"], [b"{}"])])).code
    assert world.txn(Txn(ops=[put_all([b"a", b"b"], [b"{}"] * 2)])).blocker.id == b"p"
    assert not query(world, 0).items


def test_items_expire_by_the_clocks_of_the_majority():
    world = SkewedWorld(2 * HOUR_S)
    run_ok(world, ItemOp.SET, settings=ItemTable(revision=1, ends="ends"))
    for name, ttl_s in (b"past", -HOUR_S), (b"future", HOUR_S):
        document = json.dumps({"ends": {"N": str(int(time.time()) + ttl_s)}})
        run_ok(world, ItemOp.PUT, sort=name, document=document.encode())
    assert [row.sort for row in query(world, ItemQuery.ENDED).items] == [b"past"]
    assert world.run(ItemOp(kind=ItemOp.DELETE, table="t", sort=b"future", ended=True)).code == Code.CONDITION_FAILED
