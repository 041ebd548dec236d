"""Distant zones, the zone of the leaders and the election timeout, on production nodes and clients in virtual time."""

import sys

import pytest

from tenfold.chaos.selftest.sim.cluster import Termination
from tenfold.chaos.selftest.sim.run import Options, run_seed
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.topology import Topology, parse_topology
from tests.chaos.selftest.sim.zone_world import ZONE_RTT, ZONES, World


@pytest.mark.parametrize(
    ("leaders", "zone", "put_ms"), [("us", "us", 10), ("us", "eu", 20), ("us", "ap", 80), ("eu", "ap", 150)]
)
def test_put_pays_the_way_to_the_leader_and_its_nearest_follower_and_a_stale_read_nothing(leaders, zone, put_ms):
    async def scenario(world):
        assert world.leader_zones() == {leaders}, "the first election is already in the zone"
        async with world.client(zone) as client:
            await client.kv.put("k", "v")
            assert put_ms <= await world.median_ms(lambda: client.kv.put("k", "v")) <= put_ms + 5
            assert await world.median_ms(lambda: client.kv.get("k", consistency="stale")) < 5

    World(zone_rtt=ZONE_RTT, leaders=leaders).run(scenario)


def test_events_of_a_distant_watch_are_delayed_together_and_not_one_after_another():
    async def scenario(world):
        async with world.client("us") as writer, world.client("ap") as watcher, watcher.kv.watch("k") as events:
            await world.advance_time(0.5)
            for number in range(10):
                await writer.kv.put("k", str(number))
            written_at = world.loop.now
            assert [int((await anext(events)).value) for _ in range(10)] == list(range(10))
            assert 0.030 <= world.loop.now - written_at <= 0.040

    World(zone_rtt=ZONE_RTT, leaders="us").run(scenario)


def test_client_in_an_unknown_zone_is_refused():
    async def scenario(world):
        with pytest.raises(InvalidArgument, match="zone: 'mars' is not a zone of the cluster; choose from ap, eu, us"):
            await world.client("mars").start()

    World().run(scenario)


@pytest.mark.long
def test_changed_preference_survives_a_restart_and_gives_way_while_its_zone_is_down():
    async def scenario(world):
        cluster = world.cluster
        await world.advance_time(1)  # The metadata leader writes the first map.
        with pytest.raises(InvalidArgument, match="'mars' is not a zone"):
            await world.set_leaders("mars")
        await world.set_leaders("eu")
        await world.until(lambda: world.leader_zones() == {"eu"})
        for name in cluster.hosts:
            cluster.terminate(name, Termination.POWER)
        cluster.boot("n1")
        cluster.boot("n3")
        await world.until(lambda: world.leader_zones() <= {"us", "ap"})
        async with world.client("eu") as client:
            await client.kv.put("k", "v")
        cluster.boot("n2")
        await world.until(lambda: world.leader_zones() == {"eu"})
        await world.set_leaders("")
        await world.until(lambda: len(world.leader_zones() - {None}) > 1)

    World(zone_rtt=ZONE_RTT, leaders="us").run(scenario)


@pytest.mark.long
def test_second_replica_in_the_zone_leads_while_the_first_is_down():
    async def scenario(world):
        world.cluster.terminate("n1", Termination.KILL)
        await world.until(lambda: {world.cluster.leader(shard) for shard in range(3)} == {"n4"})
        assert world.loop.now < 20, "long before n1 counts as down"

    World(nodes=5, replicas=5, leaders="us").run(scenario)


@pytest.mark.parametrize("timeout_s", [0.2, pytest.param(5, marks=pytest.mark.long)])
def test_client_fails_over_from_a_frozen_leader_in_a_time_that_follows_the_timeout(timeout_s):
    async def scenario(world):
        async with world.client() as client:
            await client.kv.put("k", "v")
            process = world.cluster.hosts["n1"].process
            world.loop.pause(process)
            paused_at = world.loop.now
            await client.kv.put("k", "w")
            world.loop.resume(process)
            assert 0.9 * timeout_s <= world.loop.now - paused_at <= 3 * timeout_s + 0.5
            assert client._context.deadline_s == max(10, 5 * timeout_s)

    World(leaders="us", election_timeout=timeout_s).run(scenario)


@pytest.mark.parametrize("other_timeout", [None, "500ms"], ids=["as in 0.7.0", "another"])
def test_node_with_another_timeout_takes_no_part(other_timeout, monkeypatch):
    world = World(election_timeout="2s", leaders="us")
    node_config = world.cluster._node_config

    def config_of(host):
        config = node_config(host)
        if host.name == "n3":
            config.stored_topology = parse_topology(ZONES, election_timeout=other_timeout).or_unset()
        return config

    monkeypatch.setattr(world.cluster, "_node_config", config_of)

    async def scenario(world):
        await world.advance_time(1)
        peers = {name: list(host.node.peers.up()) for name, host in world.cluster.hosts.items()}
        assert peers == {"n1": ["n2"], "n2": ["n1"], "n3": []}

    world.run(scenario)


def test_joining_node_with_another_timeout_exits_with_the_reason(monkeypatch):
    world = World(election_timeout="2s")

    async def scenario(world):
        cluster = world.cluster
        monkeypatch.setattr(cluster, "topology", Topology())
        cluster.boot(cluster.add_host())
        await world.until(lambda: cluster.oracles.violations)
        assert "the election timeout is 1000ms, but the cluster has 2000ms" in cluster.oracles.violations.pop().text

    world.run(scenario)


TIMED_PUTS = """
import asyncio

async def step(client, history):
    loop = asyncio.get_running_loop()
    with history.record("put", key="k") as operation:
        started = loop.time()
        await client.kv.put("k", "v")
        operation.result = loop.time() - started

async def check(client, history):
    times = sorted(operation.result for operation in history.operations)
    assert times[0] < 0.03 and sum(time > 0.08 for time in times) > 5
"""


@pytest.mark.long
def test_clients_of_a_workload_file_are_in_the_zones(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.path", [*sys.path])
    path = tmp_path / "timed_puts.py"
    path.write_text(TIMED_PUTS)
    topology = parse_topology(ZONES, ZONE_RTT, "us")
    sizes = {"nodes": 3, "shards": 1, "clients": 3, "shipped_limits": True, "assesses_guarantees": True}
    result = run_seed(Options(1, 2.0, schedule=(), workload=str(path), zones=ZONES, topology=topology, **sizes))
    assert result.verdict == "ok", result.reasons
