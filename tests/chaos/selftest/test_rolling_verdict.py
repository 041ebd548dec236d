"""Whether an operation that failed during rolling restarts is a violation."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.checkers.linearizability import Verdict
from tenfold.chaos.selftest.history import parse_history
from tenfold.chaos.selftest.verdict import check_history
from tests.chaos.selftest.workloads.lock.script import Script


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
