"""The verdict on sequences follows from the recorded replies alone."""

import io
from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import SEQUENCE, Event, HistoryError, Recorder, make_header, parse_history
from tenfold.chaos.selftest.sequences.differences import find_difference
from tenfold.chaos.selftest.sequences.findings import check_sequences
from tenfold.chaos.selftest.sequences.replies import UNLESS_FORGOTTEN, WRONG, DataLost, refusal_or_raise, to_json
from tenfold.chaos.selftest.sequences.steps import CONTENTS, RETRY, TOO_OLD, Comparison, Program, Step
from tenfold.chaos.selftest.sequences.story import FailedSequence, NodeFault, RecordedStep
from tenfold.chaos.selftest.service import transparency_of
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
    (row,) = check_sequences(history_of(*steps), transparency_of(["kv"])).rows
    assert (row.name, row.result) == ("kv-fault-transparent", result)


@pytest.mark.parametrize(("node", "result"), [("n1", "not-exercised"), ("n2", "held")])
def test_the_fault_must_have_hit_data(node, result):
    history = history_of(step("put", 0), step(CONTENTS, 1))
    history.header.cluster["replicas"] = {"0": ["n1"], "1": ["n2"]}
    history.faults.append(Event(0, history.sequences[0].time, "nemesis", "ok", "kill", node=node))
    (row,) = check_sequences(history, transparency_of(["kv"])).rows
    assert row.result == result


def test_data_that_a_step_has_proved_to_be_gone_counts_as_lost():
    history = history_of(step("put", 0), step(CONTENTS, 1, ["a"], DataLost("no node has it").reply))
    result = check_history(history, Path("history")).result
    assert (result.verdict, result.acknowledged, result.acknowledged_lost) == ("violation", 1, 1)


def test_every_sequence_that_differs_is_reported_also_from_a_history_without_calls():
    longer = [step("put", 0), step("put", 0), step("get", 1, 1, 2)]
    shorter = [step("increment", 0, 3, 3, number=2), step(CONTENTS, 2, {"a": [3]}, {"a": [0]}, number=2)]
    check = check_history(history_of(*longer, *shorter), Path("history"))
    first, second = check.witnesses()
    assert check.result.verdict == "violation" and "kv-2" in first.text and "kv-1" in second.text
    assert first.story[0].startswith("# increment()")
    assert "a was [0], but [3] without faults" in first.text


def test_a_story_has_the_retried_call_and_the_faults_since():
    send = "await client.queue.send('q', b'x', dedup_id='a')"
    program = Program([], [[send], *[["await client.queue.receive('q')"]] * 40, ["await other()", send]])
    steps = []
    for second, operation in enumerate(["send", *["receive"] * 40, RETRY], 1):
        replies = (1, 2, program) if operation == RETRY else (1, 1)
        comparison = Comparison("queue", 1, Step(operation, at_s=second), 0, *replies)
        steps.append(RecordedStep(Event(second, second * 10**9, SEQUENCE, "ok", "queue", "queue-1"), comparison))
    faults = [NodeFault(0, "pause n1"), NodeFault(7 * 10**9, "kill n2"), NodeFault(50 * 10**9, "kill n3")]
    witness = FailedSequence(steps, faults).witness("queue-fault-transparent")
    assert witness.story == [
        f"{send}  # send at 1.0 s: 1",
        "# 40 further steps: receive",
        "# faults: kill n2 at 7.0 s",
        f"{send}  # retry at 42.0 s",
    ]
    assert "the reply was 2, but 1 without faults" in witness.text
    assert witness.program.count("queue.receive") == 40 and witness.program.count("# fault: ") == 1


def test_a_story_leaves_out_the_writes_of_other_objects():
    calls = [[f"await client.kv.{call}"] for call in ("put('seq-a', '1')", "put('seq-b', '2')", "get('seq-a')")]
    differing = Comparison("kv", 1, Step("get"), 0, "1", None, Program([], calls), shards=[2])
    history = history_of(step("put", 0), step("put", 0), step("get", 0, result=differing))
    (witness,) = check_sequences(history, transparency_of(["kv"])).violations
    assert [line.partition("  #")[0] for line in witness.story] == [*calls[0], "# 1 further step: put", *calls[2]]
    assert witness.shards == {2}


