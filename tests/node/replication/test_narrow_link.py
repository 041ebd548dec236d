"""A replica is rebuilt over a link with little bandwidth."""

import random

import pytest

from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.limits import DEFAULT, KIB
from tests.node.cluster_world import ClusterWorld, first_replica

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


@pytest.mark.parametrize(("limit_kib", "seconds"), [(512, 4), (2048, 1)])
async def test_the_bandwidth_decides_the_time_to_catch_up_and_costs_no_leader(limit_kib, seconds):
    async with ClusterWorld(nodes=4, limits=DEFAULT) as world:
        for number in range(8):
            await world.put(b"key-%d" % number, random.Random(number).randbytes(256 * KIB))
        leader, spare = await world.wait_for_leader(), world.spare()
        term, started_at = first_replica(leader).core.term, world.loop.time()
        rule = Rule("bandwidth", (spare,), bytes_per_s=limit_kib * KIB)
        with world.network.slowed(rule, [(node, spare) for node in world.names if node != spare]):
            await world.move(1, spare)
            committed = first_replica(leader).core.applied_index
            await world.until(lambda: first_replica(world.nodes[spare]).core.applied_index >= committed, "it has all")
        assert seconds < world.loop.time() - started_at < 1.1 * seconds + 1
        assert first_replica(leader).core.term == term
