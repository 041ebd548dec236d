"""Histories of format 1 keep their meaning, although they stored some facts in fields that were named for others."""

import json

import pytest

from tenfold.chaos.selftest.history import parse_history


def parse(format_number, options, process, f, fields):
    """Parse one event, or one operation that has `fields` in both of its events."""
    header = {"history": "tenfold", "format": format_number, "seed": 1, "options": options}
    event = {"time": 0, "process": process, "f": f, "key": "k", **fields}
    types = ("invoke", "ok") if isinstance(process, int) else ("ok",)
    events = [{**event, "index": index, "type": type} for index, type in enumerate(types)]
    history = parse_history(json.dumps(line).encode() for line in (header, *events))
    return [*history.operations, *history.faults, *history.feed, *history.watch, *history.probes]


@pytest.mark.parametrize(
    ("workload", "process", "f", "old", "new"),
    [
        ("kv", "nemesis", "kill", {"value": "power"}, {"joint_fault": "power"}),
        (
            "kv",
            "nemesis",
            "latency",
            {"note": "by 1.5s, jitter 40ms"},
            {"note": "by 1.5s, jitter 40ms", "delay_ms": 1540},
        ),
        ("kv", "watch", "lag", {"version": 30, "node": "holder-1"}, {"lag_ms": 30, "worker": "holder-1"}),
        (
            "lock",
            "watch",
            "leads",
            {"version": 4, "note": "n1", "lock": {"until_ns": 9}},
            {"term": 4, "predecessor": "n1", "predecessor_seen_ns": 9, "lock": {}},
        ),
        ("kv", "probe", "kv-durable", {"version": 3}, {"lost_writes": 3}),
        ("blob", "probe", "blob-repaired", {"version": 3}, {"repaired_files": 3}),
        ("lock", "feed", "gap", {"version": 7}, {"lock": {"index": 7}}),
        ("lock", "feed", "holder", {"lock": {"ttl_ms": 5, "token": 2}}, {"lock": {"remaining_ms": 5, "token": 2}}),
        ("lock", 1, "put", {"version": 7, "lock": {"mode": "holder"}}, {"version": 7, "lock": {"fence": "holder"}}),
        ("zookeeper", 1, "release", {"found": True}, {"held": True}),
        ("queue", 1, "done", {"found": False}, {"held": False}),
        ("jobs", 1, "acquire", {"found": True, "hidden_ms": 6}, {"held": True, "lock": {"ttl_ms": 6}}),
        ("edge", 1, "get", {"version": 2}, {"tries": 2}),
        ("edge", 1, "socket", {"version": 2}, {"open_at_ns": 2}),
    ],
)
def test_a_reused_field_is_read_under_its_own_name(workload, process, f, old, new):
    named = ({"loads": ["bank", workload]}, {"load": workload})
    for options, name in (named, ({"loads": [workload]}, {}), ({"workload": workload}, {})):
        assert parse(1, options, process, f, old | name) == parse(2, options, process, f, new | name)
        assert parse(2, options, process, f, old | name) != parse(2, options, process, f, new | name)


@pytest.mark.parametrize(
    ("workload", "f", "fields"),
    [
        ("kv", "get", {"version": 0, "value": "v"}),
        ("jobs", "drain", {"found": True}),
        ("queue", "take", {"hidden_ms": 6}),
        ("lock", "acquire", {"lock": {"mode": "shared", "ttl_ms": 5, "until_ns": 9, "kept": True}}),
    ],
)
def test_a_field_that_had_its_own_meaning_stays(workload, f, fields):
    options = {"loads": [workload]}
    assert parse(1, options, 1, f, fields) == parse(2, options, 1, f, fields)
