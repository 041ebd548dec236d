"""`tenfold bench load` with real processes."""

import asyncio
import json
import os
import signal
import sys
import time
from collections import Counter, defaultdict
from contextlib import AsyncExitStack

import psutil
import pytest

from tenfold import Client, LocalCluster
from tenfold.bench.harness.drivers.workloads import default_load
from tenfold.bench.studies.load.ramp import limit_cpu
from tenfold.bench.studies.load.runner import Plan, measure_clusters
from tenfold.cluster.local.node_client import NodeClient

LIMIT_S = 300.0
SERIAL = """
import asyncio

async def step(client, history):
    print("This must not reach the JSON.")
    async with client.lock.hold("invoices"):
        await asyncio.sleep(0.2)
"""


async def start_bench(out, line):
    command = [sys.executable, "-m", "tenfold", "bench", "load", *line.split(), "--json", "--out", str(out)]
    pipe = asyncio.subprocess.PIPE
    return await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=pipe, start_new_session=True)


async def run_bench(out, line):
    process = await start_bench(out, line)
    stdout, stderr = await asyncio.wait_for(process.communicate(), LIMIT_S)
    assert process.returncode == 0, stderr.decode()
    return json.loads(stdout)


@pytest.mark.parametrize(
    "workload",
    [
        pytest.param("kv --mix d", marks=pytest.mark.long),
        pytest.param("blob --value-size 64KiB", marks=pytest.mark.extended),
    ],
)
async def test_ctrl_c_leaves_a_running_cluster_as_it_was(tmp_path, workload):
    async def list_everything():
        return [item async for item in client.kv.scan()], [bucket.name for bucket in await client.blob.buckets()]

    async with asyncio.timeout(LIMIT_S), LocalCluster(1, shards=2) as cluster, Client(cluster.addresses) as client:
        await client.kv.put("tenfold-bench", "mine")
        await client.blob.create("tenfold-bench")
        before = await list_everything()
        process = await start_bench(
            tmp_path, f"--workload {workload} --keys 20 --seconds 0.3 --dir {cluster.directory}"
        )
        while b"offered" not in (line := await process.stderr.readline()):
            assert line, "the benchmark ended before its first step"
        generators = psutil.Process(process.pid).children()
        assert generators and await list_everything() != before
        os.killpg(process.pid, signal.SIGINT)
        await process.communicate()
        assert process.returncode == 1 and not any(generator.is_running() for generator in generators)
        assert await list_everything() == before


@pytest.mark.long
async def test_a_small_node_keeps_to_its_share_and_keeps_its_leaderships():
    async def read_terms():
        return [replica.term for status in await cluster.status(LIMIT_S) for replica in status.reply.replicas]

    async with (
        LocalCluster(3, shards=1) as cluster,
        Client(cluster.addresses, deadline_s=60) as client,
        AsyncExitStack() as stack,
    ):
        node_client = NodeClient()
        stack.push_async_callback(node_client.close)
        leader = (await cluster.wait_for_preferred_leaders())[1]
        await client.kv.put("key", "value")
        process = next(psutil.Process(status.pid) for status in await cluster.status() if status.node == leader)
        terms = await read_terms()
        async with limit_cpu(cluster, node_client, 0.05):
            started_at, before_s = time.monotonic(), sum(process.cpu_times()[:2])
            # That takes six seconds, twice as long as a leader may stand still before it gives way.
            while (used_s := sum(process.cpu_times()[:2]) - before_s) < 0.3:
                await asyncio.gather(*(client.kv.get(f"key {number}", consistency="lease") for number in range(200)))
            assert used_s / (time.monotonic() - started_at) < 0.06
            assert not any(status.reply.trouble for status in await cluster.status(LIMIT_S))
        assert await read_terms() == terms


