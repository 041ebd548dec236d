"""What `status`, `ring` and `heal` say about an outage, on a real `LocalCluster` in virtual time."""

import asyncio
import json
import re

import pytest
from structlog.testing import capture_logs

from tenfold.chaos.selftest.bugs.patch import patched
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop, run
from tenfold.client.cli.cluster import lifecycle, node_control
from tenfold.client.cli.output import Output
from tenfold.cluster.local.launcher import poll_until
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.ring.shard_map import shards_on
from tests.client.cli.screen import terminal
from tests.client.cli.sequences.virtual_host import VirtualHost

pytestmark = pytest.mark.long


def run_on_cluster(directory, scenario, **settings):
    host = VirtualHost(SimLoop(1), 1)

    async def with_cluster():
        cluster = LocalCluster(dir=directory.resolve() / "cluster", protocols=["none"], **settings)
        await cluster.up()
        await scenario(host, cluster)
        await cluster.close()

    async def main():
        try:
            await host.start_program(with_cluster())[1]
        finally:
            await host.close()

    with patched(host.patches()), capture_logs():
        run(host.loop, main())


async def shown(command, cluster):
    with terminal(80) as screen:
        await command(cluster, Output(json_wanted=False))
    return screen.getvalue()


async def has_no_leader(cluster, shard):
    return shard not in await cluster.leaders()


def test_status_and_ring_name_a_dead_replica_and_one_that_is_cut_off(tmp_path, capsys):
    async def scenario(host, cluster):
        assert "cut off" not in await shown(lifecycle.status, cluster)
        healthy, dead, isolated = sorted(
            replica.node for replica in (await cluster.fetch_shard_map()).shards[1].replicas
        )
        others = [node for node in cluster.nodes if node not in (dead, isolated)]
        await cluster.kill(dead)
        for node in others:
            host.simulation.network.block(node, isolated)
            host.simulation.network.block(isolated, node)

        async def is_noticed():
            replies = [status.reply for status in await cluster.status() if status.reply is not None]
            return all({dead, isolated} - {reply.node} <= set(reply.lost_peers) for reply in replies)

        await poll_until(is_noticed, 30, "the nodes lose their peers")
        await poll_until(lambda: has_no_leader(cluster, 1), 30, "the leader steps down")

        cause = f": {dead} is down and {isolated} is cut off\n"
        health, table, warnings = (await shown(lifecycle.status, cluster)).split("\n\n")[:3]
        assert warnings.startswith(f"{isolated}: cut off from {', '.join(others)}\n") and cause in warnings
        assert health.startswith("unavailable: ") and f"{isolated} is cut off" in " ".join(health.split())
        assert re.search(f"{isolated} .* cut off", table) and re.search(
            f"{isolated} .* cut off", repr(await cluster.status())
        )
        ring = await shown(lifecycle.ring, cluster)
        assert f"[{isolated}]" in ring and f"({dead})" in ring and f"[{healthy}]" not in ring and cause in ring

        await lifecycle.status(cluster, Output(json_wanted=True))
        status = json.loads(capsys.readouterr().out)
        assert status["leaderless"]["1"] == {dead: "is down", isolated: "is cut off"}
        assert [node["node"] for node in status["nodes"] if "cut off" in node.get("trouble", "")] == [isolated]

    run_on_cluster(tmp_path, scenario, nodes=5, shards=2)


def test_status_begins_with_the_health_and_shows_no_node_as_both_down_and_up(tmp_path, capsys):
    async def scenario(host, cluster):
        async def health():
            await lifecycle.status(cluster, Output(json_wanted=False), verbose=True)
            first, *others = capsys.readouterr().out.splitlines()
            assert not any({"up", "down"} <= set(line.split()) for line in others)
            return first

        assert await health() == "healthy: 3 nodes are running, and every shard has a leader"
        await cluster.kill("n1")
        await cluster.wait_ready()
        assert await health() == "degraded: n1 is down; every shard has a leader"
        await cluster.kill("n2")  # The idle leaders on n3 do not notice that yet.
        assert (
            await health() == "unavailable: 2 of 2 shards and the metadata shard have no majority; n1 and n2 are down"
        )
        await cluster.heal()
        assert len(await cluster.leaders()) == 3 and all(status.reply for status in await cluster.status())

    run_on_cluster(tmp_path, scenario, nodes=3, shards=2)


def test_status_names_a_broken_link_and_the_majority_that_it_costs_with_a_dead_node(tmp_path, capsys):
    async def scenario(host, cluster):
        async def read_status():
            await lifecycle.status(cluster, Output(json_wanted=True))
            return json.loads(capsys.readouterr().out)

        async def is_noticed():
            return (await read_status())["health"]["level"] != "healthy"

        host.simulation.network.block("n1", "n2")
        host.simulation.network.block("n2", "n1")
        await poll_until(is_noticed, 30, "the nodes lose each other")
        await asyncio.sleep(10)  # The shard map may record a suspicion, and a leader a follower without progress.
        status = await read_status()
        assert status["health"]["summary"] == "the link between n1 and n2 is broken; every shard has a leader"
        assert [node["broken_links"] for node in status["nodes"]] == [["n2"], ["n1"], []]
        text = await shown(lifecycle.status, cluster)
        assert "n1: cannot reach n2" in text and "cut off" not in text and "suspect" not in text

        await cluster.kill("n3")
        summary = (await read_status())["health"]["summary"]
        assert summary.endswith("have no majority; n3 is down; the link between n1 and n2 is broken")

    run_on_cluster(tmp_path, scenario, nodes=3, shards=2)


def test_heal_names_the_command_that_gives_a_node_its_share_again(tmp_path):
    async def scenario(host, cluster):
        async def count_replicas():
            return len(shards_on(await cluster.fetch_shard_map(), "n3"))

        async def is_replaced():
            return await count_replicas() <= 1  # The metadata shard has a replica on each of five nodes.

        assert await shown(node_control.heal, cluster) == "nothing to heal\n"
        await cluster.kill("n3")
        await poll_until(is_replaced, 60, "the data shards leave n3", poll_s=0.5)
        left = await count_replicas()
        started, advice = (await shown(node_control.heal, cluster)).splitlines()
        assert started == "started n3" and advice.startswith("n3 holds ") and "`tenfold rebalance`" in advice
        await cluster.rebalance()
        assert await count_replicas() > left
        assert await shown(node_control.heal, cluster) == "nothing to heal\n"

    run_on_cluster(tmp_path, scenario, nodes=5, shards=4, repair_after_s=5)
