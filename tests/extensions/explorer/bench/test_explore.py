"""`tenfold bench explore` runs its programs with its own Python, and reports those that it cannot build."""

import json
import os
import subprocess

import pytest

from tenfold.extensions.explorer.bench.explore.command import Program, build_programs
from tests.process.command import LIMIT_S, TENFOLD


@pytest.mark.extended
def test_the_programs_run_although_another_python_is_first_on_the_path(tmp_path):
    (tmp_path / "python").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "python").chmod(0o755)
    environment = os.environ | {"PATH": os.pathsep.join([str(tmp_path), *os.get_exec_path()])}
    command = [*TENFOLD, "bench", "explore", "refreshed_version", "--only-checked", "--correct-plans", "1", "--json"]
    process = subprocess.run([*command, "--out", tmp_path], env=environment, capture_output=True, timeout=LIMIT_S)
    assert process.returncode == 0, process.stderr.decode()
    assert [trial["verdict"] for trial in json.loads(process.stdout)["trials"]] == ["violation", "ok"]


async def test_programs_without_their_toolchain_are_left_out_with_the_reason(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    programs, left_out = await build_programs(["crash_gap", "early_marker", "resent_push"], tmp_path)
    assert programs == [Program("crash_gap", {})]
    assert left_out == {
        "early_marker": "it needs java, javac, mvn on the PATH",
        "resent_push": "it needs go on the PATH",
    }


async def test_a_failed_build_is_quoted(monkeypatch, tmp_path):
    (tmp_path / "go").write_text("#!/bin/sh\necho no network >&2\nexit 1\n")
    (tmp_path / "go").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    reasons = {"resent_push": "go has failed: no network"}
    assert await build_programs(["resent_push"], tmp_path) == ([], reasons)