@pytest.mark.long
async def test_a_cluster_is_measured_by_its_address_and_keeps_its_data(tmp_path):
    async with LocalCluster(1, shards=2) as cluster, Client.from_directory(cluster.directory) as client:
        await client.cache.put("tenfold-bench", "mine")
        await client.cache.put("page", "only in memory", db=15)
        line = f"--address {cluster.addresses['n1']} --workload cache --clients 2 --seconds 0.1 --rounds 2"
        evicting = await start_bench(tmp_path, f"{line} --keys 1000 --value-size 200KiB")
        assert b"evict" in b"".join(await evicting.communicate()) and evicting.returncode
        (curve,) = (await run_bench(tmp_path, f"{line} --keys 20"))["curves"]
        assert curve["nodes"] == 1 and curve["peak_per_s"] > 0 and curve["cpu_us_per_request"] > 0
        assert await client.cache.run("KEYS", "*") == [b"tenfold-bench"]
        assert await client.cache.get("page", db=15) == b"only in memory"


@pytest.mark.extended
@pytest.mark.timed
async def test_small_nodes_are_the_limit_and_a_hot_key_is_named(tmp_path):
    line = "--nodes 2,4 --replicas 2 --shards 4 --node-cpu 5% --clients 16 --reads 0% --keys 1 --seconds 1 --rounds 2"
    for curve in (await run_bench(tmp_path, line))["curves"]:
        assert (curve["limit"], curve["elections"], curve["hot_shard"]["share"]) == ("node-cpu", 0, 1)
        assert max(curve["cpu_by_node"].values()) == pytest.approx(0.05, rel=0.1)
        assert curve["leader_cpu_us"] > curve["follower_cpu_us"] > 0


@pytest.mark.extended
@pytest.mark.timed
async def test_a_quick_run_compares_three_clusters_within_a_minute(tmp_path):
    started_at = time.monotonic()
    report = await run_bench(tmp_path, "--quick")
    assert time.monotonic() - started_at < 60
    assert [(curve["replicas"], len(curve["rounds_per_s"])) for curve in report["curves"]] == [(1, 2), (3, 2), (5, 2)]


@pytest.mark.extended
async def test_every_node_leads_as_many_shards_as_the_others():
    plan = Plan(default_load("lock"), "", 1, seconds=0.1, rounds=1, clients=1, node_cpu=None, is_temporary=True)
    async with LocalCluster(6, replicas=1, shards=12) as cluster:
        (curve,), _ = await measure_clusters([cluster], plan)
    leaders = Counter(shard.leader for shard in curve.rounds[0].utilization.shards.values())
    assert list(leaders.values()) == [2] * 6


@pytest.mark.extended
async def test_each_replication_factor_gets_a_curve_that_goes_beyond_saturation(tmp_path):
    report = await run_bench(
        tmp_path, "--workload queue --replicas 1,2 --shards 2 --seconds 0.3 --generators 2 --rounds 2"
    )
    assert [curve["replicas"] for curve in report["curves"]] == [1, 2]
    for curve in report["curves"]:
        points = [point for point in report["points"] if point["replicas"] == curve["replicas"]]
        assert points[-1]["offered_per_s"] >= 1.9 * curve["peak_per_s"] > 0
        assert points[-1]["p99_ms"] > points[0]["p50_ms"] > 0
        assert points[0]["utilization"]["disk"] > 0 and 0 < points[0]["utilization"]["node_cpu"] < 1


@pytest.mark.extended
@pytest.mark.timed
async def test_a_workload_file_is_limited_by_its_lock_and_each_zone_by_its_distance(tmp_path):
    (tmp_path / "serial.py").write_text(SERIAL)
    zones = "--zones us,eu,ap --zone-rtt us:eu=10ms,us:ap=70ms,eu:ap=140ms --leaders us"
    report = await run_bench(tmp_path, f"--workload {tmp_path / 'serial.py'} --shards 2 {zones}")
    (curve,) = report["curves"]
    assert curve["limit"] == "lock" and 3 < curve["peak_per_s"] <= 6
    puts = [row for row in report["zones"] if row["request"] == "put"]
    clients = defaultdict(set)
    for row in puts:
        clients[row["down"], row["leaders"]].add(row["zone"])
    placements = [(None, "us"), (None, "eu"), (None, "ap"), ("us", "eu"), ("us", "ap"), ("eu", "us"), ("ap", "us")]
    assert clients == {(down, leaders): {"us", "eu", "ap"} - {down} for down, leaders in placements}
    assert len(report["zones"]) == 4 * len(puts)
    assert [row["minimum_ms"] for row in puts[:3]] == [10, 20, 80]
    assert all(-2 < row["p50_ms"] - row["minimum_ms"] < 40 for row in report["zones"])
