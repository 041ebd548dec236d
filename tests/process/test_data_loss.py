"""Power cuts and wiped disks on real processes: what is lost, and how the commands report it."""

import json
import os
import shutil
import sys

import pytest

from tests.process.command import run_failing, run_text, running_cluster, tenfold

pytestmark = pytest.mark.long


def test_heal_names_the_shards_whose_only_replica_was_wiped_instead_of_waiting(tmp_path):
    with running_cluster(2, tmp_path / "c", "--replicas", 1, "--shards", 4, "--protocols", "none") as directory:
        run_text(directory, "kill", "n2")
        shutil.rmtree(directory / "n2")
        message = run_failing(directory, "heal")
        assert "cannot heal, because every replica of shard" in message and "`tenfold recover`" in message


def test_recover_keeps_the_start_of_a_shortened_log_while_its_only_node_runs(tmp_path):
    with running_cluster(1, tmp_path / "c", "--shards", 1, "--protocols", "none") as directory:
        run_text(directory, "kv", "put", "first", "kept")
        run_text(directory, "kv", "put", "last", "x" * 5000)
        run_text(directory, "kill", "n1")
        segment = max((directory / "n1" / "log").iterdir())
        os.truncate(segment, segment.stat().st_size - 2500)
        assert "`tenfold recover`" in run_failing(directory, "up")
        assert b"unknown while the damaged node runs" in tenfold("recover", "--dir", directory).stdout
        run_text(directory, "recover", "--yes")
        assert run_text(directory, "kv", "get", "first") == "kept"


def run_chaos(folder, options):
    """Return the exit code, the JSON result and the page of a run on three nodes."""
    process = tenfold("chaos", "run", *options.split(), "--nodes=3", "--shards=3", "--out", folder / "out", "--json")
    assert process.stdout, process.stderr
    return process.returncode, json.loads(process.stdout), (folder / "out" / "report.html").read_text()


@pytest.mark.alone
def test_power_cuts_of_all_nodes_a_majority_and_one_node_lose_nothing(tmp_path):
    """`cluster-stable` must not be violated, but is not required: one stall of the host hides its only occasion."""
    required = "kv-durable,cluster-available,cluster-recovers,replicas-agree"
    exit_code, result, page = run_chaos(tmp_path, f"--faults power --rounds 3 --require {required}")
    assert result["situations"]["torn_tails"] and result["situations"]["restarts_from_state"]
    assert (exit_code, result["acknowledged_lost"], result["acknowledged_unverified"]) == (0, 0, 0), result
    assert "3 power cuts" in page and "power cut n1, n2, n3" in page


@pytest.mark.extended
@pytest.mark.alone
def test_killing_all_nodes_loses_nothing_even_without_syncs(tmp_path):
    exit_code, result, _ = run_chaos(tmp_path, "--workload kv,memcached --faults kill-all --no-sync --rounds 2")
    assert (exit_code, result["faults"]) == (0, 2)


@pytest.mark.parametrize(
    ("options", "is_expected"),
    [
        ("--faults power --no-sync", True),
        ("--faults wipe --replicas 1", True),
        pytest.param("--faults power --workload blob --bug chunks-are-not-synced", False, marks=pytest.mark.extended),
    ],
)
def test_a_real_loss_is_a_violation_and_is_called_expected_only_if_the_options_cause_it(tmp_path, options, is_expected):
    exit_code, result, page = run_chaos(tmp_path, f"{options} --rounds 1")
    assert exit_code == 1 and result["acknowledged_lost"] > 0 and "faults_not_run" not in result
    assert "<h2>Lost writes</h2>" in page and ("This was to be expected" in page) == is_expected


@pytest.mark.extended
def test_a_log_that_is_never_synced_loses_writes_or_is_quarantined_after_a_power_cut(tmp_path):
    """A node notices the loss if its sync mark survives the cut. If a majority does, no write can be read back."""
    exit_code, result, page = run_chaos(tmp_path, "--faults power --bug no-fsync --rounds 3")
    assert result["verdict"] == "violation" and "This was to be expected" not in page
    if result["acknowledged_lost"]:
        assert exit_code == 1 and "<h2>Lost writes</h2>" in page
    else:
        (recovery,) = (row for row in result["guarantees"] if row["name"] == "cluster-recovers")
        assert recovery["result"] == "violated" and "quarantined its replica" in recovery["evidence"]


LEDGER_PROGRAM = """
import os, pathlib, sys, time
from tenfold import SyncClient

with SyncClient.from_directory(os.environ["TENFOLD_DIR"], deadline_s=60) as client:
    ledger = pathlib.Path(os.environ["TENFOLD_SCRATCH"], "ledger")
    if sys.argv[1] == "check":
        keys = ledger.read_text().split()
        sys.exit(not keys or not all(map(client.kv.get, keys)))
    with ledger.open("a", buffering=1) as file:
        while True:
            client.kv.put(key := str(time.time_ns()), "value")
            print(key, file=file)
            time.sleep(0.05)
"""


def run_experiment_file(folder, entry, *options):
    (folder / "ledger.py").write_text(LEDGER_PROGRAM)
    program = f"{sys.executable} ledger.py"
    text = f"processes: {{writer: {program} write}}\ncheck: {program} check\nduration: 5s\ntimeline: [{entry}]\n"
    (folder / "experiment.yaml").write_text(text)
    return tenfold("chaos", "test", folder / "experiment.yaml", "--out", folder / "out", "--json", *options)


def test_a_power_cut_of_all_nodes_in_an_experiment_file_is_an_outage_without_loss(tmp_path):
    process = run_experiment_file(tmp_path, "{at: 2s, for: 2s, fault: power, target: [n1, random, leader]}")
    report = json.loads(process.stdout)
    assert report["verdict"] == "ok" and report["longest_outage_s"] > 1
    assert sorted(report["faults"][0]["target"].split(", ")) == ["n1", "n2", "n3"]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("fault", "exit_code", "reason"),
    [
        ("wipe, target: n2", 0, "succeeded"),
        ("wipe, target: [n1, n2]", 3, "too few replicas of shards meta, 1, 2, 3"),
        ("partition, target: [n1, n2]", 0, "succeeded"),
    ],
)
def test_an_experiment_fails_to_recover_only_if_a_majority_is_wiped(tmp_path, fault, exit_code, reason):
    process = run_experiment_file(tmp_path, f"{{at: 2s, for: 1s, fault: {fault}}}")
    assert process.returncode == exit_code and reason in json.loads(process.stdout)["reason"]


def test_no_experiment_can_destroy_data_in_a_lasting_cluster(tmp_path):
    with running_cluster(1, tmp_path / "c", "--protocols", "none") as directory:
        run_text(directory, "kv", "put", "key", "kept")
        process = run_experiment_file(tmp_path, "{fault: wipe}", "--dir", directory)
        assert process.returncode == 64 and b"wipe deletes data" in process.stderr
        for option in ("--no-sync", "--faults=power", "--faults=wipe"):
            assert "needs a temporary cluster" in run_failing(directory, "chaos", "run", option, expect=64)
        assert run_text(directory, "kv", "get", "key") == "kept"
