"""What one slow follower costs from the moment of its fault, in virtual time. Plain Raft would delay no put."""

from dataclasses import replace
from itertools import count

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.node.replication.commit_timer import MARGIN_S_MIN, overdue_after_s
from tests.node.cluster_world import FAST, ClusterWorld, first_replica
from tests.node.round_trips import set_round_trip

LIMITS = replace(DEFAULT, driver_ms=FAST.driver_ms)
DELAY_S = 0.04
ROUND_TRIP_S = 0.001


def slow_disk(world, name, every=1):
    log = world.nodes[name].log
    sync, calls = log.sync, count()

    async def slow_sync():
        if next(calls) % every == 0:
            await world.advance_time(DELAY_S)
        await sync()

    log.sync = slow_sync


def sometimes_slow_disk(world, name):
    slow_disk(world, name, every=7)


def slow_link(world, name):
    for other in world.names:
        if other != name:
            set_round_trip(world, [name, other], DELAY_S)


def pause(world, name):
    world.loop.pause(world.processes[name])


async def time_puts(world, client, puts):
    latencies_s = []
    for _ in range(puts):
        started_s = world.loop.time()
        await client.kv.put("key", "value")
        latencies_s.append(world.loop.time() - started_s)
    return latencies_s


async def delays_after(fault, *, puts, replicas=3, round_trip_s=ROUND_TRIP_S):
    """Inject a fault into each member of the leader's front. Return the added time of each put that it delayed."""
    async with ClusterWorld(nodes=replicas, replicas=replicas, limits=LIMITS) as world, world.client() as client:
        set_round_trip(world, [*world.names, "client"], ROUND_TRIP_S)
        set_round_trip(world, world.names, round_trip_s)
        leader = first_replica(await world.wait_for_leader())
        await world.until(lambda: leader.core.front, "the leader has chosen its front")
        usual_s = min(await time_puts(world, client, 20))
        assert leader.core.front
        for peer in leader.core.front:
            fault(world, leader.node_of[peer])
        delays_s = [latency_s - usual_s for latency_s in await time_puts(world, client, puts)]
    return [delay_s for delay_s in delays_s if delay_s > ROUND_TRIP_S]


@pytest.mark.virtual_time
async def test_an_overdue_commit_goes_to_the_other_follower():
    (delay_s,) = await delays_after(slow_disk, puts=5)
    assert delay_s < 2 * MARGIN_S_MIN


@pytest.mark.long
@pytest.mark.virtual_time
@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("fault", [slow_disk, slow_link, pause, sometimes_slow_disk])
async def test_a_slow_minority_delays_few_puts_and_only_briefly(fault, replicas):
    delays_s = await delays_after(fault, puts=200, replicas=replicas)
    assert 1 <= len(delays_s) <= 2 and max(delays_s) < 2 * MARGIN_S_MIN, (len(delays_s), max(delays_s))


@pytest.mark.long
@pytest.mark.virtual_time
async def test_a_follower_that_is_late_by_less_than_a_round_trip_delays_one_put():
    """It still answers before the follower that got the entry later, so only fair races can show that it is slow."""
    assert len(await delays_after(slow_link, puts=200, round_trip_s=0.03)) == 1


@pytest.mark.parametrize(
    ("latencies_ms", "limit_ms"),
    [([], 3), ([40] * 16, 43), ([1] * 13 + [500] * 3, 4), ([10, 20] * 8, 50)],
)
def test_the_limit_follows_the_latency_and_its_spread_but_not_outliers(latencies_ms, limit_ms):
    assert overdue_after_s([ms / 1000 for ms in latencies_ms]) == pytest.approx(limit_ms / 1000)
