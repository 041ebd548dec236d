"""Programs written for commit 3f8aeb26 (`release_0_2_0`) run unchanged."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.command import LIMIT_S
from tests.process.release_0_2_0 import commands

pytestmark = pytest.mark.long

FOLDER = Path(commands.__file__).parent


def test_a_python_program_runs_unchanged(tmp_path):
    command = [sys.executable, FOLDER / "program.py"]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=2 * LIMIT_S)
    assert (process.returncode, process.stdout) == (0, "ok\n"), process.stderr


def test_commands_keep_their_exit_codes_and_json_fields(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    released = json.loads((FOLDER / "commands.json").read_text())
    current = commands.run_script()
    assert current.keys() == released.keys()
    problems = []
    for command, result in current.items():
        if result["exit"] != released[command]["exit"]:
            problems.append(f"{command}: exit code {result['exit']} instead of {released[command]['exit']}")
        present = {*result["fields"], *(field.partition(":")[0] for field in result["fields"])}
        problems += [f"{command}: {field} is missing" for field in released[command]["fields"] if field not in present]
    assert not problems, "\n".join(problems)
