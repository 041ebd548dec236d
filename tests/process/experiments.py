"""Run `tenfold chaos run` as a process."""

import json

from tenfold.chaos.selftest.history import read_history
from tests.process.command import tenfold


def run_experiment(out, kind, *options):
    """Run an experiment that must pass, and check its history again. Return the result and the history."""
    process = tenfold("chaos", "run", kind, "--json", "--out", out, *options)
    assert process.returncode == 0, process.stderr.decode()
    result = json.loads(process.stdout)
    assert result["verdict"] == "ok" and result["history"] == str(out / "history.jsonl")
    assert (out / "report.md").read_text().startswith("# Verdict: ok")
    page = (out / "report.html").read_text()
    assert "<strong>Verdict: ok.</strong>" in page and "<h2>Leaders</h2>" in page
    assert json.loads(tenfold("chaos", "check", out / "history.jsonl", "--json").stdout) == result
    return result, read_history(out / "history.jsonl")
