"""Run `tenfold chaos` on a program."""

import json
import os
import subprocess
import sys

TENFOLD = [sys.executable, "-m", "tenfold", "chaos"]


def chaos(directory, command, *words):
    # A program that starts `python` needs the clients of this environment, which the host's Python may lack.
    variables = os.environ | {"PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"}
    arguments = [*TENFOLD, command, "--json", *words]
    run = subprocess.run(arguments, cwd=directory, env=variables, capture_output=True, text=True)
    assert run.stdout, run.stderr
    result = json.loads(run.stdout)
    assert run.returncode == {"ok": 0, "unknown": 2}.get(result["verdict"], 1)
    return result


def assert_ok(directory, *options):
    result = chaos(directory, "explore", "app.yaml", *options)
    assert (result["verdict"], result["complete"]) == ("ok", True), result
    return result
