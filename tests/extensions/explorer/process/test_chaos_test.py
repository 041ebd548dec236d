"""`tenfold chaos test` on real clusters: its verdicts, the five example bugs, and what it leaves behind."""

import asyncio
import json
import os
import shlex
import signal
import sys
from pathlib import Path

import psutil
import pytest
import yaml

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.process.command import (
    LIMIT_S,
    REPOSITORY,
    cluster_pids,
    is_alive,
    run_text,
    running_cluster,
    start_command,
    tenfold,
    wait_until,
)

EXAMPLES = REPOSITORY / "examples" / "bugs"
SEEDS = range(1, 6)
HANGING = """
command: |
  echo "$TENFOLD_DIR" > directory
  (setsid sh -c 'echo $$ > pid.new; mv pid.new pid; exec sleep 600' &)
  sleep 600
duration: 10m
timeline:
  - {fault: error, target: sqs}
  - {fault: pause, target: n2}
"""
SERVER = """
processes:
  server:
    command: echo started >> "$TENFOLD_SCRATCH/starts"; exec sleep 600
    ready: test -e "$TENFOLD_SCRATCH/starts"
command: until test "$(wc -l < "$TENFOLD_SCRATCH/starts")" -ge 3; do sleep 0.05; done
until: command
duration: 10m
drain: touch "$TENFOLD_SCRATCH/drained"
check: test -e "$TENFOLD_SCRATCH/drained" && test "$1" = --naive
timeline:
  - {at: 100ms, every: 200ms, fault: kill, target: server}
"""
INCREMENT = """
import os, redis
from redis.backoff import NoBackoff
from redis.retry import Retry
database = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 2))
database.set("unrelated", 1)
database.incr("count")
"""
PUT_OBJECTS = """
import boto3
s3 = boto3.client("s3")
s3.create_bucket(Bucket="short")
for number in range(100):
    s3.put_object(Bucket="short", Key=str(number), Body=b"x")
"""
CHECK_COUNT = "import os, redis; assert redis.Redis.from_url(os.environ['REDIS_URL']).get('count') == b'1'"


@pytest.fixture(autouse=True)
def this_python_first(monkeypatch):
    monkeypatch.setenv("PATH", sys.executable.rpartition("/")[0], prepend=":")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_cluster(3, tmp_path_factory.mktemp("chaos-test") / "cluster", "--shards", 2) as directory:
        yield directory


def chaos_test(out, *arguments):
    """Return the exit code and the JSON document of a run."""
    process = tenfold("chaos", "test", "--json", "--out", out / "run", *arguments)
    assert process.stdout, process.stderr.decode()
    return process.returncode, json.loads(process.stdout)


def is_healed(directory):
    """Return whether the three nodes are running and have no fault rules."""
    nodes = [psutil.Process(pid) for pid in cluster_pids(directory / "n")]
    if len(nodes) != 3 or any(node.status() == psutil.STATUS_STOPPED for node in nodes):
        return False
    return not asyncio.run(active_faults(directory))


async def active_faults(directory):
    async with LocalCluster.at(directory).faults as faults:
        return await faults.list()


def is_paused(directory, node):
    return any(psutil.Process(pid).status() == psutil.STATUS_STOPPED for pid in cluster_pids(directory / node))


def test_a_fault_that_hits_nothing_gives_exit_code_2_and_spares_the_setup_and_the_check(cluster, tmp_path):
    put = 'tenfold kv put spared yes --dir "$TENFOLD_DIR"'
    options = ["--dir", cluster, "--faults", "error:native", "--setup", put, "--check", put, "--seed", 5]
    code, result = chaos_test(tmp_path, *options, "--", "true")
    assert (code, result["verdict"], result["seed"], result["faults"]) == (2, "unknown", 5, [])
    assert result["faults_not_run"] == ["error:native"]
    assert Path(result["report"]) == tmp_path / "run" / "report.html" and Path(result["report"]).exists()


@pytest.mark.long
@pytest.mark.parametrize(("resource", "expected_code"), [("balance", 0), ("balanse", 2)])
def test_consistent_reads_satisfy_stale_reads_only_for_a_key_that_exists(cluster, tmp_path, resource, expected_code):
    (tmp_path / "reads.yaml").write_text(
        'setup: tenfold kv put balance 1 --dir "$TENFOLD_DIR"\n'
        'command: tenfold kv get balance --dir "$TENFOLD_DIR"\n'
        "until: command\n"
        f"faults: [{{fault: stale-reads, target: native, resource: {resource}}}]\n"
    )
    code, result = chaos_test(tmp_path, tmp_path / "reads.yaml", "--dir", cluster)
    assert code == expected_code, result


@pytest.mark.long
def test_without_other_faults_a_users_own_lasts_until_the_command_ends(cluster, tmp_path):
    (tmp_path / "suite.yaml").write_text(
        "setup: tenfold fault error redis\n"
        "command: until test -e go; do sleep 0.1; done; tenfold fault list --json > during.json\n"
        "check: tenfold fault list --json > after.json\n"
        "duration: 100ms\n"
    )
    with start_command("chaos", "test", tmp_path / "suite.yaml", "--dir", cluster, "--out", tmp_path / "run") as runner:
        assert any(b"for the command" in line for line in runner.stderr)
        (tmp_path / "go").touch()
        assert runner.wait(LIMIT_S) == 0
    assert [len(json.loads((tmp_path / f"{name}.json").read_text())["faults"]) for name in ("during", "after")] == [
        1,
        0,
    ]


