"""What 0.6.0 wrote keeps working. test_released_directory.py opens its main directory and its backup.

That release wrote the other files of `release_0_6_0` with:

- `tenfold chaos run --workload kv,lock,queue --faults kill,pause --nodes 3 --shards 2 --duration 15s --seed 1`
- `tenfold` and the words of `BENCHMARK`
- `tenfold pytest -- web_checks.py -k NAME --tenfold-faults=FAULT`, for each of `RACES`
"""

import json
import lzma
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from pymongo import MongoClient
from pymongo.errors import WriteError

from tenfold import SyncLocalCluster
from tests.process.command import TENFOLD
from tests.process.released_reports import fields

pytestmark = pytest.mark.long

RELEASE = Path(__file__).parent / "release_0_6_0"
BENCHMARK = "bench replication --quick --only replicas,rtt,reads --service keys,queues --replicas 1,3 --out bench"
RACES = [
    pytest.param("redeem", "double-submit", "37ac94944f", 'is "20" instead of "10"', id="double-submit"),
    pytest.param(
        "fee_and_bonus", "overlap", "a57ea5d97c", 'is "99" instead of "109"', id="overlap", marks=pytest.mark.extended
    ),
]


def run(directory, *words):
    return subprocess.run([*TENFOLD, *words], cwd=directory, capture_output=True, text=True, timeout=280)


def test_its_history_keeps_its_verdict(tmp_path):
    (tmp_path / "history.jsonl").write_bytes(lzma.decompress((RELEASE / "history.jsonl.xz").read_bytes()))
    check = run(tmp_path, "chaos", "check", "history.jsonl", "--json")
    assert check.returncode == 0, check.stdout + check.stderr
    report = json.loads(check.stdout)
    released = json.loads((RELEASE / "verdict.json").read_text())
    assert fields(report) >= fields(released)
    assert (report["verdict"], report["acknowledged_lost"]) == ("ok", 0)


@pytest.mark.parametrize(("name", "fault", "finding_id", "difference"), RACES)
def test_its_race_replays_and_keeps_its_id(tmp_path, name, fault, finding_id, difference):
    shutil.copytree(RELEASE / "findings", tmp_path, dirs_exist_ok=True)
    command = ["pytest", "--python", sys.executable, "--", "--tenfold-out=out"]
    replay = run(tmp_path, *command, f"--tenfold-replay=pytest/run/test_{name}/finding-1.yaml")
    assert replay.returncode == 1 and difference in replay.stdout, replay.stdout + replay.stderr
    search = run(tmp_path, *command, "web_checks.py", "-k", name, f"--tenfold-faults={fault}")
    assert finding_id in search.stdout, search.stdout + search.stderr


@pytest.mark.extended
def test_the_json_of_its_benchmark_keeps_its_place_and_its_fields(tmp_path):
    benchmark = run(tmp_path, *BENCHMARK.split())
    assert (tmp_path / "bench/replication.json").exists(), benchmark.stdout + benchmark.stderr
    released, present = (
        fields(json.loads((folder / "replication.json").read_text())) for folder in (RELEASE, tmp_path / "bench")
    )
    # A short run may leave a figure null, so only the names are compared.
    assert {field for field in released - present if ":" not in field} == {".transport", ".freshness"}


def test_its_superuser_setting_and_its_collection_options_are_kept(tmp_path):
    shutil.unpack_archive(RELEASE / "options.tar.xz", tmp_path / "cluster")
    with SyncLocalCluster(nodes=1, shards=1, dir=tmp_path / "cluster") as cluster:
        assert cluster.settings.protocols.has_sql_superuser
        with MongoClient(cluster.env()["MONGODB_URI"]) as mongo:
            assert list(mongo.shop.large.find()) == [{"_id": 2, "total": 50}]
            assert mongo.shop.orders.index_information()["total_1"]["hidden"]
            mongo.shop.orders.create_index("total", hidden=True, background=True)  # 0.6.0 did not store `background`.
            with pytest.raises(WriteError):
                mongo.shop.orders.insert_one({"total": 0})
