"""`tenfold replicas` and zones as the targets of faults, on real nodes."""

import asyncio
import time
from statistics import median

import pytest

from tenfold import Client, LocalCluster
from tenfold.cluster.errors import StaleToken, TenfoldError
from tests.chaos.selftest.sim.zone_world import ZONE_RTT, ZONES, simulated_put_ms
from tests.process.command import run_json, tenfold
from tests.process.protocol_drivers import Sqs
from tests.waiting import eventually


@pytest.mark.long
def test_a_raised_replication_factor_outlasts_a_restart_and_a_zone(tmp_path):
    directory = tmp_path / "cluster"
    try:
        run_json(
            directory, "up", "--nodes", 3, "--replicas", 1, "--shards", 2, "--zones", "a,b,c", "--protocols", "none"
        )
        run_json(directory, "kv", "put", "greeting", "hello")
        assert run_json(directory, "replicas", 3) == {"replication_factor": 3, "previous": 1}
        for count, advice in (4, "add nodes"), (2, "--yes"):
            refusal = tenfold("replicas", count, "--dir", directory)
            assert refusal.returncode == 64 and advice in str(refusal.stderr)
        run_json(directory, "down")
        assert run_json(directory, "up", "--replicas", 3)["replication_factor"] == 3
        assert run_json(directory, "fault", "partition", "zone:b")["target"] == "n2"
        assert run_json(directory, "kill", "zone:b")["nodes"] == ["n2"]
        assert run_json(directory, "kv", "get", "greeting")["value"] == "hello"
    finally:
        tenfold("down", "--purge", "--dir", directory)


@pytest.mark.long
def test_the_shared_addresses_leave_a_partitioned_zone_that_has_most_nodes(tmp_path):
    directory = tmp_path / "cluster"

    def is_isolated(node):
        log = (directory / node / "node.log").read_text()
        return log.rfind("lost contact with the majority") > log.rfind("regained contact with the majority")

    try:
        run_json(directory, "up", "--nodes", 5, "--shards", 1, "--zones", "b,c,a,a,a", "--protocols", "sqs")
        run_json(directory, "rebalance")
        run_json(directory, "fault", "partition", "zone:a")
        cluster = LocalCluster.at(directory)
        eventually(lambda: list(filter(is_isolated, cluster.nodes)) == ["n3", "n4", "n5"])
        run_json(directory, "kv", "put", "has", "a leader")
        for _ in range(5):
            with Sqs(cluster, cluster.env()) as sqs:
                sqs.create()
    finally:
        tenfold("down", "--purge", "--dir", directory)


async def median_put_ms(directory, zone):
    async with Client.from_directory(directory, zone=zone) as client:
        times_ms = []
        for _ in range(15):
            started = time.monotonic()
            await client.kv.put("k", "v")
            times_ms.append(1000 * (time.monotonic() - started))
    return median(times_ms)


@pytest.mark.long
def test_distances_outlast_healing_and_the_zone_of_the_leaders_a_restart(tmp_path):
    directory = tmp_path / "cluster"
    settings = ["--zones", "us,eu,ap", "--zone-rtt", "us:eu=80ms,us:ap=120ms,eu:ap=40ms", "--leaders", "us"]
    try:
        run_json(directory, "up", "--nodes", 3, "--shards", 1, "--protocols", "none", *settings)
        run_json(directory, "heal")
        assert asyncio.run(median_put_ms(directory, "ap")) > 0.95 * (120 + 80), "a busy host only adds to that"
        assert tenfold("leaders", "mars", "--dir", directory).returncode == 64
        assert run_json(directory, "leaders", "eu")["led_by_zone"] == {"eu": 2}
        run_json(directory, "down")
        refusal = tenfold("up", "--election-timeout", "2s", "--dir", directory)
        assert refusal.returncode == 64 and b"--election-timeout" in refusal.stderr
        run_json(directory, "up")
        status = run_json(directory, "status")
        assert (status["leader_zone"], status["zone_rtt_ms"]["ap:eu"]) == ("eu", 40)
    finally:
        tenfold("down", "--purge", "--dir", directory)


@pytest.mark.extended
@pytest.mark.timed
async def test_real_puts_take_as_long_as_the_simulated_ones():
    async with LocalCluster(shards=2, zones=ZONES, zone_rtt=ZONE_RTT, leaders="us", protocols=[]) as cluster:
        for zone in ZONES:
            simulated_ms = await asyncio.to_thread(simulated_put_ms, zone)
            assert await median_put_ms(cluster.directory, zone) == pytest.approx(simulated_ms, rel=0.2, abs=5)


@pytest.mark.long
async def test_a_zone_is_cut_off_with_its_clients():
    async with LocalCluster(3, shards=1, zones=["a", "b", "c"], leaders="a") as cluster:
        directory = cluster.directory
        async with (
            Client.from_directory(directory, zone="a") as holder,
            Client.from_directory(directory, zone="b") as waiter,
        ):
            held = await holder.lock.acquire("job", ttl=2)
            command = ("fault", "partition", "zone:a", "--with-clients")
            assert "with clients" in str(await asyncio.to_thread(run_json, directory, *command))
            successor = await waiter.lock.acquire("job", ttl=60, wait=30)
            with pytest.raises(TenfoldError):
                await holder.kv.put("result", "during the cut", deadline_s=1)
            assert successor.token > held.token and await waiter.kv.get("result") is None
            await cluster.faults.heal()
            with pytest.raises(StaleToken):
                await holder.kv.put("result", "late", if_fence=("job", held.token))
