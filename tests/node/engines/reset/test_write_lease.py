"""A node that a reset cannot reach passes no request to Postgres or the AWS fallback once that reset has begun."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from tenfold.cluster.types import META_SHARD
from tenfold.node.engines.reset.preparation import LEASE_S
from tenfold.node.engines.reset.write_barrier import WriteBarrier
from tenfold.node.engines.reset.write_lease import WriteLease
from tests.node.engines.reset.reset_world import ResetWorld

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


@asynccontextmanager
async def follower_with_a_lease():
    """The lease's own barrier never stands, like that of a node with an outdated map."""
    world = ResetWorld()
    world.replicas = 3
    async with world, world.client() as client:

        async def get_client():
            return client

        leader = await world.wait_for_leader(META_SHARD)
        await world.advance_time(1)
        name = next(name for name, node in world.nodes.items() if node is not leader)
        lease = WriteLease(world.nodes[name], WriteBarrier(), get_client)
        assert lease.pending() is not None, "a node that has just started may have missed a reset"
        await lease.wait()
        yield world, name, lease


async def test_the_lease_of_an_unreachable_node_ends_before_the_reset_begins():
    async with follower_with_a_lease() as (world, name, lease):
        world.blocker.is_blocking = True
        world.partition(name)
        reset = world.start_reset()
        while not world.map().resets_begun:
            lease.pending()  # Its clients keep sending, and it still reaches the shards.
            await world.advance_time(0.05)
        assert lease.pending() is not None
        assert lease.pending(may_write=False) is None
        request = asyncio.create_task(lease.wait())
        await world.advance_time(2 * LEASE_S)
        assert not request.done()
        world.blocker.is_blocking = False
        await reset
        await request


async def test_steady_requests_never_wait_and_a_reset_with_all_nodes_does_not_either():
    async with follower_with_a_lease() as (world, _, lease):
        for _ in range(12):
            await world.advance_time(0.5)
            assert lease.pending() is None
        started_s = world.loop.time()
        await world.start_reset()
        assert world.loop.time() - started_s < LEASE_S
