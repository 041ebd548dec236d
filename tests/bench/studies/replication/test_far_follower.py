"""Why a round with one far follower begins with healthy puts, on production nodes in virtual time."""

import pytest

from tenfold.bench.studies.replication.testbed import HEALTHY_PUTS
from tenfold.chaos.selftest.sim.faults.target import SimulatedTarget
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tests.chaos.selftest.sim.zone_world import World

ONE_WAY_S = 0.02


def median_put_ms(far_follower, healthy_puts):
    """Return the median of five puts with one far follower, which follow a setup in which both were far."""

    async def scenario(world):
        target = SimulatedTarget(world.cluster)
        async with world.client() as client:

            async def put(times=1):
                for _ in range(times):
                    await client.kv.put("k", "v")

            await put(20)
            async with await target.add_rule(Rule(Kind.LATENCY, ("n1",), amount_s=ONE_WAY_S)):
                await put(20)
            await put(healthy_puts)
            await target.add_rule(Rule(Kind.LATENCY, (far_follower,), amount_s=ONE_WAY_S))
            return await world.median_ms(put)

    return World(leaders="us").run(scenario)


@pytest.mark.long
def test_the_leader_avoids_a_far_follower_at_once_only_after_healthy_commits():
    assert max(median_put_ms(follower, HEALTHY_PUTS) for follower in ("n2", "n3")) < 1000 * ONE_WAY_S
    assert max(median_put_ms(follower, healthy_puts=0) for follower in ("n2", "n3")) > 2000 * ONE_WAY_S
