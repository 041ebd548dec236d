"""Short chaos runs reach recovery, catch its planted bugs, and end cleanly on a signal."""

import json
import os
import signal

import psutil
import pytest

from tenfold.chaos.selftest.checkers.availability import AVAILABLE
from tenfold.chaos.selftest.checkers.cluster import RECOVERS, REPLICAS_AGREE
from tenfold.chaos.selftest.checkers.stability import STABLE
from tests.process.command import start_command, wait_until

pytestmark = [pytest.mark.long, pytest.mark.alone]

SMALL = "--nodes", 3, "--shards", 2, "--seed", 1


def run_chaos(out, *options):
    """Return the exit code, the rows by guarantee, and the situations."""
    with start_command("chaos", "run", *options, *SMALL, "--json", "--out", out) as process:
        stdout, stderr = process.communicate(timeout=400)
    print(stderr.decode(), stdout.decode())
    result = json.loads(stdout)
    return process.returncode, {row["name"]: row for row in result["guarantees"]}, result["situations"]


@pytest.mark.extended
def test_the_default_run_exercises_every_guarantee_and_reaches_recovery(tmp_path):
    code, _, situations = run_chaos(tmp_path, "core", "--require", "all")
    assert code == 0
    assert all(situations[name] for name in ("snapshots_installed", "restarts_from_state", "watchers_behind_feed"))


def test_an_incomplete_snapshot_is_named_with_its_service_and_key(tmp_path):
    """The bug later crashes nodes, for which the run would wait a minute. It is therefore interrupted."""
    history = tmp_path / "history.jsonl"

    def has_recorded(*texts):
        return history.exists() and all(text in history.read_bytes() for text in texts)

    def has_seen_the_difference():
        return has_recorded(b'"fail","f":"compared"', b'"f":"snapshots_installed"')

    options = "--faults", REPLICAS_AGREE.faults, "--bug", REPLICAS_AGREE.bug, "--duration", "13s"
    with start_command("chaos", "run", *options, *SMALL, "--json", "--out", tmp_path) as process:
        wait_until(lambda: has_seen_the_difference() or process.poll() is not None, "the replicas never differed")
        if not has_recorded(b'"f":"healed"'):  # Otherwise it is about to end by itself.
            process.send_signal(signal.SIGINT)
        stdout, stderr = process.communicate(timeout=400)
    assert process.returncode == 1, stderr.decode()
    rows = {row["name"]: row for row in json.loads(stdout)["guarantees"]}
    assert ": in the service " in rows[REPLICAS_AGREE.name]["evidence"], stderr.decode()
    assert "installed a snapshot" in (tmp_path / "report.html").read_text()


@pytest.mark.extended
def test_a_node_that_cannot_recover_from_a_torn_write_violates_cluster_recovers(tmp_path):
    code, rows, _ = run_chaos(tmp_path, "--faults", RECOVERS.faults, "--bug", RECOVERS.bug, "--rounds", 3)
    assert code in (1, 3) and rows[RECOVERS.name]["result"] == "violated"


def test_a_slow_failover_is_a_violation(tmp_path):
    file = tmp_path / "pause.yaml"
    file.write_text("duration: 14s\ntimeline: [{at: 0s, for: 14s, fault: pause, target: leader}]")
    code, rows, _ = run_chaos(tmp_path / "run", file, "--bug", "slow-failover", "--rate", 50)
    assert code == 1 and "a majority, had no fault" in rows[AVAILABLE.name]["evidence"]


@pytest.mark.extended
@pytest.mark.parametrize("guarantee", [AVAILABLE, STABLE], ids=lambda guarantee: guarantee.name)
def test_a_bug_that_only_interrupts_the_service_violates_its_guarantee(guarantee, tmp_path):
    code, rows, _ = run_chaos(tmp_path, "--faults", guarantee.faults, "--bug", guarantee.bug, "--duration", "2s")
    assert code == 1 and [name for name, row in rows.items() if row["result"] == "violated"] == [guarantee.name]


@pytest.mark.extended
@pytest.mark.parametrize("fault", ["stalled-disk", "flapping", "chain", "star", "client-partition", "corrupt"])
def test_a_healthy_majority_serves_under_a_lasting_fault(fault, tmp_path):
    options = "--faults", fault, "--duration", "2s", "--require", AVAILABLE.name
    assert run_chaos(tmp_path, *options)[0] == 0


@pytest.mark.extended
def test_a_change_of_members_survives_a_partition(tmp_path):
    code, _, situations = run_chaos(tmp_path, "--faults", "partition,members", "--duration", "4s")
    assert code == 0 and situations["partitions_in_move"]


@pytest.mark.parametrize(
    "signal_number",
    [signal.SIGINT, *(pytest.param(number, marks=pytest.mark.extended) for number in (signal.SIGHUP, signal.SIGTERM))],
)
def test_a_signal_to_the_process_group_leaves_no_process_no_traceback_and_no_verdict(signal_number, tmp_path):
    history = tmp_path / "history.jsonl"
    options = "--workload", "lock,edge", "--faults", "pause", "--duration", "10m", "--json", "--out", tmp_path
    with start_command("chaos", "run", *options, *SMALL) as process:
        wait_until(lambda: history.exists() and b"pause-holder" in history.read_bytes(), "no holder was paused")
        descendants = psutil.Process(process.pid).children(recursive=True)
        os.killpg(process.pid, signal_number)
        stdout, stderr = process.communicate(timeout=120)
        assert not [child for child in descendants if child.is_running()]
    assert (process.returncode, json.loads(stdout)["verdict"]) == (2, "unknown"), stderr.decode()
    assert b"Traceback" not in stderr, stderr.decode()
