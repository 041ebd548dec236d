"""`tenfold chaos check`, and the validation of all `tenfold chaos` options."""

import json

import pytest

from tenfold.chaos.cli import app
from tenfold.chaos.selftest.duration import parse_duration
from tenfold.chaos.selftest.history import Recorder, make_header
from tenfold.client.cli.output import run_app
from tenfold.cluster.errors import TenfoldError
from tests.chaos.history_files import write_history

RESULT_FIELDS = [
    "verdict",
    "operations",
    "acknowledged",
    "unknown",
    "failed",
    "acknowledged_lost",
    "acknowledged_unverified",
    "linearizable",
    "keys_checked",
    "faults",
    "max_unavailable_ms",
    "unavailable_p99_ms",
    "seed",
    "history",
    "weak",
    "guarantees",
    "outages",
]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "history.jsonl"


@pytest.mark.parametrize(
    ("final", "code", "verdict"),
    [(("v2", 2), 0, "ok"), (("v1", 1), 1, "violation"), (("", 0, "info"), 2, "unknown"), (None, 2, "unknown")],
)
def test_check_reports_the_verdict_and_its_reason(path, capsys, final, code, verdict):
    if final is None:  # without operations nothing is passed
        Recorder(path, make_header(9, {}, {})).close()
    else:
        write_history(path, *final)
    assert run_app(app, ["check", str(path), "--json"]) == code
    result = json.loads(capsys.readouterr().out)
    assert list(result) == RESULT_FIELDS and (result["verdict"], result["seed"], result["weak"]) == (verdict, 9, True)
    assert result["linearizable"] is {"ok": True, "violation": False}.get(verdict, True if final else None)
    assert (result["acknowledged"], result["faults"]) == ((2, 1) if final else (0, 0))
    assert result["acknowledged_lost"] == (verdict == "violation")
    assert run_app(app, ["check", str(path)]) == code
    printed = capsys.readouterr().out
    assert printed.startswith(f"verdict: {verdict}")
    assert ("lost: put by process 1 of v2" in printed and "Key k is not linearizable" in printed) is (
        verdict == "violation"
    )


def test_a_missing_or_truncated_history_is_refused(path, capsys):
    assert run_app(app, ["check", str(path)]) == 64
    assert "No such file" in capsys.readouterr().err
    write_history(path, "v2", 2)
    path.write_bytes(path.read_bytes()[:-9])
    assert run_app(app, ["check", str(path)]) == 64
    captured = capsys.readouterr()
    assert (
        not captured.out
        and "line 8: not an event" in captured.err
        and "the 6 events before it are intact" in captured.err
    )


def test_an_unknown_operation_or_workload_is_named(path, capsys):
    with Recorder(path, make_header(1, {}, {})) as recorder:
        recorder.record(1, "invoke", "put", key="k", value="a")
        recorder.record(2, "invoke", "enqueue", key="k", value="b")
    assert run_app(app, ["check", str(path)]) == 64
    assert "line 3: 'enqueue'" in capsys.readouterr().err
    path.unlink()
    Recorder(path, make_header(1, {"workload": "mail"}, {})).close()
    assert run_app(app, ["check", str(path)]) == 64
    assert "line 1: workload: 'mail' is not one of kv, " in capsys.readouterr().err


def test_workloads_are_checked_separately_and_the_worst_verdict_counts(path, capsys):
    with Recorder(path, make_header(1, {"loads": ["kv", "queue"]}, {})) as recorder:
        keys, queue = recorder.for_workload("kv"), recorder.for_workload("queue")
        for f, response in (("put", {"version": 1}), ("get", {"value": "a", "version": 1})):
            keys.record(1, "invoke", f, key="k", final=f == "get", value="a" if f == "put" else None)
            keys.record(1, "ok", f, key="k", **response)
        for f, response in (("send", {}), ("take", {})):
            queue.record(1, "invoke", f, key="lane/1", final=f == "take", value="a.1" if f == "send" else None)
            queue.record(1, "ok", f, key="lane/1", **response)
    assert run_app(app, ["check", str(path), "--json"]) == 1
    result = json.loads(capsys.readouterr().out)
    assert {name: part["verdict"] for name, part in result["loads"].items()} == {"kv": "ok", "queue": "violation"}
    assert (result["operations"], result["acknowledged"], result["acknowledged_lost"]) == (4, 2, 1)
    assert run_app(app, ["check", str(path)]) == 1
    assert "queue-durable was violated: lane/1: a.1 was accepted but never delivered" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["run", "kill", "--duration", "soon"], "duration: 'soon'"),
        (["run", "kill", "--duration", "0s"], "not between"),
        (["run", "kill", "--replicas", "7"], "replicas"),
        (["run", "kill", "--nodes", "0"], "nodes"),
        (["run", "kill", "--seed", "-1"], "seed"),
        (["run", "burn"], "burn"),
        (["run", "--workload", "kv,mail"], "--workload: 'mail' is not one of kv, "),
        (["run", "--nodes", "1", "--workload", "mail"], "--workload: 'mail'"),
        (
            ["run", "lock", "--faults", "kill,cuts"],
            "faults: 'cuts' is not one of kill, pause, partition, clock, disk-full",
        ),
        (
            ["run", "lock", "--faults", ""],
            "faults: the list is empty; choose from kill, pause, partition, clock, disk-full",
        ),
        (["nemesis", "kill", "--dir", "/nonexistent/place"], "contains no cluster"),
    ],
)
def test_invalid_options_are_refused_before_anything_starts(arguments, problem, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run_app(app, arguments) == 64
    assert problem in capsys.readouterr().err.splitlines()[-1]
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("inside", ["x", "x/y"])
def test_an_unusable_output_directory_is_reported(inside, capsys):
    assert run_app(app, ["run", "kill", "--out", f"/dev/null/{inside}"]) == 64
    last = capsys.readouterr().err.splitlines()[-1]
    assert "to /dev/null/x" in last and last.endswith(": Not a directory; name a directory of your own with --out")


def test_durations_have_units():
    assert [parse_duration(text) for text in ("60s", "60", "1.5m", "2000ms", "1h")] == [60, 60, 90, 2, 3600]
    for text in ("", "s", "-1s", "2d", "1e3"):
        with pytest.raises(TenfoldError):
            parse_duration(text)
