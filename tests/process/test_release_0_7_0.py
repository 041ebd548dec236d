"""What 0.7.0 wrote keeps working. test_released_directory.py opens its directory and its backup.

That release wrote the other files of `of_b832dca5` with:

- `tenfold chaos run --workload kv,lock,queue --faults kill,pause,partition,power --nodes 3 --shards 2 --duration 20s`
- `tenfold sim shrink 2 --minutes 0.15 --nodes 3 --data-shards 1 --clients 2 --bug never-steps-down
  --faults partition,kill --tries 6`
- `tenfold bench replication --quick --only replicas --service keys --replicas 1,3`
"""

import json
import lzma
import subprocess
from pathlib import Path

import pytest

from tests.process.command import LIMIT_S, TENFOLD
from tests.process.of_3f8aeb26.commands import fields

pytestmark = pytest.mark.long

RELEASE = Path(__file__).parent / "of_b832dca5"


def report_of(directory, *words, exit_code=0):
    command = [*TENFOLD, *words, "--json"]
    process = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=LIMIT_S)
    assert process.returncode == exit_code, process.stdout + process.stderr
    return json.loads(process.stdout)


def guarantees(report):
    return {(row["name"], row["result"], row["occasions"]) for row in report["guarantees"]}


def test_its_history_with_probes_keeps_every_result(tmp_path):
    (tmp_path / "history.jsonl").write_bytes(lzma.decompress((RELEASE / "history.jsonl.xz").read_bytes()))
    report = report_of(tmp_path, "chaos", "check", "history.jsonl")
    released = json.loads((RELEASE / "verdict.json").read_text())
    assert fields(report) >= fields(released)
    assert guarantees(report) >= guarantees(released)
    for name in ("verdict", "operations", "acknowledged", "acknowledged_lost", "faults"):
        assert report[name] == released[name], name


def test_its_case_of_the_simulator_fails_only_with_its_bug(tmp_path):
    report = report_of(tmp_path, "sim", "run", "--case", RELEASE / "case.json", exit_code=1)
    assert fields(report) >= fields(json.loads((RELEASE / "case-result.json").read_text()))
    case = json.loads((RELEASE / "case.json").read_text())
    (tmp_path / "fixed.json").write_text(json.dumps(case | {"bug": "", "expected": None}))
    (run,) = report_of(tmp_path, "sim", "run", "--case", "fixed.json")["seeds"]
    assert (run["verdict"], run["faults"]) == ("ok", len(case["schedule"]))
