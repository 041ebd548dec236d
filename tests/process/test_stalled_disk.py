"""Real nodes with real clients, while the disk of one hangs. tests/node/placement/test_health.py has the timing."""

import asyncio
import os

import pytest
import redis.asyncio

from tenfold.client.client import Client
from tenfold.cluster.local.local_cluster import LocalCluster
from tests.process.hanging_disk import HANG_S, WITHIN_S, hanging_disk

NAMES = [f"name{number}" for number in range(8)]
"""Enough keys, queues and topics for some to be in each shard."""


async def trouble_of(cluster, node):
    """Wait until the status of `node` has a trouble, and return it."""
    while True:
        status = next(status for status in await cluster.status() if status.node == node)
        if trouble := status.trouble or (status.reply and status.reply.trouble):
            return trouble
        await asyncio.sleep(0.1)


@pytest.mark.parametrize(
    "blocks_loop", [pytest.param(False, marks=pytest.mark.extended), pytest.param(True, marks=pytest.mark.long)]
)
async def test_waiting_clients_and_blobs_move_on_and_the_status_names_the_disk(blocks_loop):
    async with (
        LocalCluster(nodes=3, shards=3, protocols=[]) as cluster,
        Client(cluster.addresses) as client,
        Client(cluster.addresses) as other,
        other.kv.watch(prefix="name") as watch,
    ):

        async def see_all_keys():
            unseen = {name.encode() for name in NAMES}
            async for event in watch:
                unseen.discard(event.key)
                if not unseen:
                    return True

        await client.blob.create("bucket")
        for name in NAMES:
            await client.stream.produce(name, "first", partition=0)
        locks = [await client.lock.acquire(name, ttl=HANG_S) for name in NAMES]
        waits = [see_all_keys()]
        waits += [other.lock.acquire(name, ttl=HANG_S, wait=HANG_S) for name in NAMES]
        waits += [other.queue.receive(name, wait=2 * WITHIN_S) for name in NAMES]
        waits += [other.stream.read(name, 0, 1, wait=2 * WITHIN_S) for name in NAMES]
        waiting = asyncio.gather(*waits)
        # The test also holds for requests that arrive later, but would prove less.
        while not all([(await client.lock.check(name)).waiters for name in NAMES]):
            await asyncio.sleep(0.1)

        async with hanging_disk(cluster, "n1", blocks_loop=blocks_loop):
            await asyncio.gather(*(client.kv.put(name, "value") for name in NAMES))
            for name, lock in zip(NAMES, locks, strict=True):
                await lock.release()
                await client.queue.send(name, "body")
                await client.stream.produce(name, "second", partition=0)
            assert all(await waiting)
            data = os.urandom(3 * 2**20)
            await client.blob.put("bucket", "large", data)
            assert await other.blob.get("bucket", "large") == data
            assert (await trouble_of(cluster, "n1")).startswith("its disk hangs")


@pytest.mark.extended
async def test_redis_is_served_on_old_and_new_connections():
    async with LocalCluster(nodes=3, shards=1, protocols=["redis"]) as cluster, Client(cluster.addresses) as client:
        url = cluster.env()["REDIS_URL"]
        async with redis.asyncio.from_url(url) as first:
            await first.set("key", "before")
        stalled = (await cluster.leaders())[1]
        host, _, port = cluster.layout.read_run(stalled).endpoints["redis"].rpartition(":")
        async with redis.asyncio.from_url(url.rpartition("@")[0] + f"@{host}:{port}") as old:
            await old.ping()
            async with hanging_disk(cluster, stalled):
                await asyncio.gather(*(client.kv.put(name, "value") for name in NAMES))
                await trouble_of(cluster, stalled)
                assert await old.incr("counter") == 1
                for _ in range(20):
                    async with redis.asyncio.from_url(url) as new:
                        await new.incr("counter")
                assert await old.get("counter") == b"21"
