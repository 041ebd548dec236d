"""The memory limit that all queries and cursors of a node share."""

import gc

import pytest
from pymongo.errors import ExecutionTimeout, OperationFailure

from tenfold.extensions.mongodb.engine import cursors
from tests.process.command import wait_until

DOCUMENT_COUNT = 6
TEXT = "x" * 50_000
OPENERS = {
    "scan": lambda things: things.find(batch_size=2),
    "sort": lambda things: things.find({}, {"_id": 1}, sort=[("text", 1)], batch_size=2),
    "group": lambda things: things.aggregate([{"$group": {"_id": "$_id", "all": {"$push": "$text"}}}], batchSize=2),
}


@pytest.fixture
def pool(world, things, monkeypatch):
    """The node's pool. It must become empty again without the help of the garbage collector."""
    things.insert_many({"_id": n, "text": TEXT} for n in range(DOCUMENT_COUNT))
    pool = world.router.memory_pool
    monkeypatch.setattr(pool, "bytes_max", 4 * DOCUMENT_COUNT * len(TEXT))
    gc.disable()
    try:
        yield pool
        wait_until(lambda: not pool.used_bytes, "memory has leaked")
    finally:
        gc.enable()


@pytest.mark.parametrize("open_cursor", OPENERS.values(), ids=OPENERS)
def test_open_cursors_share_the_memory_of_their_node(things, pool, open_cursor):
    opened = []
    with pytest.raises(OperationFailure, match="open cursors of this node need more than") as caught:
        for _ in range(4):
            opened.append(open_cursor(things))
            next(opened[-1])
    assert caught.value.details["codeName"] == "ExceededMemoryLimit" and pool.used_bytes <= pool.bytes_max
    assert things.find_one({"_id": 0}), "a small query still fits"
    for cursor in opened:
        cursor.close()
    wait_until(lambda: not pool.used_bytes, "closed cursors hold memory")
    assert len(list(open_cursor(things))) == DOCUMENT_COUNT


def test_a_query_returns_its_memory_however_it_ends(world, things, pool, monkeypatch):
    monkeypatch.setattr(pool, "bytes_max", 1 << 30)
    by_text = {"$group": {"_id": "$_id", "text": {"$first": "$text"}}}
    assert len(list(things.aggregate([by_text, {"$match": {}}, {"$limit": 1}]))) == 1
    for batch_size in (0, 10):
        with pytest.raises(OperationFailure):
            list(things.aggregate([by_text, {"$set": {"n": {"$divide": [1, "$_id"]}}}], batchSize=batch_size))
    endless = []
    for _ in range(12):
        endless = [{"$lookup": {"from": "things", "as": "joined", "pipeline": endless}}, {"$count": "n"}]
    with pytest.raises(ExecutionTimeout):
        things.aggregate([by_text, *endless], maxTimeMS=20)
    wait_until(lambda: not pool.used_bytes, "ended queries hold memory")
    abandoned = things.find(batch_size=2)
    next(abandoned)
    assert pool.used_bytes
    monkeypatch.setattr(cursors, "IDLE_S_MAX", -1)
    world.loop.call_soon_threadsafe(world.cursors["n1"].close_idle)
    wait_until(lambda: not pool.used_bytes, "an expired cursor holds memory")