@pytest.mark.long
def test_the_cluster_of_a_leftover_variable_is_used_only_if_it_is_empty(cluster, tmp_path, monkeypatch):
    run_text(cluster, "kv", "put", "order", "17")
    monkeypatch.setenv("TENFOLD_TOKEN", run_text(cluster, "token").strip())
    monkeypatch.setenv("TENFOLD_ADDRESS", ",".join(LocalCluster.at(cluster).addresses.values()))
    arguments = ["--faults", "none", "--setup", f"touch {tmp_path / 'ran'}", "--", "true"]
    refused = tenfold("chaos", "test", "--out", tmp_path / "run", *arguments)
    assert refused.returncode == 64 and b"needs an empty cluster" in refused.stderr, refused.stderr
    assert not (tmp_path / "ran").exists()
    run_text(cluster, "reset", "--yes")
    assert chaos_test(tmp_path, *arguments)[0] == 0


def test_a_hanging_command_fails_with_its_last_output(cluster, tmp_path):
    options = ["--dir", cluster, "--out", tmp_path, "--faults", "latency", "--duration", "100ms", "--timeout", "100ms"]
    process = tenfold("chaos", "test", *options, "--", "sh", "-c", "echo waiting for ever; sleep 600")
    assert process.returncode == 1
    assert "last output of command:\n  waiting for ever\n" in process.stdout.decode()
    assert "the command did not finish in time" in process.stdout.decode()
    assert is_healed(cluster)


@pytest.mark.long
def test_a_timeline_kills_a_server_repeatedly_until_the_command_ends(cluster, tmp_path):
    (tmp_path / "server.yaml").write_text(SERVER)
    code, result = chaos_test(tmp_path, tmp_path / "server.yaml", "--dir", cluster, "--", "--naive")
    assert (code, result["notes"]) == (0, []), result
    assert [(fault["kind"], fault["target"]) for fault in result["faults"][:2]] == [("kill", "server.1")] * 2


@pytest.mark.long
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_run_leaves_no_process_and_heals_an_existing_cluster(cluster, tmp_path, ending):
    (tmp_path / "hang.yaml").write_text(HANGING)
    with start_command("chaos", "test", tmp_path / "hang.yaml", "--dir", cluster, "--out", tmp_path / "run") as runner:
        wait_until(lambda: (tmp_path / "pid").exists() and is_paused(cluster, "n2"), "the faults did not start")
        os.killpg(runner.pid, ending)
        assert runner.wait(LIMIT_S) != 0
        wait_until(lambda: not is_alive(int((tmp_path / "pid").read_text())), "the daemon is still running")
        wait_until(lambda: is_healed(cluster), "the cluster still has faults")


@pytest.mark.long
def test_a_killed_run_leaves_nothing_of_its_own_cluster(tmp_path):
    (tmp_path / "hang.yaml").write_text(HANGING)
    with start_command("chaos", "test", tmp_path / "hang.yaml", "--out", tmp_path / "run") as runner:
        wait_until((tmp_path / "pid").exists, "the command did not start")
        directory = Path((tmp_path / "directory").read_text().strip())
        wait_until(lambda: is_paused(directory, "n2"), "the faults did not start")
        runner.kill()
        wait_until(lambda: not directory.exists() and not cluster_pids(directory), "the cluster is still there")


@pytest.mark.long
def test_a_short_correct_program_meets_every_kind_of_fault_and_passes(cluster, tmp_path):
    (tmp_path / "puts.py").write_text(PUT_OBJECTS)
    faults = ["kill", "pause", "partition", "lose-reply"]
    # The faults end with the program. A few seconds could all pass while the faults of nodes stall its first request.
    options = ["--dir", cluster, "--faults", ",".join(faults), "--duration", "10m", "--seed", 1]
    code, result = chaos_test(tmp_path, *options, "--", "python", tmp_path / "puts.py")
    assert (code, {fault["kind"] for fault in result["faults"]}) == (0, set(faults)), result
    assert is_healed(cluster)


@pytest.mark.extended
def test_minimize_finds_the_one_request_that_matters(tmp_path):
    options = ["--nodes", 1, "--shards", 1, "--faults", "lose-reply", "--minimize", "--seed", 1]
    check = shlex.join(["python", "-c", CHECK_COUNT])
    code, result = chaos_test(tmp_path, *options, "--check", check, "--", "python", "-c", INCREMENT)
    assert (code, [request["op"] for request in result["faults"][0]["requests"]]) == (1, ["SET", "INCRBY"])
    (entry,) = yaml.safe_load(Path(result["minimal"]).read_text())["timeline"]
    assert (entry["fault"], entry["op"], entry["positions"]) == ("lose-reply", "INCRBY", [1])
    assert chaos_test(tmp_path, result["minimal"])[0] == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "complaint"),
    [
        ("retry", "50 views were counted as"),
        pytest.param("stale_read", "left a balance of", marks=pytest.mark.extended),
        pytest.param("fencing", "issued twice", marks=pytest.mark.extended),
        pytest.param("early_ack", "have no result", marks=pytest.mark.extended),
        pytest.param("dual_write", "never announced", marks=pytest.mark.extended),
    ],
)
def test_a_classic_bug_is_found_and_its_fix_passes(cluster, tmp_path, name, complaint):
    def run(seed, *arguments):
        run_text(cluster, "reset", "--yes")
        return chaos_test(tmp_path, EXAMPLES / f"{name}.yaml", "--dir", cluster, "--seed", seed, "--", *arguments)

    for seed in SEEDS:  # Whether a signal arrives within the critical section depends on timing.
        code, result = run(seed, "--naive")
        if code != 0:
            break
    assert (code, result["verdict"]) == (1, "violation"), result
    assert [failure["name"] for failure in result["failures"]] == ["check"], result
    assert complaint in result["failures"][0]["output"]
    code, result = run(seed)
    assert (code, result["verdict"]) == (0, "ok"), result
