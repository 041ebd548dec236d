"""Postgres while nodes are killed: the whole chaos experiment, and the consistency of pgbench's tables."""

import asyncio
import os
import re
import subprocess
from contextlib import suppress

import psutil
import psycopg
import pytest

from tenfold.chaos.base.convergence import wait_until_converged
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.extensions.postgres.engine.programs import DATA
from tests.extensions.postgres.process.postgres_primary import find_primary
from tests.process.experiments import run_experiment

KILLS = int(os.environ.get("KILLS", "2"))
"""How often the primary is killed. With `KILLS=20`, this file takes five minutes."""
WITHIN_S = 120
SUMS = """select
    (select sum(abalance) from pgbench_accounts),
    (select sum(bbalance) from pgbench_branches),
    (select sum(tbalance) from pgbench_tellers),
    (select sum(delta) from pgbench_history),
    (select count(*) from pgbench_history)
"""


pytestmark = pytest.mark.usefixtures("postgres")


@pytest.mark.alone
def test_no_transfer_is_lost_if_the_primary_dies_while_a_standby_lags(tmp_path):
    faults = "--faults", "kill,standby", "--duration", "4s", "--rounds", 1
    result, history = run_experiment(tmp_path / "run", "sql", "--shards", 2, *faults, "--seed", 3)
    assert result["acknowledged"] > 50 and result["acknowledged_lost"] == 0 and result["faults"] >= 2
    assert {fault.f for fault in history.faults if fault.type == "ok"} >= {"kill", "lag"}
    assert result["max_unavailable_ms"] > 0, "the downtime is reported"
    assert (tmp_path / "run" / "logs" / "n1-postgres.log").exists()


def cluster_state(postgres, node_directory):
    """Return what pg_controldata reports, such as "in production" or "shut down in recovery"."""
    command = [postgres.folder / "pg_controldata", node_directory / DATA]
    output = subprocess.run(command, capture_output=True, text=True, check=True, env={"LC_ALL": "C"}).stdout
    return re.search(r"Database cluster state: +(.*)", output)[1]


async def pgbench(postgres, url, *options):
    """Run pgbench and return how many transactions it reports. It ends early if all its connections are lost."""
    pipe = asyncio.subprocess.PIPE
    command = [postgres.folder / "pgbench", "-n", *options, url]
    process = await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=asyncio.subprocess.DEVNULL)
    try:
        output, _ = await process.communicate()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    return sum(map(int, re.findall(rb"actually processed: (\d+)", output)))


@pytest.mark.extended
async def test_the_sums_of_pgbench_agree_after_repeated_kills_of_the_primary(postgres):
    committed = 0

    async def run_pgbench_for_ever(url):
        nonlocal committed
        while True:
            committed += await pgbench(postgres, url, "-c", "4", "-T", "3")

    async with asyncio.timeout(WITHIN_S * KILLS), LocalCluster(nodes=3, shards=2, protocols=["sql"]) as cluster:
        url = cluster.env()["DATABASE_URL"]
        await pgbench(postgres, url, "-i", "-q")
        workload = asyncio.ensure_future(run_pgbench_for_ever(url))
        for _ in range(KILLS):
            before = committed
            while committed == before:
                await asyncio.sleep(0.1)
            victim = await find_primary(cluster)
            await cluster.kill(victim)
            await cluster.restart(victim)
            await wait_until_converged(cluster, WITHIN_S)
        workload.cancel()
        servers = cluster.launcher.processes([victim])[victim].children(recursive=True)
        await cluster.pause(victim)
        while {server.status() for server in servers} != {psutil.STATUS_STOPPED}:
            await asyncio.sleep(0.1)
        await cluster.kill(victim)  # its paused Postgres must die with it, or the next one could not start
        await cluster.restart(victim)
        await wait_until_converged(cluster, WITHIN_S)
        async with await psycopg.AsyncConnection.connect(url) as connection:
            *sums, count = await (await connection.execute(SUMS)).fetchone()
        assert await cluster.down() == []
        for node in cluster.nodes:
            assert "shut down" in cluster_state(postgres, cluster.layout.node_directory(node)), node
            assert "Postgres data is damaged" not in (cluster.layout.node_directory(node) / "node.log").read_text()
    assert len(set(sums)) == 1 and count >= committed > 0, (sums, count, committed)
