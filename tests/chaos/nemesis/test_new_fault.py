"""The manual's example of a new fault needs one module, and then works in every command."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

MANUAL = Path(__file__).parents[3] / "docs/internals/faults.md"
WITH_MORE_FAULTS = """
import os, runpy
from tenfold.chaos.nemesis import faults
faults.__path__.append(os.getcwd())
runpy.run_module("tenfold", run_name="__main__")
"""


@pytest.fixture
def tenfold(tmp_path):
    (tmp_path / "example.py").write_text(re.search(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1])

    def run(line):
        command = [sys.executable, "-c", WITH_MORE_FAULTS, *line.split()]
        process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
        assert process.returncode == 0, process.stdout + process.stderr
        return process.stdout

    return run


@pytest.mark.long
def test_it_is_in_the_help_and_runs_in_the_simulator(tenfold):
    for command in ("chaos test", "sim run"):
        assert "brownout" in tenfold(f"{command} --help")
    result = json.loads(tenfold("sim run --seed 1 --minutes 0.06 --clients 2 --faults brownout --json"))
    assert result["seeds"][0]["faults"] > 0


@pytest.mark.alone
@pytest.mark.extended
def test_it_runs_on_real_processes_and_is_explained_in_the_report(tenfold, tmp_path):
    tenfold("chaos run --nodes 3 --shards 1 --duration 3s --faults brownout --out out")
    assert "were both slow" in (tmp_path / "out/report.html").read_text()
