"""The finding files and the accepted ids of release 0.4.0 keep working.

That release wrote `of_8f1661e1/findings` with `tenfold chaos explore --fail-fast --out NAME OPTIONS -- python shop.py
NAME`, and with `pytest shop_checks.py --tenfold-explore --tenfold-faults=lose-reply,all-retries,race`.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tenfold.chaos.programs.explore.accepted import read_accepted
from tenfold.chaos.programs.pytest_explore.replay_file import read_replay
from tenfold.chaos.programs.runtime.options import Options, build_experiment
from tenfold.node.engines.postgres import programs
from tests.process.command import TENFOLD

FINDINGS = Path(__file__).parent / "of_8f1661e1/findings"
FAULTS = {"count": "lose-reply", "notify": "error, all retries", "order": "crash-after", "deposit": "race"}
OPTIONS = {
    "count": ["--faults", "lose-reply"],
    "notify": ["--faults", "all-retries"],
    "order": ["--faults", "crash", "--rerun"],
    "deposit": ["--faults", "race"],
}
TESTS = ["count", "notify", "deposit"]
PYTEST = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--tenfold-out=out"]


def sample(names):
    """Return the names as parameters, of which only the first runs in every long run."""
    return [pytest.param(name, marks=[pytest.mark.extended] if index else []) for index, name in enumerate(names)]


@pytest.fixture
def run(tmp_path):
    """Run a command in a copy of the stored files."""
    shutil.copytree(FINDINGS, tmp_path, dirs_exist_ok=True)
    env = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    return lambda *command: subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=280)


@pytest.mark.parametrize(("name", "fault"), [*FAULTS.items(), ("report", "error 40001")])
def test_the_finding_of_a_program_is_read(name, fault):
    experiment = build_experiment(Options([str(FINDINGS / name / "finding-1.yaml")]), None)
    assert [planned.label for planned in experiment.plan] == [fault]


@pytest.mark.parametrize("name", TESTS)
def test_the_finding_of_a_test_is_read(name):
    replay = read_replay(FINDINGS / f"pytest/run/test_{name}/finding-1.yaml")
    assert replay.test == f"{FINDINGS}/shop_checks.py::test_{name}"
    assert [planned.label for planned in replay.plan] == [FAULTS[name]]


def test_the_accepted_ids_are_read():
    assert len(read_accepted(FINDINGS / "accepted.txt")) == len(FAULTS) + len(TESTS)


@pytest.mark.long
@pytest.mark.parametrize("name", sample(FAULTS))
def test_the_finding_of_a_program_replays_and_keeps_its_id(run, name):
    replay = run(*TENFOLD, "chaos", "test", f"{name}/finding-1.yaml", "--out", "replay")
    assert (replay.returncode, "redis:db0" in replay.stdout) == (1, True), replay.stdout + replay.stderr
    options = ["--json", "--accepted", "accepted.txt", "--out", "out", *OPTIONS[name]]
    search = run(*TENFOLD, "chaos", "explore", *options, "--", "python", "shop.py", name)
    assert json.loads(search.stdout)["coverage"]["accepted"], search.stdout


@pytest.mark.long
@pytest.mark.parametrize("name", sample(TESTS))
def test_the_finding_of_a_test_replays_and_keeps_its_id(run, name):
    replay = run(*PYTEST, "--tenfold-replay", f"pytest/run/test_{name}/finding-1.yaml")
    assert (replay.returncode, "AssertionError" in replay.stdout) == (1, True), replay.stdout + replay.stderr
    options = ["--tenfold-explore", f"--tenfold-faults={OPTIONS[name][1]}", "--tenfold-accepted=accepted.txt"]
    search = run(*PYTEST, f"shop_checks.py::test_{name}", *options)
    assert any(accepted in search.stdout for accepted in read_accepted(FINDINGS / "accepted.txt")), search.stdout
    assert search.returncode == 0, search.stdout


@pytest.mark.extended
def test_a_fault_that_is_no_longer_explored_still_replays(run):
    try:
        programs.find()
    except LookupError:
        pytest.skip("Postgres is not installed")
    replay = run(*TENFOLD, "chaos", "test", "report/finding-1.yaml", "--out", "replay")
    assert (replay.returncode, "SerializationFailure" in replay.stdout) == (1, True), replay.stdout + replay.stderr
    options = ["--json", "--strict", "--faults", "error", "--out", "out"]
    search = run(*TENFOLD, "chaos", "explore", *options, "--", "python", "shop.py", "report")
    assert "40001" not in json.dumps(json.loads(search.stdout)["findings"])
