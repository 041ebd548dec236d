"""Small experiments on real processes from start to verdict, and a nemesis that is interrupted."""

import json
import signal
from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import read_history
from tests.process.command import cluster_pids, run_json, running_cluster, start_command, tenfold, wait_until
from tests.process.experiments import run_experiment

pytestmark = pytest.mark.alone


def test_nodes_killed_under_load_lose_nothing(tmp_path):
    out = tmp_path / "run"
    result, _ = run_experiment(
        out, "kill", "--nodes", 3, "--shards", 3, "--duration", "5s", "--seed", 11, "--shipped-limits"
    )
    assert not any(result["situations"].values())
    assert (result["linearizable"], result["acknowledged_lost"]) == (True, 0)
    assert result["faults"] >= 1 and result["operations"] > 500 and result["seed"] == 11
    assert 0 < result["unavailable_p99_ms"] <= result["max_unavailable_ms"]
    assert sorted(path.name for path in out.iterdir()) == [
        "history.jsonl",
        "logs",
        "options.json",
        "report.html",
        "report.md",
    ]
    assert sorted(path.name for path in (out / "logs").iterdir()) == ["n1.log", "n2.log", "n3.log"]
    _make_final_read_stale(out / "history.jsonl", tmp_path / "spoilt.jsonl")
    stale_check = tenfold("chaos", "check", tmp_path / "spoilt.jsonl", "--json")
    assert stale_check.returncode == 1 and json.loads(stale_check.stdout)["verdict"] == "violation"


