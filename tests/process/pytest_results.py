"""Read the results of `tenfold pytest`."""

import json
from pathlib import Path


def results(output):
    """Return the result of each test by its name."""
    assert "Tenfold exploration" in output, output
    report = json.loads(Path(output.partition("Tenfold exploration")[2].split("report:")[1].split()[0]).read_text())
    return {test["test"].rpartition("::test_")[2]: test for test in report["tests"]}
