"""Each example, copied out of an installed wheel, fails its experiment in the naive version and passes it otherwise."""

import json
import os
import re
import shutil
import subprocess

import pytest

from tenfold.client.cli.layout import wrap_lines
from tests.chaos.base.report.reports import ReportReader
from tests.process.command import REPOSITORY
from tests.process.installation import installed, run

__all__ = ["installed"]

pytestmark = pytest.mark.long

EXAMPLES = sorted(path.parent.name for path in REPOSITORY.glob("examples/*/experiment.yaml"))
EXPERIMENTS = [
    # Each takes up to a minute, so all are extended. The demo runs that of the tickets.
    *(
        pytest.param(name, "experiment.yaml", id=name, marks=pytest.mark.extended)
        for name in EXAMPLES
        if name != "failover"
    ),
    # Beside other clusters, its load cannot keep the rate, and the true verdict is then `unknown`.
    pytest.param(
        "failover", "experiment.yaml", id="failover", marks=[pytest.mark.extended, pytest.mark.alone, pytest.mark.timed]
    ),
    pytest.param("redlock", "restart.yaml", id="redlock-restart", marks=pytest.mark.extended),
]
EVIDENCE = {
    ("redlock", "experiment.yaml"): "refused the write of a former holder",
    ("redlock", "restart.yaml"): ", 0 of them from the clerk",
}
"""What the check of a correct version prints if it survived for the intended reason."""
TIMEOUT_S = 300


def run_experiment(installed, directory, name, file, *arguments):
    """Follow the example's README. Return the exit code, the JSON result, and a text that explains a failure."""
    if name == "redlock" and not shutil.which("redis-server"):
        pytest.skip("redis-server is not installed")
    run(["tenfold", "example", name], directory, installed)
    environment = os.environ | {"PATH": f"{installed}{os.pathsep}{os.environ['PATH']}"}
    environment.pop("PYTHONPATH", None)
    process = subprocess.run(
        ["tenfold", "chaos", "test", file, "--json", "--out", "run", "--timeout", "120s", *arguments],
        cwd=directory / name,
        env=environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    logs = [f"{log.name}:\n{log.read_text()[-2000:]}" for log in sorted(directory.glob(f"{name}/run/logs/*.log"))]
    explanation = "\n".join([process.stdout, process.stderr, *logs])
    assert process.stdout, explanation
    return process.returncode, json.loads(process.stdout), explanation


@pytest.mark.parametrize(("name", "file"), EXPERIMENTS)
def test_the_naive_version_breaks_the_invariant(name, file, installed, tmp_path):
    code, result, explanation = run_experiment(installed, tmp_path, name, file, "--", "--naive")
    assert code == 1 and result["faults"], explanation
    assert [failure["name"] for failure in result["failures"]] == ["check"], explanation
    assert "Invariant broken" in result["failures"][0]["output"], explanation
    assert "Invariant broken" in (tmp_path / name / "run/report.html").read_text()


@pytest.mark.parametrize(("name", "file"), EXPERIMENTS)
def test_the_correct_version_survives(name, file, installed, tmp_path):
    code, _, explanation = run_experiment(installed, tmp_path, name, file)
    assert code == 0, explanation
    output = (tmp_path / name / "run/logs/check.log").read_text()
    assert "Invariant holds" in output and EVIDENCE.get((name, file), "") in output, explanation


@pytest.mark.extended
@pytest.mark.alone
@pytest.mark.timed
def test_both_versions_of_the_failover_example_share_one_chart(installed, tmp_path):
    code, result, explanation = run_experiment(installed, tmp_path, "failover", "compare.yaml")
    naive, resilient = result["http"]["servers"].values()
    assert (code, result["primary_changes"], naive["recovery_s"], resilient["errors"]) == (1, 1, None, 0), explanation
    assert naive["errors"] > 50 and resilient["recovery_s"] is not None, explanation
    page = (tmp_path / "failover/run/report.html").read_text()
    assert '"label":"naive: failed"' in page and '"label":"resilient: answered"' in page


@pytest.mark.alone
def test_the_demo_runs_without_postgres(installed, tmp_path):
    """It also runs without its virtual environment on the PATH, as under `make demo`."""
    program = """
import sys
import tenfold
from tenfold.extensions.postgres.engine import programs
programs.REQUIRED_PROGRAMS = ("no-such-program",)
sys.argv[1:] = ["demo"]
tenfold.main()
"""
    output = run([installed / "python", "-c", program], tmp_path, tmp_path)
    figures = r"kills +[1-9]\d* of nodes, [1-9].*acknowledged writes +[1-9]\d*, 0 lost\n +longest outage +\d"
    assert re.search(figures, output.partition("ticket shop")[0], re.DOTALL), output
    summary = re.search(r"^  guarantee .*?^  verdict +ok$", output, re.DOTALL | re.MULTILINE)[0]
    assert re.search(r"kv-durable +held.*lock-expires +held", summary, re.DOTALL), output
    assert len(wrap_lines(summary, 80).splitlines()) < 24, "the summary fits one screen"
    assert all(re.search(rf"{kind} +[1-9]\d*, 0 lost", output) for kind in ("messages", "records", "blobs")), output
    assert "kv-atomic" not in output and "fault-transparent" not in output, "it has no probes and no twin"
    assert "tenfold demo" in ReportReader(tmp_path / "build/chaos/demo/kills/report.html").text
    assert "in an item table" in output and "slow dynamodb" in output
    assert "was sold twice" in output and "was charged 2 times" in output and "Invariant holds" in output
    assert output.split()[-1] == str(tmp_path / "build/chaos/demo/naive/report.html")
    report = ReportReader(tmp_path / "build/chaos/demo/naive/report.html").text
    assert re.search(
        r"Failed\. Seat \S+ was sold twice.*What happened.*SET hold:.*after its request", report, re.DOTALL
    )