@pytest.mark.long
def test_an_experiment_file_runs_its_timeline(tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("""
cluster: {nodes: 3, shards: 1}
duration: 6s
timeline:
  - {at: 2s, for: 2s, fault: kill, target: "key:x"}
  - {at: 5s, fault: partition, target: n2, from: n3}
""")
    result, _ = run_experiment(tmp_path / "run", file, "--require", "kv-durable")
    assert [(fault["kind"], fault["due_s"]) for fault in result["timeline"]] == [("kill", 2), ("partition", 5)]
    assert result["faults"] == 2 and "<h2>Timeline</h2>" in (tmp_path / "run/report.html").read_text()


def _make_final_read_stale(history, into):
    """Copy a history, but make one final read return a value that had been overwritten."""
    lines = history.read_bytes().splitlines()
    successes = [event for event in map(json.loads, lines[1:]) if event["type"] == "ok" and event.get("version")]
    written = {}
    for event in successes:
        if event["f"] != "get":
            written[event["key"]] = max(event["version"], written.get(event["key"], 0))
    outdated = {
        event["key"]: event
        for event in successes
        if event["f"] == "get" and event["version"] < written.get(event["key"], 0)
    }
    last = next(event for event in successes if event.get("final") and event["key"] in outdated)
    last |= {name: outdated[last["key"]][name] for name in ("value", "version")}
    lines[1 + last["index"]] = json.dumps(last).encode()
    into.write_bytes(b"\n".join(lines) + b"\n")


def test_membership_changes_under_load_lose_nothing(tmp_path):
    """Three nodes grow to five. One is destroyed and repaired automatically, and another is drained."""
    out = tmp_path / "run"
    result, history = run_experiment(out, "members", "--nodes", 3, "--shards", 4, "--duration", "1s", "--seed", 5)
    assert (result["acknowledged_lost"], result["linearizable"], result["faults"]) == (0, True, 1)
    assert result["operations"] > 500 and not result["weak"]
    steps = [event.f for event in history.faults if event.type == "ok"]
    assert steps == ["add", "rebalance", "kill", "repair", "remove", "drain", "remove", "healed"]
    assert sorted(path.name for path in (out / "logs").iterdir()) == [f"n{i}.log" for i in range(1, 6)]


def test_rolling_restarts_fail_no_operation(tmp_path):
    result, history = run_experiment(
        tmp_path / "run", "rolling", "--nodes", 3, "--shards", 3, "--rounds", 1, "--seed", 3
    )
    assert result["acknowledged_lost"] == 0, "and by its exit code nothing has failed or is unknown"
    assert result["operations"] > 100 and "roll" in {event.f for event in history.faults}


@pytest.mark.extended
def test_sqs_messages_survive_kills_and_partitions(tmp_path):
    faults = "--faults", "kill,partition", "--duration", "8s"
    result, history = run_experiment(tmp_path / "run", "sqs", "--nodes", 3, "--shards", 4, *faults, "--seed", 6)
    assert result["messages"] > 100 and result["faults"] >= 2 and result["acknowledged_lost"] == 0
    lanes = {operation.key for operation in history.operations}
    assert {lane.endswith(".fifo") for lane in lanes} == {True, False}
    assert any(len(str(operation.value).split()) > 1 for operation in history.operations if operation.f == "take"), (
        "in batches"
    )


@pytest.mark.extended
@pytest.mark.timed
def test_kinesis_records_survive_kills_and_partitions(tmp_path):
    options = "--workload", "kinesis", "--faults", "kill,partition", "--duration", "8s", "--seed", 3
    result, _ = run_experiment(tmp_path / "run", "stream", "--nodes", 3, "--shards", 2, *options)
    assert result["messages"] > 10 and result["faults"] >= 2 and result["acknowledged_lost"] == 0


@pytest.mark.extended
@pytest.mark.timed
def test_s3_objects_survive_full_disks_and_damaged_files(tmp_path):
    """The objects of this seed are small."""
    faults = "--faults", "disk-full,damage", "--duration", "4s"
    result, history = run_experiment(tmp_path / "run", "s3", "--nodes", 3, "--shards", 3, *faults, "--seed", 1364)
    assert (result["linearizable"], result["acknowledged_lost"]) == (True, 0)
    injected = {event.f for event in history.faults if event.type == "ok"}
    assert injected >= {"disk-full", "blob-file-deletion", "blob-file-corruption", "blob-file-repair"}
    assert {operation.f for operation in history.operations if operation.type == "ok"} == {"put", "get", "cas"}


@pytest.mark.extended
def test_kafka_records_survive_faults_of_nodes_and_clients(tmp_path):
    result, history = run_experiment(
        tmp_path / "run",
        "kafka",
        "--faults=kill,pause,partition",
        "--nodes=3",
        "--shards=4",
        "--duration=12s",
        "--seed=2",
    )
    assert result["messages"] > 1000 and result["faults"] >= 2 and result["acknowledged_lost"] == 0
    assert {event.f for event in history.faults} & {
        f"{f}-{role}" for f in ("kill", "leave", "pause") for role in ("reader", "writer")
    }
    sends = [operation for operation in history.operations if operation.f == "send"]
    assert {operation.type for operation in sends} >= {"ok", "fail"}, "some transactions are taken back"
    readers = {
        operation.process // 1_000_000 for operation in history.operations if operation.f == "done" and operation.held
    }
    assert len(readers) >= 3, "a group"
    assert any(send.key.endswith("-output") for send in sends), "some consumers copy records in transactions"


@pytest.mark.extended
@pytest.mark.timed
def test_rq_celery_and_redis_locks_survive_kills_and_pauses(tmp_path):
    out = tmp_path / "run"
    options = "--workload", "jobs", "--faults", "kill,pause", "--duration", "8s", "--seed", 1
    result, history = run_experiment(out, "--nodes=3", "--shards", 1, *options)
    assert (result["acknowledged_lost"], result["overlaps"]) == (0, 0)
    assert result["acknowledged"] > 30 and result["holds"] >= 4 and result["faults"] >= 2
    workers = {operation.process // 1_000_000 for operation in history.operations if operation.f == "run"}
    assert len(workers) >= 4
    logs_in_use = [
        Path(f"/proc/{pid}/fd/2").resolve() for pid in cluster_pids("tenfold.extensions.jobs.checks.jobs.process")
    ]
    assert not [log for log in logs_in_use if log.is_relative_to(out)], "no process outlives the run"


@pytest.mark.extended
def test_search_documents_survive_kills_and_partitions(tmp_path):
    """The workloads of elasticsearch-py and of Tenfold's client run together and are checked separately."""
    options = "--workload", "elastic,search", "--faults", "kill,partition", "--duration", "8s"
    result, history = run_experiment(tmp_path / "run", "search", "--nodes", 3, "--shards", 3, *options, "--seed", 6)
    assert (result["linearizable"], result["acknowledged_lost"]) == (True, 0) and result["faults"] >= 1
    assert {operation.workload for operation in history.operations if operation.final and operation.type == "ok"} == {
        "elastic",
        "search",
    }


@pytest.mark.extended
def test_memcached_items_are_never_stale_under_kills_pauses_and_partitions(tmp_path):
    options = "--workload", "memcached", "--faults", "kill,pause,partition", "--duration", "20s"
    result, _ = run_experiment(tmp_path / "run", "any", "--nodes", 3, "--shards", 3, *options, "--seed", 1)
    assert (result["linearizable"], result["acknowledged_lost"]) == (True, 0) and result["faults"] >= 1


@pytest.mark.extended
@pytest.mark.timed
def test_graph_transactions_stay_serializable_under_kills_pauses_and_partitions(tmp_path):
    options = "--workload", "graph", "--faults", "kill,pause,partition", "--duration", "20s"
    result, _ = run_experiment(tmp_path / "run", "any", "--nodes", 3, "--shards", 2, *options, "--seed", 1)
    assert result["faults"] >= 3 and result["operations"] > 100


@pytest.mark.extended
def test_kazoo_locks_exclude_each_other_under_kills_pauses_and_partitions(tmp_path):
    options = "--workload", "zookeeper", "--faults", "kill,pause,partition", "--duration", "20s"
    result, _ = run_experiment(tmp_path / "run", "any", "--nodes", 3, "--shards", 2, *options, "--seed", 1)
    assert (result["overlaps"], result["stale_tokens_accepted"]) == (0, 0) and result["faults"] >= 1


@pytest.mark.extended
def test_mongodb_documents_are_linearizable_under_kills_pauses_and_partitions(tmp_path):
    options = "--workload", "mongodb", "--faults", "kill,pause,partition", "--duration", "20s"
    result, _ = run_experiment(tmp_path / "run", "any", "--nodes", 3, "--shards", 3, *options, "--seed", 1)
    assert (result["linearizable"], result["acknowledged_lost"]) == (True, 0) and result["faults"] >= 1


@pytest.mark.extended
def test_mongodb_transactions_conserve_money_under_kills_pauses_and_partitions(tmp_path):
    options = "--workload", "mongobank", "--faults", "kill,pause,partition", "--duration", "20s"
    result, _ = run_experiment(tmp_path / "run", "any", "--nodes", 3, "--shards", 3, *options, "--seed", 1)
    assert result["verdict"] == "ok" and result["faults"] >= 1


@pytest.mark.extended
def test_cassandra_rows_are_linearizable_under_kills_pauses_and_partitions(tmp_path):
    options = "--workload", "cassandra", "--faults", "kill,pause,partition", "--duration", "20s"
    result, _ = run_experiment(tmp_path / "run", "any", "--nodes", 3, "--shards", 3, *options, "--seed", 1)
    assert (result["linearizable"], result["acknowledged_lost"]) == (True, 0) and result["faults"] >= 1


def test_locks_survive_faults_of_nodes_and_holders(tmp_path):
    """Nodes and holders are killed, paused and partitioned, and clocks are skewed."""
    out = tmp_path / "run"
    result, history = run_experiment(out, "lock", "--nodes", 3, "--shards", 2, "--duration", "6s", "--seed", 18)
    assert (result["overlaps"], result["stale_tokens_accepted"]) == (0, 0)
    held = {row["name"]: row["occasions"] for row in result["guarantees"] if row["result"] == "held"}
    assert held["lock-expires"] == result["expired"] > 0 and held["lock-fenced"] > 0
    assert result["acquisitions"] > 10 and result["faults"] >= 3 and result["fault_kinds"]["kill-holder"] >= 1
    assert {event.f for event in history.faults} & {
        "partition-in",
        "partition-out",
        "partition-both",
        "partition-pair",
    }, "this seed starts with a kill, a pause and a cut"
    assert {event.f for event in history.watch} >= {"leads", "heard"}
    assert len({operation.process // 1_000_000 for operation in history.operations}) >= 4, (
        "holders are processes of their own"
    )
    options = history.header.options
    assert history.feed and options["fencing"] is True and options["faults"] == ["kill", "pause", "partition", "clock"]
    assert result["skipped"] == []
    assert options["lying_clocks"]


def test_faults_that_cannot_run_on_one_node_are_named(tmp_path):
    options = "--nodes", 1, "--shards", 1, "--duration", "2s", "--faults", "kill,pause,clock"
    process = tenfold("chaos", "run", "--json", "--out", tmp_path / "run", *options)
    result = json.loads(process.stdout)
    assert (process.returncode, result["verdict"], result["faults_not_run"][:2]) == (2, "unknown", ["kill", "pause"])
    assert "fault kill never ran" in (tmp_path / "run" / "report.md").read_text()


def test_an_interrupted_nemesis_leaves_every_node_running(tmp_path):
    history = tmp_path / "out" / "history.jsonl"

    def faults():
        return [(event.f, event.type) for event in read_history(history).faults] if has_header() else []

    def has_header():
        return history.exists() and b"\n" in history.read_bytes()

    with running_cluster(3, tmp_path / "c", "--shards", 1) as cluster_dir:
        run = ("chaos", "nemesis", "kill", "--dir", cluster_dir, "--out", history.parent, "--duration", "60s")
        with start_command(*run) as nemesis:
            wait_until(lambda: ("kill", "ok") in faults(), "no node was killed")
            for _ in range(2):  # an impatient user does not keep it from healing
                nemesis.send_signal(signal.SIGTERM)
            _, stderr = nemesis.communicate(timeout=60)
            assert nemesis.returncode == 1 and stderr.decode().splitlines()[-1] == "error: interrupted"
        assert {node["state"] for node in run_json(cluster_dir, "status")["nodes"]} == {"running"}
        assert faults().count(("kill", "ok")) == faults().count(("restart", "ok")) >= 1


@pytest.mark.extended
@pytest.mark.timed
def test_edge_requests_survive_route_changes_and_kills(tmp_path):
    faults = "--faults", "kill", "--duration", "5s"
    result, history = run_experiment(tmp_path / "run", "edge", "--nodes", 3, "--shards", 1, *faults, "--seed", 3)
    assert result["acknowledged"] > 20 and result["faults"] >= 1
    assert {operation.f for operation in history.operations if operation.type == "ok"} == {
        "route",
        "beside",
        "get",
        "post",
        "serve",
        "socket",
    }
    assert "kill-service" in {event.f for event in history.faults}


@pytest.mark.extended
def test_a_timeline_loses_zones_together_with_their_clients_and_holders(tmp_path):
    (tmp_path / "zones.yaml").write_text("""
        cluster: {nodes: 3, shards: 1, zones: [a, b, c], zone_rtt: {a:b: 2ms, a:c: 30ms, b:c: 70ms}, leaders: a}
        workload: lock
        duration: 18s
        timeline:
          - {at: 2s, for: 8s, fault: partition, target: "zone:a", with_clients: true}
          - {at: 13s, fault: kill-holder, target: "zone:b"}
          - {at: 13s, for: 4s, fault: kill, target: "zone:b"}
    """)
    result = json.loads(tenfold("chaos", "run", tmp_path / "zones.yaml", "--json", "--out", tmp_path / "run").stdout)
    zones = result["zones"]
    assert result["verdict"] == "ok" and [zone["minimum_ms"] for zone in zones.values()] == [2, 4, 32]
    own, other = ({loss["lost_zone"]: loss for loss in zones[name]["losses"]}["a"] for name in "ac")
    assert own["acknowledged"] == 0 < own["failed"] + own["unknown"] and other["acknowledged"] > 0
    (cut_off,), (dead,) = zones["a"]["lock_holders"], zones["b"]["lock_holders"]
    assert (cut_off["passed_on"], cut_off["late_writes_refused"], dead["passed_on"]) == (1, 1, 1)
    assert "clients-cut-off" in {outage["cause"] for outage in result["outages"]}
