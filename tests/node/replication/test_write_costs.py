"""Guards on what a write costs, in frames, fsyncs and log entries. Virtual time makes the counts repeatable."""

import asyncio
from dataclasses import replace

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.raft import thrift
from tests.node.cluster_world import ClusterWorld
from tests.node.replication.write_counts import read_counts

pytestmark = pytest.mark.virtual_time

LIMITS = replace(DEFAULT, driver_ms=3_600_000)


async def write(client, callers, puts_each):
    async def call(caller):
        for number in range(puts_each):
            await client.kv.put(f"{caller}/{number}", "value")

    await asyncio.gather(*map(call, range(callers)))


@pytest.mark.parametrize(
    ("callers", "bounds"),
    [(1, {"frames": 2.8, "fsyncs": 2.6, "entries": 1.1}), (64, {"frames": 0.19, "fsyncs": 0.18, "entries": 0.32})],
)
async def test_puts_to_twelve_shards_share_frames_and_fsyncs(callers, bounds):
    async with ClusterWorld(shards=12, limits=LIMITS) as world, world.client() as client:
        await write(client, 64, 2)
        for node in world.nodes.values():  # One shard of each node has seen its first follower lose some races.
            core = node.shards.led_replicas()[-1].core
            thrift.move_to_back(core, core.leadership, core.order[0])
        await world.advance_time(0.2)
        before = read_counts(world)
        await write(client, callers, 100)
        costs = {name: count / (callers * 100) for name, count in (read_counts(world) - before).items()}
        assert all(costs[name] <= bound for name, bound in bounds.items()), costs


async def test_the_shards_of_a_round_race_their_followers_together():
    async with ClusterWorld(shards=12, limits=LIMITS) as world, world.client() as client:
        await write(client, 200, 1)
        await world.advance_time(0.2)
        cores = [replica.core for replica in world.leader(1).shards.led_replicas() if replica.shard]
        for number, core in enumerate(cores, 1):
            core.appends_since_race = thrift.RACE_EVERY - number
        await write(client, 200, 1)
        assert len(cores) > 1 and {core.appends_since_race for core in cores} == {0}


async def test_an_idle_link_carries_two_frames_a_second():
    async with ClusterWorld(nodes=5, shards=12, limits=LIMITS) as world:
        await world.advance_time(10)
        before = read_counts(world)
        await world.advance_time(10)
        assert read_counts(world) - before == {"frames": pytest.approx(5 * 4 * 2 * 10, rel=0.1)}
