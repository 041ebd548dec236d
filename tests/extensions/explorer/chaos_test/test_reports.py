"""A report of `chaos test` leads with what the failed check said."""

import pytest

from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.reports import Report
from tenfold.extensions.explorer.runtime.experiment import Experiment
from tenfold.extensions.explorer.runtime.process_run import Failure, ProcessRun
from tests.chaos.base.report.reports import ReportReader


@pytest.mark.parametrize(
    ("step", "exit_code", "output", "headline"),
    [
        ("check", 1, "Checking.\nSeat A1 was sold twice.\n  Likely cause: a retry.\n", "Seat A1 was sold twice."),
        ("check", 1, 'Traceback:\n  File "check.py"\nAssertionError: 4 != 3\n', "AssertionError: 4 != 3"),
        ("check", 1, "Error: 4 != 3\n    at check.js:1 {\n}\n\nNode.js v20.20.2\n", "Error: 4 != 3"),
        ("check", 1, "\n", None),
        ("check", None, "Waiting.\n", None),
        ("command", 1, "Sent order 3.\n", None),
    ],
)
def test_the_headline_is_the_last_message_of_a_check_that_failed_by_itself(tmp_path, step, exit_code, output, headline):
    run = ProcessRun(step, "", 0, 1, "exited", exit_code, output)
    experiment = Experiment(name="shop", directory=tmp_path, seed=1)
    report = Report(Outcome(experiment, 0, 1, runs=[run], failures=[Failure(run, "it ended badly")]), tmp_path, "")
    report.write_files()
    assert f"Failed. {headline or 'It ended badly.'}" in ReportReader(tmp_path / "report.html").text
    assert report.summary().startswith(f"the check failed: {headline}\n" if headline else "faults: none")
    assert report.document()["reason"] == "it ended badly"
