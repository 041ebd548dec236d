"""A transaction on large items is refused before it outgrows a log entry."""

import random

import pytest

from tenfold.cluster.errors import Code
from tenfold.extensions.items import client as items
from tenfold.proto.gen.items_pb2 import ItemAnswer, ItemQuery
from tenfold.proto.gen.txn_pb2 import Txn
from tests.node.engines.database.store_world import StoreWorld


@pytest.mark.long
def test_prepare_rejects_what_would_not_fit_an_entry_when_resolved():
    """Tiny updates of large items rewrite many pages."""
    world, rng = StoreWorld("items"), random.Random(1)
    keys = [b"%d" % index for index in range(30)]
    for key in keys:
        text = {"text": {"S": rng.randbytes(190_000).hex()}}
        world.txn(Txn(ops=[items.op(items.PUT, "t", key, document=text)]))
    updates = [
        items.op(items.UPDATE, "t", key, update="SET n = :n", placeholders={":n": {"N": "1"}}, new=False)
        for key in keys
    ]
    rejected = world.txn(Txn(step=Txn.PREPARE, id=b"all", home=2, ops=updates))
    assert (rejected.code, rejected.message.split(":")[0]) == (Code.INVALID_ARGUMENT, "ops")
    assert world.txn(Txn(step=Txn.PREPARE, id=b"some", home=2, ops=updates[:20])).code == Code.OK
    assert world.txn(Txn(step=Txn.FINISH, id=b"some", committed=True)).code == Code.OK
    answer = ItemAnswer.FromString(world.ask(ItemQuery(table="t", low=b"", high=b"\0"), key=keys[0]))
    assert b'"n"' in answer.items[0].document
