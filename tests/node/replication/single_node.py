"""One real node in virtual time, with a client."""

import asyncio
from contextlib import asynccontextmanager

from tests.node.cluster_world import FAST, ClusterWorld


@asynccontextmanager
async def node_and_client(limits=FAST):
    async with ClusterWorld(nodes=1, limits=limits) as world, world.client() as client:
        await client.queue.send("q", b"first")
        yield world.nodes["n1"], client


def now():
    return asyncio.get_running_loop().time()
