"""Compare today's JSON reports with those that a release wrote."""

import json
import lzma
import subprocess

from tests.process.command import LIMIT_S, TENFOLD
from tests.process.release_0_2_0.commands import fields


def report_of(directory, *words, exit_code=0):
    command = [*TENFOLD, *words, "--json"]
    process = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=LIMIT_S)
    assert process.returncode == exit_code, process.stdout + process.stderr
    return json.loads(process.stdout)


def guarantees(report):
    return {(row["name"], row["result"], row["occasions"]) for row in report["guarantees"]}


def check_released_history(release, directory, exit_code=0):
    """Check the history in the folder `release` again, and expect every field and result of its verdict."""
    (directory / "history.jsonl").write_bytes(lzma.decompress((release / "history.jsonl.xz").read_bytes()))
    report = report_of(directory, "chaos", "check", "history.jsonl", exit_code=exit_code)
    released = json.loads((release / "verdict.json").read_text())
    assert fields(report) >= fields(released)
    assert guarantees(report) >= guarantees(released)
    for name in ("verdict", "operations", "acknowledged", "acknowledged_lost", "faults"):
        assert report[name] == released[name], name
