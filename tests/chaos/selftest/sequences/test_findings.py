"""The verdict on sequences follows from the recorded replies alone."""

import io
from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import SEQUENCE, HistoryError, Recorder, make_header, parse_history
from tenfold.chaos.selftest.sequences.findings import check_sequences
from tenfold.chaos.selftest.sequences.replies import UNLESS_FORGOTTEN, WRONG, find_difference, refusal_or_raise, to_json
from tenfold.chaos.selftest.sequences.steps import CONTENTS, Comparison, Step
from tenfold.chaos.selftest.verdict import check_history, requirable_names, unmet_requirements
from tenfold.cluster.errors import Code, TenfoldError


def step(operation, faults, twin=None, cluster=None, *, number=1, type="ok", **fields):
    comparison = Comparison("kv", number, Step(operation), faults, twin, cluster)
    return {"type": type, "key": f"kv-{number}", "result": comparison} | fields


def history_of(*steps, **options):
    file = io.BytesIO()
    recorder = Recorder(file, make_header(1, options, {}), buffered=False)
    for fields in steps:
        recorder.record(SEQUENCE, f="kv", **fields)
    return parse_history(file.getvalue().split(b"\n"))


@pytest.mark.parametrize(
    ("steps", "result"),
    [
        ([step("put", 0), step(CONTENTS, 1)], "held"),
        ([step("put", 1), step(CONTENTS, 1)], "not-exercised"),
        ([step(CONTENTS, 0), step(CONTENTS, 1)], "not-exercised"),
        ([step("put", 0), step(CONTENTS, 1, type="info")], "not-exercised"),
        ([step("put", 0), step(CONTENTS, 1), step(CONTENTS, 2, type="info", final=True)], "undecided"),
        ([step("put", 0), step(CONTENTS, 1, ["a"], [])], "violated"),
        ([step("put", 0, {WRONG: "lost"}, {WRONG: "lost"}), step(CONTENTS, 1)], "violated"),
    ],
)
def test_the_guarantee_holds_only_if_written_objects_were_compared_after_a_fault(steps, result):
    (row,) = check_sequences(history_of(*steps), ["kv"]).rows
    assert (row.name, row.result) == ("kv-fault-transparent", result)


def test_a_difference_is_reported_once_with_the_steps_of_the_shortest_sequence():
    longer = [step("put", 0), step("put", 0), step("get", 1, 1, 2)]
    shorter = [step("increment", 0, 3, 3, number=2), step(CONTENTS, 2, {"a": [3]}, {"a": [0]}, number=2)]
    check = check_history(history_of(*longer, *shorter), Path("history"))
    (witness,) = check.witnesses()
    assert check.result.verdict == "violation" and "1 other sequence differed" in witness.text
    assert witness.story == ["increment(): 3", "after 2 faults, contents(): a[0] was 0, but 3 without faults"]


def test_require_all_leaves_transparency_out():
    rows = check_sequences(history_of(step("put", 0)), ["kv"]).rows
    assert not unmet_requirements(rows, ["all", "cluster"]) and unmet_requirements(rows, ["transparent"])
    assert "transparent" in requirable_names(["kv"]) and "transparent" not in requirable_names(["bank"])


def test_a_history_without_sequences_has_no_row_unless_that_is_required():
    assert not check_sequences(history_of(), ["kv"]).rows
    assert unmet_requirements(check_sequences(history_of(require=["transparent"]), ["kv"]).rows, ["transparent"])


def test_a_malformed_step_is_refused_with_its_line():
    with pytest.raises(HistoryError, match="line 2: not a step"):
        check_sequences(history_of(step("put", 0, result=7)), ["kv"])


@pytest.mark.parametrize(
    ("twin", "cluster", "differs"), [("new", None, False), ("new", "old", True), (None, "old", True)]
)
def test_a_cache_may_forget_but_returns_no_overwritten_or_deleted_value(twin, cluster, differs):
    assert bool(find_difference({UNLESS_FORGOTTEN: twin}, {UNLESS_FORGOTTEN: cluster})) == differs
    assert find_difference({"durable": twin}, {"durable": cluster})


def test_long_values_that_differ_in_their_last_byte_stay_different():
    assert find_difference(to_json(bytes(5000) + b"a", {}), to_json(bytes(5000) + b"b", {}))


def test_a_refusal_is_a_reply_and_an_outage_is_not():
    assert refusal_or_raise(TenfoldError(Code.CONDITION_FAILED, "NoSuchKey: 17")) == "error CONDITION_FAILED NoSuchKey"
    with pytest.raises(TenfoldError):
        refusal_or_raise(TenfoldError(Code.NOT_LEADER))
