"""The demo succeeds only if the naive shop sold a seat twice and the correct one passed."""

from pathlib import Path

import pytest

from tenfold.chaos import demo
from tenfold.chaos.report.user_test import ProcessRun
from tenfold.chaos.user_test.experiment import Experiment
from tenfold.chaos.user_test.outcome import Failure, Outcome

EXPERIMENT = Experiment(name="tickets", directory=Path(), seed=1)


def failed(step, output):
    run = ProcessRun(step, "", 0, 1, "exited", 1, output, "")
    return Outcome(EXPERIMENT, 0, 1, failures=[Failure(run, f"the {step} exited with code 1")])


PASSED = Outcome(EXPERIMENT, 0, 1)
SOLD_TWICE = failed("check", "Seat jazz-A1 was sold to fan-1 and to fan-2.")


def test_the_expected_outcomes_are_accepted():
    assert demo.find_problem(SOLD_TWICE, PASSED) is None


@pytest.mark.parametrize(
    ("naive", "correct", "culprit"),
    [
        (PASSED, PASSED, "naive"),
        (failed("setup", "No module named boto3"), PASSED, "naive"),
        (failed("check", "The card of fan-1 was charged 2 times."), PASSED, "naive"),
        (SOLD_TWICE, SOLD_TWICE, "correct"),
        (SOLD_TWICE, Outcome(EXPERIMENT, 0, 1, recovery_error="no leader"), "correct"),
    ],
)
def test_any_other_outcome_is_a_problem(naive, correct, culprit):
    assert f"the {culprit} shop" in demo.find_problem(naive, correct)
