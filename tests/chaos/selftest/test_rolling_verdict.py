"""Whether an operation that failed during rolling restarts is a violation."""

from pathlib import Path

import pytest

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.history import parse_history
from tenfold.chaos.selftest.verdict import check_history
from tests.chaos.selftest.services.lock.script import Script


def check_run_of_one_second(error, lag_ms):
    story = f"100 a:ask A wait_ms=0; 900 done a fail error={error}; 1000 lag {lag_ms}"
    script = Script(faults=["rolling"], loads=["lock"]).play(story)
    return check_history(parse_history(script.to_bytes().split(b"\n")), Path("history.jsonl"))


def test_a_timeout_on_a_machine_that_was_busy_for_most_of_the_run_is_undecided():
    check = check_run_of_one_second("DEADLINE_EXCEEDED", lag_ms=600)
    assert (check.result.verdict, check.violations) == (Verdict.UNKNOWN, [])
    assert check.undecided[0].startswith("1 operations timed out during rolling restarts, but this machine")


@pytest.mark.parametrize(("error", "lag_ms"), [("DEADLINE_EXCEEDED", 400), ("OVERLOADED", 600)])
def test_any_other_failure_is_a_violation(error, lag_ms):
    assert check_run_of_one_second(error, lag_ms).violations == [
        "1 operations failed during rolling restarts; none should"
    ]


@pytest.mark.parametrize(
    ("f", "error", "strict", "is_violation"),
    [
        ("acquire", "TOO_SLOW", False, False),
        ("acquire", "TOO_SLOW", True, True),
        ("acquire", "DEADLINE_EXCEEDED", False, True),
        ("end", "DEADLINE_PASSED", False, False),
        ("end", "OVERLOADED", False, True),
    ],
)
def test_a_deadline_that_comes_from_a_short_lease_counts_only_with_strict_timing(f, error, strict, is_violation):
    script = Script(faults=["rolling"], loads=["lock"], strict_timing=strict)
    script.play(f"100 a:invoke {f} lease=A; 900 done a fail error={error}")
    check = check_history(parse_history(script.to_bytes().split(b"\n")), Path("history.jsonl"))
    assert bool(check.violations) == is_violation
