"""Low confidence is reported only for a run that tried too little, with an option that helps."""

import pytest

from tenfold.chaos.selftest.checkers.confidence import low_confidence_reasons
from tenfold.chaos.selftest.history import SEQUENCE, Event, History, Operation, make_header
from tests.chaos.base.report.reports import step

SECOND = 10**9
DURING_KILL_S, AFTER_KILL_S = 11, 30


def advice(known, unknown=0, unknown_at_s=DURING_KILL_S, steps=0, step_type="ok", wait_s=5, faults=1):
    time_ns = unknown_at_s * SECOND
    operations = [Operation(0, "put", f"k{number // 20}", "ok", 0, 1, 0, 1) for number in range(known)]
    operations += [
        Operation(0, "put", "k", "info", 0, 1, time_ns, time_ns + wait_s * SECOND, error="UNKNOWN_OUTCOME")
    ] * unknown
    kill = [*step("kill", "n1", 10), *step("restart", "n1", 12)]
    sequences = [Event(0, 0, SEQUENCE, step_type, "kv")] * steps
    history = History(make_header(1, {}, {}), operations, kill, 60 * SECOND, sequences=sequences)
    return [reason.partition("; ")[2] for reason in low_confidence_reasons(history, faults)]


def test_unknown_outcomes_during_a_fault_are_expected():
    assert advice(600, unknown=50) == []


def test_the_same_unknown_outcomes_without_a_fault_lower_the_confidence():
    assert advice(600, unknown=50, unknown_at_s=AFTER_KILL_S) == ["lower --rate, or use fewer --nodes"]


def test_calls_that_were_abandoned_on_purpose_are_no_sign_of_overload():
    assert advice(600, unknown=50, unknown_at_s=AFTER_KILL_S, wait_s=0) == []


def test_a_workload_that_keeps_changing_its_keys_needs_no_more_operations_than_others():
    assert (advice(500), advice(499)) == ([], ["raise --duration"])


def test_generated_steps_make_up_for_a_light_load():
    assert advice(300, steps=200) == []


@pytest.mark.parametrize("run", [{"steps": 199}, {"steps": 500, "step_type": "info"}, {"unknown": 500}])
def test_too_few_known_outcomes_lower_the_confidence(run):
    assert advice(300, **run) == ["raise --duration"]


def test_no_amount_of_work_makes_up_for_missing_faults():
    (text,) = advice(600, steps=600, faults=0)
    assert "--faults kill" in text
