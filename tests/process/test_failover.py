"""`tenfold chaos test` with a server, a load and faults that aim at a role, on real clusters."""

import json
import shutil
import sys

import pytest

from tenfold.client.clusters import create_client
from tenfold.client.node_roles import find_node
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster
from tests.process.command import REPOSITORY, run_json, run_text, running_cluster, tenfold

pytestmark = pytest.mark.long

ECHO_SERVER = REPOSITORY / "tests/extensions/explorer/serving/echo_server.py"
REDIS_SERVER = """
import os, redis
from flask import Flask
app, database = Flask(__name__), redis.Redis.from_url(os.environ["REDIS_URL"])
app.get("/read", endpoint="read")(lambda: database.get("key") or "nothing")
app.get("/plain")(lambda: "no store")
app.run(port=int(os.environ["PORT"]))
"""


@pytest.fixture(autouse=True)
def this_python_first(monkeypatch):
    monkeypatch.setenv("PATH", sys.executable.rpartition("/")[0], prepend=":")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_cluster(3, tmp_path_factory.mktemp("failover") / "cluster", "--shards", 3) as directory:
        yield directory


def chaos_test(directory, cluster, text):
    (directory / "test.yaml").write_text(text)
    process = tenfold("chaos", "test", directory / "test.yaml", "--json", "--out", directory / "run", "--dir", cluster)
    assert process.stdout, process.stderr.decode()
    return json.loads(process.stdout)


async def test_a_role_names_the_leader_of_its_data(cluster):
    handle = LocalCluster.at(cluster)
    try:
        async with create_client(handle) as client:
            await client.stream.create("clicks", partitions=1)
            (partition,) = await client.stream.describe("clicks")
            assert await find_node(handle, "topic:clicks") == partition.leader
            await client.queue.create("jobs")
            await client.items.create("users", partition="id")
            for role in ("table:users", "queue:typo", "topic:typo", "redis:15"):
                with pytest.raises(TenfoldError):
                    await find_node(handle, role)
            await client.items.table("users").put({"id": "ann"})

            async def commit_indexes():
                shards = [shard for status in await handle.status() for shard in status.reply.replicas]
                return [max(shard.commit_index for shard in shards if shard.shard == number) for number in (1, 2, 3)]

            writes = {
                "key:cart": lambda: client.kv.put("cart", "x"),
                "lock:seat": lambda: client.lock.force_release("seat"),
                "queue:jobs": lambda: client.queue.send("jobs", "x"),
                "table:users": lambda: client.items.table("users").put({"id": "ann"}),
                "redis:0": lambda: client.cache.run("INCR", "visits"),
            }
            for role, write in writes.items():  # The data is in the shard whose log grows most.
                before = await commit_indexes()
                for _ in range(20):
                    await write()
                growth = [new - old for old, new in zip(before, await commit_indexes(), strict=True)]
                assert await find_node(handle, role) == (await handle.leaders())[growth.index(max(growth)) + 1], role
    finally:
        await handle.close()


@pytest.mark.extended
@pytest.mark.timed
@pytest.mark.alone
def test_the_latency_agrees_with_an_injected_delay(cluster, tmp_path):
    (tmp_path / "app.py").write_text(REDIS_SERVER)
    result = chaos_test(
        tmp_path,
        cluster,
        "processes: {web: {command: python app.py, serves: APP_URL}}\n"
        "load: {rate: 10, requests: [GET /read, GET /plain]}\n"
        "duration: 5s\n"
        "timeline: [{fault: slow, target: redis, op: GET, by: 400ms}]\n"
        "expect: {p99: 300ms}\n",
    )
    routes = result["http"]["servers"]["web"]["routes"]
    assert routes["GET /read"]["p50_ms"] - routes["GET /plain"]["p50_ms"] == pytest.approx(400, abs=40), result
    assert routes["GET /read"]["requests"] == result["requests_hit"] == 25, result
    assert result["verdict"] == "violation" and "for p99" in result["reason"], result


def test_the_other_replica_serves_while_one_is_killed(cluster, tmp_path):
    result = chaos_test(
        tmp_path,
        cluster,
        f"processes: {{web: {{command: python -S {ECHO_SERVER}, serves: APP_URL, replicas: 2}}}}\n"
        "load: {rate: 10, requests: ['POST /orders/{n}']}\n"
        "duration: 2s\n"
        "timeline: [{at: 550ms, fault: kill, target: web.1, for: 1s}]\n"
        """check: test "$(wc -l < "$TENFOLD_SCRATCH/acknowledged.jsonl")" -ge 15\n""",
    )
    assert [(fault["target"], fault["disturbed"]) for fault in result["faults"]] == [("web.1", ["web.1"])]
    assert not result["failures"] and result["http"]["requests"] == 20, result


@pytest.mark.extended
def test_the_load_goes_on_after_its_server_has_exited(cluster, tmp_path):
    command = (
        f"python -S {ECHO_SERVER} & until test -s $TENFOLD_SCRATCH/acknowledged.jsonl; do sleep 0.02; done; kill $!"
    )
    result = chaos_test(
        tmp_path,
        cluster,
        f"processes: {{web: {{command: '{command}', serves: APP_URL}}}}\n"
        "load: {rate: 10, requests: [POST /]}\nduration: 3s\nexpect: {errors: 20%}\n",
    )
    assert result["http"]["requests"] == 30 and result["verdict"] != "ok", result


@pytest.mark.extended
def test_a_command_kills_the_primary_and_the_run_records_it(cluster, tmp_path):
    if shutil.which("psql") is None:
        pytest.skip("Postgres is not installed")
    run_text(cluster, "heal")
    result = chaos_test(
        tmp_path,
        cluster,
        "setup: tenfold sql status --json > before.json\n"
        "command: |\n"
        "  psql -c 'create table kept as select 1'\n"
        "  tenfold kill primary\n"
        "  until psql -c 'table kept'; do sleep 0.1; done\n"
        "duration: 5m\n",
    )
    former = json.loads((tmp_path / "before.json").read_text())["primary"]  # The run has started Postgres by itself.
    (fault,) = result["faults"]
    assert (fault["kind"], fault["target"], fault["by_command"]) == ("kill", former, True), result
    assert (result["verdict"], result["primary_changes"], fault["disturbed"]) == ("ok", 1, ["postgres"]), result
    assert result["primaries"][-1]["node"] == run_json(cluster, "sql", "status")["primary"] != former


def test_the_faults_of_a_command_are_recorded(cluster, tmp_path):
    result = chaos_test(
        tmp_path,
        cluster,
        "command: |\n  tenfold pause n2\n  tenfold resume n2\n  tenfold fault error native --first 1\n"
        "  tenfold kv put a 1\nduration: 5m\n",
    )
    faults = [(fault["kind"], fault["target"], fault["by_command"], fault["hits"]) for fault in result["faults"]]
    assert faults == [("pause", "n2", True, 0), ("error", "native", True, 1)], result
