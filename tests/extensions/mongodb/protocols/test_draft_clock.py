"""A draft of a collection ages by cluster time."""

import time

import pytest

from tenfold.extensions.mongodb.engine.replacing import Draft
from tenfold.extensions.mongodb.engine.router import Router
from tenfold.proto.gen.mongodb_pb2 import MongoOp
from tests.node.cluster_world import ClusterWorld
from tests.node.transport.clock_skew import SKEW_MS, set_skew


@pytest.mark.long
@pytest.mark.virtual_time
async def test_a_new_mongodb_draft_is_not_abandoned_because_its_host_is_behind_cluster_time():
    async with ClusterWorld() as world, world.client() as client:
        await world.advance_time(2)
        host_lead_ms = int(time.time() * 1000) - world.processes["n1"].clock.wall_ms()
        await set_skew(world, world.names, host_lead_ms + SKEW_MS)
        router = Router(client.txn)
        async with Draft(router, "shop.totals", None, drops_target=True).publishing():
            await router.run("", MongoOp(kind=MongoOp.MAINTAIN), 1)
