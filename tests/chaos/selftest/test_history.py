"""The history format: writing, reading, merging, and errors that name the malformed line."""

import itertools
import json
from unittest.mock import AsyncMock

import pytest

from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.faults.network import Latency
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.selftest.checkers.fault_periods import find_fault_periods
from tenfold.chaos.selftest.history import (
    HistoryError,
    Recorder,
    make_header,
    merge_worker_histories,
    parse_history,
    read_history,
)

HEADER = b'{"history":"tenfold","format":1,"seed":7,"options":{},"cluster":{}}'


def line(index, process, type, f="put", **fields):
    return json.dumps({"index": index, "time": index * 10, "process": process, "type": type, "f": f, **fields}).encode()


def test_recorded_events_are_read_back(tmp_path):
    path = tmp_path / "history.jsonl"
    clock = itertools.count(1_000, 50)
    with Recorder(path, make_header(7, {"nodes": 5}, {"shards": 12}), clock=lambda: next(clock)) as recorder:
        recorder.record(1, "invoke", "put", key="k", value="é", shard=3)
        recorder.record(2, "invoke", "get", key="k", final=True)
        recorder.record_fault("invoke", "kill", node="n1")
        recorder.record(1, "ok", "put", key="k", version=9)
        recorder.record(2, "info", "get", key="k", error="DEADLINE_EXCEEDED")
        recorder.record(3, "invoke", "cas", key="k", value="b", expected=9)
    history = read_history(path)
    assert (history.header.seed, history.header.options, history.header.cluster) == (7, {"nodes": 5}, {"shards": 12})
    put, get, cas = history.operations
    assert (put.type, put.value, put.version, put.shard, put.invoked, put.completed) == ("ok", "é", 9, 3, 0, 3)
    assert (get.type, get.error, get.final) == ("info", "DEADLINE_EXCEEDED", True)
    assert (cas.type, cas.expected, cas.completed) == ("info", 9, None), "never answered: unknown"
    assert [(event.f, event.node) for event in history.faults] == [("kill", "n1")]
    assert put.invoked_ns == 50 and put.completed_ns == 200


def test_a_fault_is_flushed_at_once_and_a_history_is_never_overwritten(tmp_path):
    path = tmp_path / "history.jsonl"
    with Recorder(path, make_header(1, {}, {})) as recorder:
        recorder.record(1, "invoke", "put", key="k", value="a")
        recorder.record_fault("invoke", "kill", node="n1")
        assert len(path.read_bytes().splitlines()) == 3
    with pytest.raises(FileExistsError):
        Recorder(path, make_header(1, {}, {}))


@pytest.mark.parametrize(
    ("lines", "number", "problem"),
    [
        ([], 1, "header is missing"),
        ([b"{}"], 1, "header"),
        ([b"not json"], 1, "header"),
        ([HEADER.replace(b"tenfold", b"jepsen")], 1, "jepsen"),
        ([HEADER.replace(b'"format":1', b'"format":3')], 1, "format 3"),
        ([HEADER, b'{"index":0,"ti'], 2, "not an event"),
        ([HEADER, b"", line(0, 1, "invoke", key="k")], 2, "empty line"),
        ([HEADER, b"", b""], 2, "empty line"),  # the last line feed alone may end the file
        ([HEADER, line(1, 1, "invoke", key="k")], 2, "expected index 0, found 1"),
        ([HEADER, line(0, 1, "invoke")], 2, "without a key"),
        ([HEADER, line(0, "client", "invoke", key="k")], 2, "neither a number"),
        ([HEADER, line(0, 1, "begin", key="k")], 2, "not an event"),
        ([HEADER, line(0, 1, "ok", key="k")], 2, "never invoked"),
        ([HEADER, line(0, 1, "invoke", key="k"), line(1, 1, "invoke", key="k")], 3, "line 2 is still open"),
        ([HEADER, line(0, 1, "invoke", key="k"), line(1, 1, "ok", key="j")], 3, "not put of 'j'"),
        ([HEADER, line(0, 1, "invoke", key="k"), line(1, 1, "ok", "get", key="k")], 3, "not get"),
        (
            [HEADER, line(0, 1, "invoke", key="k"), line(1, 1, "info", key="k"), line(2, 1, "invoke", key="k")],
            4,
            "continues after an unknown outcome",
        ),
        ([HEADER, line(0, 1, "invoke", key="k"), line(1, 2, "invoke", key="k").replace(b"10", b"-1")], 3, "backwards"),
    ],
)
def test_a_malformed_history_is_named_by_its_line(lines, number, problem):
    with pytest.raises(HistoryError, match=problem) as caught:
        parse_history(lines)
    assert caught.value.line == number


def test_worker_histories_are_merged_by_time(tmp_path):
    """Events keep their workload's name, so two workloads may use the same process number."""
    now, paths = 0, [tmp_path / f"{name}.jsonl" for name in "abc"]
    recorders = [Recorder(path, make_header(1, {}, {}), lambda: now, start=0, buffered=False) for path in paths]
    for now in range(1, 7):
        recorders[now % 3].for_workload("lock" if now % 3 == 2 else "").record(now // 3, "invoke", "get", key=f"{now}")
    paths[2].write_bytes(paths[2].read_bytes() + b'{"index":3,"time":9,"proc')
    merge_worker_histories(paths[0], {paths[1]: "queue", paths[2]: "lock"})
    history = read_history(paths[0])
    assert [operation.key for operation in history.operations] == ["1", "2", "3", "4", "5", "6"]
    keys = {
        workload: [operation.key for operation in history.for_workload(workload).operations]
        for workload in ("", "queue", "lock")
    }
    assert keys == {"": ["3", "6"], "queue": ["1", "4"], "lock": ["2", "5"]}
    with pytest.raises(HistoryError):
        read_history(paths[2])


async def test_the_longest_delay_of_a_fault_is_recorded_as_a_number(tmp_path):
    target = AsyncMock()
    with Recorder(tmp_path / "h.jsonl", make_header(1, {}, {})) as recorder:
        await Nemesis(target, recorder).inject(Latency(target, ["n1"], Entry("latency", amount_s=0.5, jitter_s=0.25)))
    assert [period.delay_ms for period in find_fault_periods(read_history(tmp_path / "h.jsonl"))] == [750]
