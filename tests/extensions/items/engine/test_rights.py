"""What grants on items allow through the node's port."""

import json

import pytest

from tenfold import Code
from tenfold.proto.gen.items_pb2 import ItemOp, ItemQuery
from tests.node.access.native_requests import TABLE_IDS, credential, send, store_op, store_query


async def test_a_writer_of_all_items_cannot_change_a_description():
    served, _ = await send(
        credential("write:items"), store_op("items", ItemOp(table="aa", indexes=[{"table": "#tables"}]))
    )
    assert served == []


async def test_grants_on_items_do_not_reach_the_tables_of_cassandra():
    for request in (
        store_op("items", ItemOp(kind=ItemOp.MUTATE, table="#cql.aa")),
        store_op("items", ItemOp(table="aa", indexes=[{"table": "#cql.aa"}])),
        store_query("items", ItemQuery(kind=ItemQuery.SLICE, table="#cql.aa")),
        store_query("items", ItemQuery(table="#cql")),
    ):
        served, _ = await send(credential("admin:items"), request)
        assert served == []


def describe_table(name, table_id):
    document = json.dumps({"TableName": name, "TableId": table_id}).encode()
    return store_op("items", ItemOp(table="#tables", document=document), name)


ITEM_REQUESTS = {
    "put an item": lambda name: store_op("items", ItemOp(table=TABLE_IDS[name])),
    "forged index": lambda name: store_op("items", ItemOp(table="aa", indexes=[{"table": TABLE_IDS[name]}])),
    "forged stream": lambda name: store_op(
        "items", ItemOp(kind=ItemOp.SET, table="aa", settings={"stream": f"{TABLE_IDS[name]}/1"})
    ),
    "read an index": lambda name: store_query("items", ItemQuery(table=f"{TABLE_IDS[name]}/index")),
    "read a description": lambda name: store_query("items", ItemQuery(table="#tables"), name),
    "create a table": lambda name: describe_table(name, "cc"),
    "claim an id": lambda name: describe_table("mine2", TABLE_IDS[name]),
}


@pytest.mark.parametrize("name", ITEM_REQUESTS)
async def test_a_request_is_allowed_only_within_the_prefix(name):
    served, replies = await send(
        credential("admin:all:mine"), ITEM_REQUESTS[name]("other"), ITEM_REQUESTS[name]("mine")
    )
    assert [reply.code for reply in replies] == [Code.PERMISSION_DENIED, Code.OK]
    assert len(served) == 1
