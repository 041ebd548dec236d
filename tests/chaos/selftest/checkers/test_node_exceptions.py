"""`nodes-clean`, from the logs of nodes to the verdict."""

import json
import re
import traceback
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from tenfold.chaos.selftest.checkers.node_exceptions import check_exceptions, parse_tracebacks
from tenfold.chaos.selftest.history import CLUSTER, NEMESIS, Event, History, Recorder, make_header, read_history
from tenfold.chaos.selftest.recovery.node_logs import NodeLogs
from tenfold.chaos.selftest.verdict import check_history, unmet_requirements
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.node_log import rotate_if_large
from tenfold.cluster.telemetry.events import NODE_CRASHED


def plain(error, path="node/engines/blob/repair.py"):
    return f'Traceback (most recent call last):\n  File "/lib/tenfold/{path}", line 7, in f\n    g()\n{error}\n'


def logged(error, after_s=5, **fields):
    """Return a line of a log, whose time `check_log` fills in."""
    return json.dumps({"event": "work failed", "exception": plain(error), "timestamp": f"<{after_s}>"} | fields) + "\n"


def with_times(text):
    now = datetime.now(UTC)
    return re.sub(r"<(\d+)>", lambda match: (now + timedelta(seconds=int(match[1]))).isoformat(), text)


def check_log(tmp_path, text, fault="kill", node="n1"):
    """Check a run in which n1 logs `text`, and then loses its directory."""
    log, path = tmp_path / "node.log", tmp_path / "history.jsonl"
    log.write_text(with_times(logged("ValueError: before the run")))
    cluster = Mock(LocalCluster, nodes=["n1"], layout=Mock(log_path=lambda _: log))
    with Recorder(path, make_header(1, {"loads": ["kv", "blob"]}, {})) as recorder, NodeLogs(cluster, recorder):
        recorder.record_fault("invoke", fault, node=node)
        with log.open("a") as file:
            file.write(with_times(text))
        log.unlink()
    return check_history(read_history(path), path)


@pytest.mark.parametrize(("rotations", "result"), [(1, "violated"), (2, "undecided")])
async def test_a_rotation_hides_no_exception_unnoticed(tmp_path, rotations, result):
    log, path = tmp_path / "node.log", tmp_path / "history.jsonl"
    cluster = Mock(LocalCluster, nodes=["n1"], layout=Mock(log_path=lambda _: log))
    header = make_header(1, {"loads": ["kv", "blob"]}, {})
    with log.open("ab", buffering=0) as file, Recorder(path, header) as recorder, NodeLogs(cluster, recorder):
        file.write(with_times(logged("KeyError: 1")).encode())
        for _ in range(rotations):
            await rotate_if_large(log, file.fileno(), bytes_max=1)
    assert {row.name: row.result for row in check_history(read_history(path), path).guarantees}["nodes-clean"] == result


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("", "held"),
        (logged("KeyError: 1"), "violated"),
        ("Task exception was never retrieved\n" + plain("AssertionError"), "violated"),
        (logged("tenfold.cluster.ports.DiskFull: No space left on device (fault 1)"), "held"),
        (logged("tenfold.cluster.errors.Unreachable: no leader"), "held"),
        (plain("TimeoutError") + plain("KeyError: 1"), "violated"),
    ],
    ids=["nothing", "bug", "plain text", "injected", "no leader", "second"],
)
def test_only_an_unexpected_exception_is_a_violation(tmp_path, text, result):
    assert {row.name: row.result for row in check_log(tmp_path, text).guarantees}["nodes-clean"] == result


@pytest.mark.parametrize(
    ("fault", "node", "violations"),
    [("blob-file-deletion", "n1", 0), ("blob-file-deletion", "n2", 1), ("kill", "n1", 1)],
)
def test_a_missing_file_is_expected_only_on_a_damaged_node(tmp_path, fault, node, violations):
    assert len(check_log(tmp_path, logged("FileNotFoundError: a"), fault, node).violations) == violations


