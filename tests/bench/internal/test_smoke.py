"""Each of the maintainers' benchmarks runs to its end and reports its figures.

The windows are too short to judge any speed, so a missed target is accepted.
"""

import json
import subprocess

import pytest

from tests.bench.internal.smoke_commands import COMMAND_LINES
from tests.process.command import TENFOLD

LIMIT_S = 600


@pytest.mark.extended
@pytest.mark.alone
@pytest.mark.parametrize("line", COMMAND_LINES)
def test_a_benchmark_reports_its_figures(line, tmp_path):
    command = [*TENFOLD, "bench", *line.split(), "--json", "--out", tmp_path]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=LIMIT_S)
    assert process.returncode == 0 or "targets not met" in process.stderr, process.stderr
    assert "Traceback" not in process.stderr, process.stderr
    findings = json.loads(process.stdout).get("findings", [])
    assert all(finding["figure"] is not None or finding["skipped"] for finding in findings), findings
    (points,) = tmp_path.rglob("points.csv")
    assert len(points.read_text().splitlines()) > 1, "it has only its heading"
