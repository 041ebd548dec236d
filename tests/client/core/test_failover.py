"""How soon a client reaches a healthy leader, with real nodes and the shipped timeouts."""

import asyncio
from dataclasses import replace

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.wire.channel import client_limits
from tests.node.cluster_world import ClusterWorld

pytestmark = pytest.mark.virtual_time

LIMITS = replace(client_limits(DEFAULT), driver_ms=3_600_000)


async def test_a_timeout_that_the_client_has_caused_does_not_keep_it_from_the_leader():
    """A process that resumes from a pause finds the timers of its calls expired."""
    async with ClusterWorld(limits=LIMITS) as world, world.client() as client:
        await client.kv.put("key", "before")
        leader = world.leader(1).config.node
        client._router.note_call_failure(leader, TimeoutError())
        client._router.note_not_leader(1, leader, hint="")
        await client.kv.put("key", "after", deadline_s=0.1)


async def test_a_client_that_was_idle_during_a_failover_does_not_call_the_silent_node():
    async with ClusterWorld(limits=LIMITS) as world, world.client() as client:
        await client.kv.put("key", "before")
        leader = world.leader(1).config.node
        for other in (*world.names, "client"):
            world.network.block(leader, other)
            world.network.block(other, leader)
        await world.wait_for_leader(1, excluding=leader)
        await world.until(lambda: leader in client._router.placement.silent_nodes, "the map marks the node as silent")
        await client.kv.put("key", "after", deadline_s=0.1)


@pytest.mark.parametrize(("consistency", "shortest_s", "longest_s"), [("linearizable", 0, 0.6), ("lease", 0.9, 1.6)])
async def test_the_followers_of_a_killed_leader_wait_only_for_its_lease(consistency, shortest_s, longest_s):
    now = asyncio.get_running_loop().time
    async with ClusterWorld(limits=LIMITS) as world, world.client() as client:
        await client.kv.put("key", "before")
        for _ in range(15):
            await world.advance_time(0.2)
            await client.kv.get("key", consistency=consistency)
        killed_at = now()
        await world.crash(world.leader(1).config.node)
        await client.kv.put("key", "after")
        assert shortest_s < now() - killed_at < longest_s