@pytest.mark.parametrize(
    ("error", "result"),
    [
        ("TimeoutError", "undecided"),
        ("tenfold.cluster.errors.Unreachable: no leader", "undecided"),
        ("tenfold.cluster.errors.VersionMismatch: found 3", "violated"),
        ("tenfold.cluster.ports.DiskFull: No space left on device (fault 1)", "held"),
    ],
)
def test_a_fault_explains_no_request_that_fails_long_after_it(tmp_path, error, result):
    check = check_log(tmp_path, logged(error) + logged(error, after_s=600))
    (row,) = (row for row in check.guarantees if row.name == "nodes-clean")
    assert row.result == result
    assert result == "held" or re.search(r"first seen at 6\d\d\.", row.evidence)
    assert bool(check.violations) == (result == "violated")


@pytest.mark.parametrize(
    ("kind", "code", "after_kill", "after_dead_holder"),
    [
        ("UnknownOutcome", "INTERNAL", "violated", "violated"),
        ("InvalidArgument", None, "violated", "violated"),
        ("NameNotFound", "INVALID_ARGUMENT", "held", "violated"),
        ("TenfoldError", "CONDITION_FAILED", "held", "violated"),
        ("TenfoldError", "NOT_LEADER", "held", "undecided"),
        ("UnknownOutcome", "UNKNOWN_OUTCOME", "held", "undecided"),
        ("TenfoldError", None, "held", "undecided"),
    ],
)
def test_an_error_is_judged_by_its_code_and_by_the_faults_of_nodes(tmp_path, kind, code, after_kill, after_dead_holder):
    text = logged(f"tenfold.cluster.errors.{kind}: failed", code=code)
    assert result_of(tmp_path / "node", text, "kill", "n2") == after_kill
    assert result_of(tmp_path / "holder", text, "kill-holder", "holder-1") == after_dead_holder


def result_of(folder, text, fault, target):
    folder.mkdir()
    return next(row.result for row in check_log(folder, text, fault, target).guarantees if row.name == "nodes-clean")


def test_an_outage_does_not_hide_a_bug_from_the_same_line(tmp_path):
    lines = (logged("tenfold.cluster.errors.UnknownOutcome: x", code=code) for code in ("UNKNOWN_OUTCOME", "INTERNAL"))
    (violation,) = check_log(tmp_path, "".join(lines)).violations
    assert "UnknownOutcome: x (INTERNAL)" in violation


@pytest.mark.parametrize(("code", "result"), [("UNAVAILABLE", "held"), ("INTERNAL", "violated")])
def test_a_subclass_of_another_module_is_judged_by_its_code(tmp_path, code, result):
    text = logged("tenfold.client.blob.chunk_download.SilentHolders: n2 does not respond", code=code)
    assert result_of(tmp_path / "run", text, "kill", "n2") == result


@pytest.mark.parametrize("code", ["INTERNAL", "INVALID_ARGUMENT"])
@pytest.mark.parametrize(
    "error", ["tenfold.node.x.HandlerNotFound: x", "tenfold.cluster.errors.TenfoldError: 9, unknown to this node"]
)
def test_the_wording_of_an_error_excuses_nothing(tmp_path, error, code):
    assert result_of(tmp_path / "run", logged(error, code=code), "kill", "n2") == "violated"


def test_a_dead_client_explains_a_broken_connection(tmp_path):
    assert result_of(tmp_path / "run", logged("ConnectionResetError"), "kill-holder", "holder-1") == "held"


def test_the_damaged_files_of_another_node_explain_an_internal_error(tmp_path):
    text = logged("tenfold.cluster.errors.UnknownOutcome: failed", code="INTERNAL")
    assert result_of(tmp_path / "run", text, "corrupt", "n2") == "held"


@pytest.mark.parametrize(
    ("fault", "engine", "result"),
    [("blob-file-deletion", "blob", "held"), ("blob-file-deletion", "queue", "violated"), ("corrupt", "queue", "held")],
)
def test_damaged_blob_files_explain_no_error_of_another_service(tmp_path, fault, engine, result):
    text = logged("tenfold.cluster.errors.UnknownOutcome: failed", code="INTERNAL").replace("/blob/", f"/{engine}/")
    assert result_of(tmp_path / "run", text, fault, "n2") == result


CORRUPTION = "10 invoke corrupt, 11 ok corrupt, 12 invoke restart, 13 ok restart, 30 ok recovered"
REFILL = "10 invoke kill, 11 ok kill, 12 invoke restart, 13 ok restart, 14 invoke refill, 30 ok refill"


