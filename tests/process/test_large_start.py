"""The start of a cluster with many nodes, and a start that overloads the host."""

import asyncio
import os
import sys
from types import SimpleNamespace

import psutil
import pytest

from tenfold.client.client import Client
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local import startup
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.local_cluster import LocalCluster
from tests.process.command import LIMIT_S, cluster_pids
from tests.refused import refused


@pytest.mark.long
async def test_busy_processes_overload_the_host_and_sleeping_ones_do_not():
    cores = len(os.sched_getaffinity(0))
    commands = [["sleep", "60"], [sys.executable, "-S", "-c", "while True: pass"]]
    children = [await asyncio.create_subprocess_exec(*command) for command in commands]
    try:
        sleeping, busy = (psutil.Process(child.pid) for child in children)
        while sleeping.status() != psutil.STATUS_SLEEPING:
            await asyncio.sleep(0.01)
        assert await startup.describe_overload([sleeping] * cores) == ""
        assert f"this host has {cores}" in await startup.describe_overload([busy] * 2 * cores)
    finally:
        for child in children:
            child.kill()
            await child.wait()


@pytest.mark.long
@pytest.mark.parametrize("overload", ["", "9.0 nodes were running"])
async def test_a_failed_start_stops_its_nodes_only_if_they_overload_the_host(overload, tmp_path, monkeypatch):
    async def describe_overload(processes):
        return overload

    async def wait_ready(timeout_s, progress):
        raise await cluster._not_ready_error(range(1, 31), timeout_s)

    cluster = LocalCluster(nodes=1, shards=1, dir=tmp_path / "cluster", protocols=[])
    monkeypatch.setattr(startup, "describe_overload", describe_overload)
    monkeypatch.setattr(cluster, "wait_ready", wait_ready)
    try:
        with pytest.raises(TenfoldError, match="19, 20 and 10 more") as raised:
            await cluster.up()
        assert len(cluster_pids(cluster.layout.root)) == (0 if overload else 1)
        assert ("the host is overloaded: 9.0 nodes" in raised.value.message) == bool(overload)
        assert ("tenfold recover" in raised.value.message) != bool(overload)
        if not overload:  # A later start leaves alone what it has not started.
            overload = "9.0 nodes were running"
            with refused(Code.DEADLINE_EXCEEDED, "no leader"):
                await cluster.up()
            assert len(cluster_pids(cluster.layout.root)) == 1
    finally:
        await cluster.down()
        await cluster.close()


async def test_a_failed_start_lists_the_nodes_that_run_but_do_not_answer(tmp_path, monkeypatch):
    nodes = [f"n{number}" for number in range(1, 51)]

    async def status():
        return [SimpleNamespace(node=node, reply=None, condition=Condition.RUNNING, trouble="") for node in nodes]

    cluster = LocalCluster(nodes=50, dir=tmp_path / "cluster")
    monkeypatch.setattr(cluster, "status", status)
    error = await cluster._not_ready_error([1], 60)
    assert "(no answer from n1, n2, " in error.message and "n20 and 30 more)" in error.message


@pytest.mark.extended
@pytest.mark.timed
@pytest.mark.parametrize(("nodes", "shards"), [(25, 12), (5, 1024)])
async def test_a_large_cluster_starts_and_survives_a_kill(nodes, shards):
    async with asyncio.timeout(2 * LIMIT_S), LocalCluster(nodes=nodes, shards=shards) as cluster:
        assert all(len(status.reply.peers_up) == nodes - 1 for status in await cluster.status(10))
        await cluster.kill((await cluster.wait_ready())[1])
        await cluster.wait_ready()
        async with Client(cluster.addresses) as client:
            await asyncio.gather(*(client.kv.put(f"key{number}", "value") for number in range(200)))
