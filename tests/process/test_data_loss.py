"""Power cuts and wiped disks on real processes: what is lost, and how the commands report it."""

import json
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


def test_an_experiment_file_cannot_wipe_a_lasting_cluster(tmp_path):
    with running_cluster(1, tmp_path / "c", "--protocols", "none") as directory:
        run_text(directory, "kv", "put", "key", "kept")
        process = run_experiment_file(tmp_path, "{fault: wipe}", "--dir", directory)
        assert process.returncode == 64 and b"wipe deletes data" in process.stderr
        assert run_text(directory, "kv", "get", "key") == "kept"
