"""Run operations and queries on a table."""

from tenfold.proto.gen.items_pb2 import ItemAnswer, ItemOp, ItemQuery, ItemResult


def run_ok(world, kind, key=b"k", **fields):
    result = world.run(ItemOp(kind=kind, table="t", **fields), key=key)
    assert not result.code, result.message
    return ItemResult.FromString(result.results[0])


def query(world, kind, table="t", key=b"k", **fields):
    return ItemAnswer.FromString(world.ask(ItemQuery(kind=kind, table=table, **fields), key))
