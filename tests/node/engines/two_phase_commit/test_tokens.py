"""An idempotency token commits once, whichever shards its repetitions touch."""

import asyncio

import pytest

from tenfold.cluster.errors import InvalidArgument, TenfoldError
from tests.node.cluster_world import ClusterWorld
from tests.node.engines.two_phase_commit.delivery_world import SHARDS, name_in

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]

KEYS = [name_in(shard, "order") for shard in (1, 2, 3)]


async def put(client, key, value="x"):
    async with client.transaction(token="order 17") as transaction:
        await transaction.put(key, value)


async def test_of_concurrent_transactions_with_one_token_and_keys_in_different_shards_one_commits():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client:
        outcomes = await asyncio.gather(*(put(client, key) for key in KEYS), return_exceptions=True)
        assert sorted(type(outcome) is InvalidArgument for outcome in outcomes) == [False, True, True]
        await put(client, KEYS[outcomes.index(None)], "again")
        assert [item.value async for item in client.kv.scan()] == [b"x"]


async def test_the_token_of_a_rejected_transaction_commits_once_with_other_keys():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client:
        await client.queue.create(KEYS[0], max_length=1)
        await client.queue.send(KEYS[0], "fills the queue")
        with pytest.raises(TenfoldError, match="queue"):
            async with client.transaction(token="order 17") as transaction:
                await transaction.send(KEYS[0], "x")
        await put(client, KEYS[2])
        await put(client, KEYS[2], "again")
        with pytest.raises(InvalidArgument, match="token: already used"):
            await put(client, KEYS[1])
        assert [item.value async for item in client.kv.scan()] == [b"x"]
