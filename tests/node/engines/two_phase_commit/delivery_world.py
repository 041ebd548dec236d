"""A cluster in which each shard has one replica, so that a test can take single shards down."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count

from tenfold.cluster.ring.ring import shard_of
from tenfold.node.engines.two_phase_commit.recovery import sweep
from tenfold.proto.gen.txn_pb2 import TxnQuery
from tests.node.cluster_world import ClusterWorld

SHARDS = 4


def name_in(shard, prefix):
    return next(
        name for name in (f"{prefix}{number}" for number in count()) if shard_of(name.encode(), SHARDS) == shard
    )


class DeliveryWorld(ClusterWorld):
    """`victim` is a node that holds the shard `lost`, and neither `source`, `healthy` nor the metadata shard."""

    def __init__(self):
        super().__init__(nodes=3, shards=SHARDS, replicas=1)

    async def __aenter__(self):
        await super().__aenter__()
        holders = {shard: (await self.wait_for_leader(shard)).config.node for shard in range(SHARDS + 1)}
        self.victim = min(
            set(holders.values()) - {holders[0]}, key=lambda node: (list(holders.values()).count(node), node)
        )
        self.lost = next(shard for shard, node in holders.items() if node == self.victim)
        self.source, self.healthy, *_ = (shard for shard, node in holders.items() if shard and node != self.victim)
        return self

    @asynccontextmanager
    async def sweeping(self):
        """Run the sweeps of the node that leads `source`, with a client of their own."""
        async with self.client() as client:

            async def get_client():
                return client

            task = asyncio.ensure_future(sweep(self.leader(self.source), get_client))
            try:
                yield
            finally:
                task.cancel()

    def unfinished(self):
        """Return the first page of the source's unfinished work."""
        replica = self.leader(self.source).shards.replicas[self.source]
        return replica.applier.query("txn", TxnQuery(kind=TxnQuery.LEFT))


async def fail_jobs(client, queue, dead_letters, bodies):
    """Turn one message for each of `bodies` into a dead letter."""
    await client.queue.create(queue, max_receives=1, dead_letters=dead_letters)
    await asyncio.gather(*(client.queue.send(queue, body) for body in bodies))
    while jobs := await client.queue.receive(queue, count=200):
        await asyncio.gather(*(client.queue.release(job, delay=0) for job in jobs))


async def wait_for_bodies(client, queue, expected_count, timeout_s):
    """Receive messages until there are that many, and return their bodies."""
    bodies = []
    async with asyncio.timeout(timeout_s):
        while len(bodies) < expected_count:
            bodies += [message.body for message in await client.queue.receive(queue, count=200, visibility=600, wait=1)]
    return bodies
