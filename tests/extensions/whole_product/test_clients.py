"""Unmodified third-party clients keep working when one of three nodes is killed.

Each program in `clients/` knows only the variables of `tenfold env`. Its function `before` runs, a node is killed, and
then `after` runs in a new process. It must find everything that was acknowledged, and be able to continue. The programs
share a cluster, except those that need Postgres or kcat, which not every host has.

Programs that share a cluster run alone, because they start several protocols on three nodes at once. The election
timeout is long, so that a stall of the host does not pass for the failure of a second node.
"""

import asyncio
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.extensions.postgres import conftest as postgres_fixtures
from tests.node.protocols.client_steps import run_step

postgres = postgres_fixtures.postgres

CLIENTS = Path(__file__).parent / "clients"
PROGRAMS = sorted(CLIENTS.glob("*.py"))
POSTGRES_PROGRAM = CLIENTS / "postgres.py"
KCAT_PROGRAM = CLIENTS / "kafka_kcat.py"
GROUPS = {
    "further": ("kafka_aio", "kafka_python", "pynamodb_models", "redis_workers"),
    "nosql": ("cassandra_driver", "kinesis", "memcached_clients", "mongodb", "neo4j_driver"),
}
"""Each of these groups of programs has a cluster of its own."""
LOG_LINES_MAX = 15


def describe_trouble(cluster):
    """Return the nodes' last warnings and errors, since their logs are deleted with the cluster."""
    lines = []
    for node in cluster.addresses:
        logged = cluster.layout.log_path(node).read_text(errors="replace").splitlines()
        lines += [f"{node}: {line}" for line in logged if '"info"' not in line][-LOG_LINES_MAX:]
    return "\n".join(lines)


async def run_across_a_kill(programs, protocols=None, **settings):
    settings |= {"protocols": protocols, "sql_superuser": False, "election_timeout": "5s"}
    async with LocalCluster(nodes=3, **settings) as cluster:
        variables = cluster.env() | {"TENFOLD_DIR": str(cluster.layout.root)}
        for step in ("before", "after"):
            if step == "after":
                await cluster.kill("n1")
            failures = await asyncio.gather(*(run_step(program, step, variables) for program in programs))
            if any(failures):
                pytest.fail("\n".join([describe_trouble(cluster), *failures]), pytrace=False)


@pytest.mark.long
async def test_redis_and_kafka_clients_keep_working_when_a_node_dies():
    await run_across_a_kill([CLIENTS / "redis_py.py", CLIENTS / "kafka_confluent.py"], ["redis", "kafka"], shards=3)


@pytest.mark.alone
async def test_unmodified_clients_keep_working_when_a_node_dies():
    elsewhere = {POSTGRES_PROGRAM.stem, KCAT_PROGRAM.stem}.union(*GROUPS.values())
    await run_across_a_kill([program for program in PROGRAMS if program.stem not in elsewhere])


@pytest.mark.alone
@pytest.mark.parametrize("group", GROUPS)
async def test_more_clients_keep_working_when_a_node_dies(group):
    await run_across_a_kill([CLIENTS / f"{name}.py" for name in GROUPS[group]])


@pytest.mark.long
async def test_a_client_of_postgres_keeps_working_when_a_node_dies(postgres, monkeypatch):
    monkeypatch.setenv("PGSERVICE", "nowhere")  # as if the user also had another server
    await run_across_a_kill([POSTGRES_PROGRAM], ["sql"])


@pytest.mark.extended
async def test_a_dump_of_postgres_is_loaded_completely_or_not_at_all(postgres):
    async with LocalCluster(nodes=3, shards=1, protocols=["sql"]) as cluster:
        variables = cluster.env() | {"TENFOLD_DIR": str(cluster.layout.root), "PGSERVICE": "nowhere"}
        assert not (failures := await run_step(POSTGRES_PROGRAM, "dump_and_load", variables)), failures


@pytest.mark.long
async def test_kcat_keeps_working_when_a_node_dies(kcat):
    await run_across_a_kill([KCAT_PROGRAM], ["kafka"])
