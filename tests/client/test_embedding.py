"""What a node can ask of the client that it embeds."""

import asyncio

import pytest

from tenfold.client.embedding import EmbeddedClient
from tenfold.cluster.errors import TenfoldError
from tests.client.fake_cluster import FakeCluster, Fault
from tests.client.virtual_time import advance_time


@pytest.mark.virtual_time
@pytest.mark.parametrize("fault", [Fault.NOT_SENT, Fault.HANG], ids=["before a retry", "in flight"])
async def test_giving_up_ends_all_requests_but_stale_reads(fault):
    cluster = FakeCluster(shards=1)
    async with EmbeddedClient(cluster.addresses, dial=cluster.dial) as client:
        await client.kv.put("k", b"old")
        cluster.faults = lambda node, request: fault
        needing_leader = asyncio.gather(
            client.kv.put("k", b"new"),
            client.kv.get("k"),
            client.kv.get("k", consistency="lease"),
            return_exceptions=True,
        )
        stale_read = asyncio.create_task(client.kv.get("k", consistency="stale"))
        await advance_time(0.1)
        client.give_up_requests()
        cluster.faults = lambda node, request: Fault.NONE
        assert all(isinstance(outcome, TenfoldError) for outcome in await needing_leader)
        assert (await stale_read).value == b"old"
        await advance_time(60)
        assert cluster.value(b"k") == b"old"
