"""A violation is printed as soon as it is recorded."""

import io

import pytest

from tenfold.chaos.selftest.experiment.alarms import Alarms
from tenfold.chaos.selftest.history import CLUSTER, PROBE, SEQUENCE, Recorder, make_header
from tenfold.chaos.selftest.progress import Notice
from tenfold.chaos.selftest.sequences.steps import Comparison, Program, Step


def comparison(twin, cluster, program=None):
    return {"key": "kv-1", "result": Comparison("kv", 1, Step("get"), 0, twin, cluster, program)}


@pytest.mark.parametrize(
    ("event", "fields", "start"),
    [
        ((PROBE, "fail", "kv-durable"), {"note": "lost:\x1b[2J a"}, "violation of kv-durable: lost: [2J a"),
        ((CLUSTER, "fail", "compared"), {"note": "n1 differs"}, "violation of replicas-agree: n1 differs"),
        ((SEQUENCE, "ok", "kv"), comparison(1, 2, Program([], [])), "violation of kv-fault-transparent: the sequence"),
        ((CLUSTER, "fail", "crashed"), {"note": "n1 crashed"}, "violation of cluster-recovers: n1 crashed"),
        ((SEQUENCE, "ok", "kv"), comparison(1, 1), None),
        ((PROBE, "fail", "kv.put"), {"trial": 1, "call": 1}, None),
        ((PROBE, "info", "kv-durable"), {"note": "no occasion"}, None),
        ((1, "fail", "put"), {"key": "a"}, None),
    ],
)
def test_each_violated_guarantee_is_printed_once_and_nothing_else(event, fields, start):
    lines = []
    alarms = Alarms(lines.append)
    recorder = Recorder(io.BytesIO(), make_header(1, {}, {}))
    recorder.listeners.append(alarms.notice)
    for _ in range(2):
        recorder.for_workload("scenarios").record(*event, **fields)
    assert alarms.raised.is_set() == bool(start)
    assert [isinstance(line, Notice) and line.startswith(start) for line in lines] == [True] * bool(start)