def test_require_all_leaves_transparency_out():
    rows = check_sequences(history_of(step("put", 0)), transparency_of(["kv"])).rows
    assert [bool(unmet_requirements(rows, [group])) for group in ("cluster", "transparent", "all")] == [0, 1, 1]
    assert "transparent" in requirable_names(["kv"]) and "transparent" not in requirable_names(["bank"])


def test_a_history_without_sequences_has_no_row_unless_that_is_required():
    assert not check_sequences(history_of(), transparency_of(["kv"])).rows
    assert unmet_requirements(
        check_sequences(history_of(require=["transparent"]), transparency_of(["kv"])).rows, ["transparent"]
    )


def test_a_malformed_step_is_refused_with_its_line():
    with pytest.raises(HistoryError, match="line 2: not a step"):
        check_sequences(history_of(step("put", 0, result=7)), transparency_of(["kv"]))


@pytest.mark.parametrize(
    ("twin", "cluster", "differs"), [("new", None, False), ("new", "old", True), (None, "old", True)]
)
def test_a_cache_may_forget_but_returns_no_overwritten_or_deleted_value(twin, cluster, differs):
    assert bool(find_difference({UNLESS_FORGOTTEN: twin}, {UNLESS_FORGOTTEN: cluster})) == differs
    assert find_difference({"durable": twin}, {"durable": cluster})


A, B, C = ({"body": body, "receives": 1} for body in "abc")
ENTRIES = [[f"{number}-0", ["n", "1"]] for number in range(40)]


@pytest.mark.parametrize(
    ("twin", "cluster", "description"),
    [
        (
            {"jobs": {"ready": [A, B]}},
            {"jobs": {"ready": [A, B | {"receives": 2}]}},
            'jobs.ready, the item with the body "b", receives was 2, but 1 without faults',
        ),
        ([A, B, C], [A, C], 'the reply had 2 items, but 3 without faults; it lacked {"body":"b","receives":1}'),
        (["a"], ["a", "a", "b"], 'the reply had 3 items, but 1 without faults; it also had "a" and 1 more'),
        ([1, 2, 3], [1, 3, 2], "the reply had the same 3 items in another order: item 2 was 3, but 2 without faults"),
        (
            {"XREAD": [["s", ENTRIES]]},
            {"XREAD": [["s", [["3-1", ["n", "1"]], *ENTRIES[1:]]]]},
            'XREAD, item 2 of 2, item 1 of 40 was ["3-1",["n","1"]], but ["0-0",["n","1"]] without faults',
        ),
        ({"a": 1}, {}, "a was absent, but 1 without faults"),
        ({WRONG: "lost"}, {WRONG: "lost"}, "lost, also without faults"),
    ],
)
def test_a_difference_is_described_by_names_and_not_by_shifted_positions(twin, cluster, description):
    assert find_difference(twin, cluster) == description


def test_long_values_that_differ_in_their_last_byte_stay_different():
    assert find_difference(to_json(bytes(5000) + b"a", {}), to_json(bytes(5000) + b"b", {}))


def test_a_refusal_is_a_reply_and_an_outage_is_not():
    assert refusal_or_raise(TenfoldError(Code.CONDITION_FAILED, "NoSuchKey: 17")) == "error CONDITION_FAILED NoSuchKey"
    with pytest.raises(TenfoldError):
        refusal_or_raise(TenfoldError(Code.NOT_LEADER))


def test_a_sequence_that_was_dropped_for_its_age_is_reported():
    history = history_of(step("put", 0), step(CONTENTS, 1), step("get", 1, type="info", note=TOO_OLD))
    check = check_history(history, Path("history"))
    (row,) = (row for row in check.guarantees if row.name == "kv-fault-transparent")
    assert "1 sequence grew too old" in row.evidence
    assert any("1 sequence grew too old" in reason for reason in check.low_confidence_reasons)
