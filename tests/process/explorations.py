"""Run `tenfold chaos` on a program."""

import json
import subprocess
import sys

TENFOLD = [sys.executable, "-m", "tenfold", "chaos"]


def chaos(directory, command, *words):
    run = subprocess.run([*TENFOLD, command, "--json", *words], cwd=directory, capture_output=True, text=True)
    assert run.stdout, run.stderr
    result = json.loads(run.stdout)
    assert run.returncode == {"ok": 0, "unknown": 2}.get(result["verdict"], 1)
    return result


def assert_ok(directory, *options):
    result = chaos(directory, "explore", "app.yaml", *options)
    assert (result["verdict"], result["complete"]) == ("ok", True), result
    return result
