"""`tenfold bench suite` pairs a suite on real servers with `tenfold pytest`."""

import json
import subprocess

import pytest

from tenfold.extensions.explorer.bench.suite.command import Round, summarize
from tenfold.extensions.explorer.bench.suite.sides import Timing
from tests.process.command import TENFOLD


def timing(first_run_s, whole_s, failed=()):
    return Timing(first_run_s, first_run_s - 1, whole_s, test_count=3, failed=list(failed), load=1.0)


def test_ratios_are_paired_and_a_finding_is_no_failure_of_the_first_run():
    rounds = [
        Round(timing(3, 3), timing(9, 9)),
        Round(timing(11, 11), timing(11, 11)),
        Round(timing(5, 5, ["broken"]), timing(10, 35, ["broken", "differs", "has_finding"])),
    ]
    statuses = {"broken": "not_passed", "differs": "not_passed", "skipped": "not_passed", "has_finding": "explored"}
    report = {
        "coverage": {"routes": 4, "routes_tried": 3, "routes_raced": 2, "tried": 9},
        "tests": [
            {"test": test, "status": status, "notes": ["INCR got an error"]} for test, status in statuses.items()
        ],
    }
    figures = summarize(rounds, 60, report)
    assert (figures["first_run_ratio"], figures["tests_ratio"], figures["whole_ratio"]) == (2, 2.25, 0.5)
    assert figures["fail_only_on_tenfold"] == {"differs": ["INCR got an error"]}


@pytest.mark.extended
def test_its_own_suite_passes_on_both_sides(tmp_path):
    words = ["bench", "suite", "--rounds=1", "--budget=1ms", f"--out={tmp_path}", "--", "-k", "20"]
    subprocess.run([*TENFOLD, *words], check=True)
    (pair,) = json.loads((tmp_path / "suite.json").read_text())["rounds"]
    for side in pair.values():
        assert (side["test_count"], side["failed"]) == (3, [])
        assert 0 < side["tests_s"] < side["first_run_s"] < side["whole_s"]
