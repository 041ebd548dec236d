"""A search that waits for its index is a long poll."""

import asyncio

import pytest

from tenfold.proto.gen.search_pb2 import SearchQuery
from tenfold.proto.gen.txn_pb2 import TxnAnswer
from tests.node.replication.single_node import now

pytestmark = pytest.mark.virtual_time


async def test_a_search_that_waits_for_its_index_blocks_no_other(world, client):
    refreshed = asyncio.get_running_loop().create_future()

    def query_hook(query):
        return refreshed if SearchQuery.FromString(query.op.body).kind == SearchQuery.SEEN else None

    for node in world.nodes.values():
        node.shards.replicas[1].applier.machines["txn"].query_hook = query_hook
    blocked_search = asyncio.create_task(client.search.ask(1, kind=SearchQuery.SEEN))
    await world.advance_time(0.5)
    began = now()
    assert await client.search.ask(1, kind=SearchQuery.GET, ids=["a"]) == [None]
    assert now() - began < 0.05
    refreshed.set_result(TxnAnswer(body=b"[]"))
    assert await blocked_search == []