@pytest.mark.parametrize("steps", [CORRUPTION, REFILL, f"{CORRUPTION}, 59 invoke kill"])
@pytest.mark.parametrize(
    ("logged_s", "quarantined", "result"),
    [
        (9, "", "violated"),
        (13, "", "held"),
        (35, "", "held"),
        (60, "", "violated"),
        (60, "n2", "held"),
        (60, "n3", "violated"),
    ],
)
def test_damage_explains_an_internal_error_only_until_it_is_repaired(steps, logged_s, quarantined, result):
    assert result_of_internal_error(steps, logged_s, quarantined) == result


@pytest.mark.parametrize(("service", "result"), [("blob", "held"), ("queue", "violated")])
def test_damaged_blob_files_do_not_revive_the_excuse_of_a_repaired_log(service, result):
    steps = f"{CORRUPTION}, 58 invoke blob-file-deletion, 59 ok blob-file-deletion"
    assert result_of_internal_error(steps, 60, service=service) == result


def result_of_internal_error(steps, logged_s, quarantined="", service=""):
    words = (step.split() for step in steps.split(", "))
    faults = [Event(0, int(second) * 10**9, NEMESIS, kind, name, node="n2") for second, kind, name in words]
    history = History(make_header(1, {}, {}), [], faults, 90 * 10**9)
    at = partial(Event, 0, 90 * 10**9, CLUSTER, occurred_ns=logged_s * 10**9)
    history.cluster_events = [
        at("info", "exception", node="n1", value=plain("tenfold.cluster.errors.UnknownOutcome: x"), error="INTERNAL"),
        at("info", "quarantined", node=quarantined),
        at("ok", "log-read", node="n1"),
    ]
    (row,), _ = check_exceptions(history, lambda package: service)
    return row.result


@pytest.mark.parametrize(
    ("error", "result"),
    [
        ("OSError: [Errno 24] Too many open files", "undecided"),
        ("FileNotFoundError: [Errno 2] No such file", "violated"),
    ],
)
def test_a_kill_explains_neither_a_missing_file_nor_too_many_open_ones(tmp_path, error, result):
    assert result_of(tmp_path / "run", logged(error), "kill", "n1") == result


def test_the_service_that_raised_gets_the_violation(tmp_path):
    check = check_log(tmp_path, logged("KeyError: 1") * 58)
    (violation,) = check.violations
    assert violation.startswith('n1 logged an unexpected KeyError: 1 at node/engines/blob/repair.py:7, as "work f')
    assert [name for name, load in check.result.loads.items() if load.verdict == "violation"] == ["blob"]


def test_a_crash_has_the_time_at_which_it_was_logged(tmp_path):
    crash, exception = check_log(tmp_path, logged("KeyError: 1").replace("work failed", NODE_CRASHED)).witnesses()
    assert crash.seen_ns == pytest.approx(exception.seen_ns, abs=1e9)


@pytest.mark.parametrize("text", [plain("KeyError"), 'Fatal Python error: Aborted\n"node/__main__.py", line 1 in f'])
def test_a_finding_without_a_time_points_at_no_particular_fault(tmp_path, text):
    assert [witness.seen_ns for witness in check_log(tmp_path, text).witnesses()] == [None]


def test_the_last_of_a_chain_and_the_members_of_a_group_count():
    def raised(error, cause=None):
        with pytest.raises(type(error)):
            raise error from cause
        return error

    chain = raised(KeyError(), raised(TimeoutError("two\nlines")))
    group = raised(ExceptionGroup("both", [chain, raised(OSError())]))
    for error, types in ((chain, ["KeyError"]), (group, ["KeyError", "OSError"])):
        assert [found.type for found in parse_tracebacks("".join(traceback.format_exception(error)))] == types


def test_an_earlier_history_is_not_judged_and_only_the_name_requires_the_guarantee():
    def rows(*require):
        history = History(make_header(1, {"require": require}, {}), [], [], 0)
        return [row for row in check_history(history, Path()).guarantees if row.name == "nodes-clean"]

    assert not rows("all", "cluster")
    assert not unmet_requirements(rows("nodes-clean"), ["cluster"])
    assert unmet_requirements(rows("nodes-clean"), ["nodes-clean"]) and unmet_requirements(rows("nodes-clean"), ["all"])
