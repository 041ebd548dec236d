"""A zone that is cut off with its clients, on production nodes and clients in virtual time."""

import pytest

from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.sim.faults.target import SimulatedTarget
from tenfold.chaos.selftest.sim.run import Options, run_seed
from tenfold.cluster.errors import StaleToken, TenfoldError
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.topology import parse_topology
from tests.chaos.selftest.sim.zone_world import ZONE_RTT, ZONES, World

CUT_US = Rule(Kind.PARTITION, ("n1",), with_clients=True, id="cut")


def announce(world):
    """Put the rule into the nodes' tables, as on real processes. In the simulator, only the clients follow those."""
    for host in world.cluster.hosts.values():
        host.node.faults.add(CUT_US)


def withdraw(world):
    for host in world.cluster.hosts.values():
        host.node.faults.remove(CUT_US.id)


async def can_write(client):
    try:
        return bool(await client.kv.put("k", "v", deadline_s=1))
    except TenfoldError:
        return False


def test_old_and_new_clients_of_the_zone_follow_the_nodes_announcement():
    async def scenario(world):
        async with world.client("us") as old, world.client("ap") as other, world.client() as without_zone:
            announce(world)
            partition = await SimulatedTarget(world.cluster).add_rule(Rule(Kind.PARTITION, ("n1",)))
            await world.advance_time(0.01)
            async with world.client("us") as new:
                assert [await can_write(client) for client in (old, new, other, without_zone)] == [0, 0, 1, 1]
                withdraw(world)  # The nodes stay partitioned, as they do without `with_clients`.
                await world.advance_time(0.01)
                assert await old.kv.put("k", "v") and await new.kv.put("k", "v")
            await partition.remove()

    World(leaders="eu").run(scenario)


@pytest.mark.long
def test_the_lock_passes_to_another_zone_and_the_late_write_is_refused():
    async def scenario(world):
        async with world.client("us") as holder, world.client("eu") as waiter:
            held = await holder.lock.acquire("job", ttl=2)
            announce(world)
            partition = await SimulatedTarget(world.cluster).add_rule(Rule(Kind.PARTITION, ("n1",)))
            successor = await waiter.lock.acquire("job", ttl=60, wait=10)
            assert successor.token > held.token and not held.remaining_s
            withdraw(world)
            await partition.remove()
            with pytest.raises(StaleToken):
                await holder.kv.put("result", "late", if_fence=("job", held.token))

    World(zone_rtt=ZONE_RTT, leaders="us").run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("with_clients", [True, False])
def test_a_timeline_cuts_the_clients_off_only_on_request(with_clients):
    result = run_seed(
        Options(
            seed=1,
            workload="kv",
            duration_s=9,
            nodes=3,
            shards=1,
            zones=ZONES,
            topology=parse_topology(ZONES, ZONE_RTT, "us"),
            schedule=(),
            timeline=(Entry("partition", "zone:us", at_s=2, for_s=6, with_clients=with_clients),),
            shipped_limits=True,
            assesses_guarantees=True,
        )
    )
    (own,), (other,) = result.zones["us"].losses, result.zones["eu"].losses
    assert result.verdict == "ok" and other.acknowledged > 0 and other.longest_wait_ms < 4000
    assert own.loss == ("cut-off" if with_clients else "partitioned")
    assert (own.acknowledged == 0) == (own.failed + own.unknown > 0) == with_clients
    assert result.zones["ap"].minimum_ms == 80 <= result.zones["ap"].write_ms
