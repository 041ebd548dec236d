"""The demo succeeds only if the cluster passed, the naive shop sold a seat twice and the correct one passed."""

import re
from pathlib import Path

import pytest

from tenfold import compose
from tenfold.chaos.selftest.checkers.guarantees import GuaranteeResult
from tenfold.chaos.selftest.history import parse_history
from tenfold.chaos.selftest.verdict import check_history
from tenfold.client.cli.output import run_app
from tenfold.extensions.demo import command as demo_command
from tenfold.extensions.demo import demo
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.runtime.experiment import Experiment
from tenfold.extensions.explorer.runtime.process_run import Failure, ProcessRun
from tests.chaos.selftest.services.lock.script import Script

EXPERIMENT = Experiment(name="tickets", directory=Path(), seed=1)


def failed(step, output):
    run = ProcessRun(step, "", 0, 1, "exited", 1, output, "")
    return Outcome(EXPERIMENT, 0, 1, failures=[Failure(run, f"the {step} exited with code 1")])


PASSED = Outcome(EXPERIMENT, 0, 1)
SOLD_TWICE = failed("check", "Seat jazz-A1 was sold twice: to fan-1 and to fan-2.")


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


def check_locks(final_read):
    """Return a history with the death of a lock holder and a power cut of two nodes, and its check."""
    script = Script(loads=["lock"])
    script._recorder = script._recorder.for_workload("lock")
    script.play("holder 7; 100 take A 5; write 5 6; write 5 7; injected kill-holder holder-7; 1130 free 9")
    for node in ("n1", "n2"):
        for type in ("invoke", "ok"):
            script.fault(type, "kill", node, joint_fault="power")
    script.fault("ok", "power", None)
    history = parse_history(script.play(f"read {final_read}").to_bytes().split(b"\n"))
    return history, check_history(history, Path())


@pytest.mark.parametrize(("final_read", "lost"), [("5.7 7", 0), ("5.6 6", 1)])
def test_the_figures_come_from_the_history_and_a_lost_write_is_a_problem(final_read, lost):
    history, check = check_locks(final_read)
    figures = demo.describe_kills(history, check)
    assert (figures["kills"], figures["power cuts"]) == ("0 of nodes, 1 of lock holders", "1 of all nodes")
    assert figures["acknowledged writes"] == f"2, {lost} lost"
    assert bool(demo.find_cluster_problem(check)) == bool(lost)


def test_the_summary_names_each_violated_guarantee_and_only_counts_most_that_held():
    history, check = check_locks("5.6 6")
    summary = demo.summarize_kills(history, check)
    violated = {row.name for row in check.guarantees if row.result is GuaranteeResult.VIOLATED}
    named = {row.name for row in check.guarantees if re.search(rf"^{row.name} ", summary, re.MULTILINE)}
    assert violated - set(demo.SHOWN_GUARANTEES) and named == violated | {"lock-expires"}, summary


def test_missing_clients_are_named_before_anything_starts(monkeypatch, tmp_path, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(demo_command, "SHOP_CLIENTS", ("redis", "absent_client"))
    assert run_app(compose(["demo"]), ["demo"]) == 1
    assert "-m pip install absent_client`" in capsys.readouterr().err and not any(tmp_path.iterdir())
