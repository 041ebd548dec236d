"""A guarantee holds only with an occasion, and a violation names the guarantee that it breaks."""

import itertools
import json

import pytest

from docs.generate.guarantees import HEADINGS_BY_WORKLOAD
from tenfold.chaos.cli import app
from tenfold.chaos.selftest.bugs import planted_node
from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS
from tenfold.chaos.selftest.history import PROBE, Recorder, make_header
from tenfold.chaos.selftest.scenarios.scenario import OnFailover, is_outage
from tenfold.chaos.selftest.service import scenarios_of
from tenfold.chaos.selftest.verdict import guarantees_of
from tenfold.client.cli.output import run_app
from tenfold.cluster.errors import Code, TenfoldError


@pytest.fixture
def check(tmp_path, capsys):
    """Runs `chaos check` on a write, a fault, events of probes, and a final read. Returns the exit code and output."""

    def run(*arguments, kind="kill", steps=(("ok", "kill"),), probes=(), healed="ok", is_read=True):
        path = tmp_path / "history.jsonl"
        path.unlink(missing_ok=True)
        with Recorder(path, make_header(1, {"faults": [kind]}, {}), itertools.count().__next__) as recorder:
            recorder.record(1, "invoke", "put", key="k", value="v")
            recorder.record(1, "ok", "put", key="k", version=1)
            for type, step in steps:
                recorder.record_fault(type, step, node="n1")
            for type, name, fields in probes:
                recorder.record(PROBE, type, name, **fields)
            recorder.record_fault(healed, "healed")
            if is_read:
                recorder.record(1, "invoke", "get", key="k", final=True)
                recorder.record(1, "ok", "get", key="k", final=True, value="v", version=1)
        return run_app(app, ["check", str(path), *arguments]), capsys.readouterr().out

    return run


def row(output, name):
    return next((row["result"], row["occasions"]) for row in json.loads(output)["guarantees"] if row["name"] == name)


@pytest.mark.parametrize(("fault", "durable"), [("kill", ("held", 1)), ("latency", ("not-exercised", 0))])
def test_durability_is_exercised_only_by_a_fault_that_puts_data_at_risk(check, fault, durable):
    code, output = check("--json", kind=fault, steps=[("ok", fault)])
    assert (code, row(output, "kv-durable")) == (0, durable)


@pytest.mark.parametrize(
    ("events", "code", "result"),
    [
        ([], 0, ("not-exercised", 0)),
        ([("info", {"note": "too slow"})], 0, ("not-exercised", 0)),
        ([("ok", {}), ("info", {"note": "too slow"}), ("ok", {})], 0, ("held", 2)),
        ([("ok", {}), ("info", {"note": "refused", "error": "CONDITION_FAILED"})], 2, ("undecided", 1)),
        ([("ok", {}), ("fail", {"note": "an old value"})], 1, ("violated", 1)),
    ],
)
def test_the_trials_of_a_probe_decide_its_guarantee(check, events, code, result):
    exit_code, output = check("--json", probes=[(type, "kv-linearizable", fields) for type, fields in events])
    assert (exit_code, row(output, "kv-linearizable")) == (code, result)
    assert json.loads(output)["linearizable"] == (code != 1)


@pytest.mark.parametrize(
    ("names", "code"), [("kv-durable", 0), ("kv-durable,kv-watched", 2), ("all", 2), ("lock-expires", 64)]
)
def test_a_required_guarantee_without_an_occasion_makes_the_verdict_unknown(check, names, code):
    assert check("--require", names)[0] == code


def test_writes_that_a_probe_lost_are_counted_although_the_cluster_never_healed(check):
    code, output = check("--json", probes=[("fail", "kv-durable", {"note": "lost", "lost_writes": 3})], healed="fail")
    assert (code, json.loads(output)["acknowledged_lost"], row(output, "kv-durable")[0]) == (1, 3, "violated")


def test_writes_that_were_not_read_back_are_never_called_kept(check):
    code, output = check(is_read=False, probes=[("ok", "kv-durable", {})])
    assert code == 2 and "1, 1 could not be read back" in output and "0 lost" not in output
    assert row(check("--json", is_read=False, probes=[("ok", "kv-durable", {})])[1], "kv-durable")[0] == "undecided"


def test_a_wipe_whose_repair_failed_is_not_said_to_have_never_run(check):
    code, output = check(kind="wipe", steps=[("ok", "kill"), ("invoke", "refill"), ("fail", "refill")], healed="fail")
    assert code == 2 and "never ran" not in output
    assert "wipe never ran: the run ended before its turn" in check(kind="wipe", steps=[], healed="fail")[1]


def test_every_guarantee_of_the_six_building_blocks_has_a_planted_bug():
    assert [
        name for name, guarantee in guarantees_of(HEADINGS_BY_WORKLOAD).items() if guarantee.bug not in ALL_BUGS
    ] == []


def test_a_node_that_would_outlive_its_parent_refuses_a_planted_bug(tmp_path):
    with pytest.raises(SystemExit, match="only in the temporary cluster"):
        planted_node.main(
            [*planted_node.wrapper_for("commits-alone")[2:], "-m", "tenfold.node", "--dir", str(tmp_path)]
        )


@pytest.mark.parametrize(
    ("code", "message", "is_excused"),
    [
        (Code.DEADLINE_EXCEEDED, "", True),
        (Code.INVALID_ARGUMENT, "cache: CLUSTERDOWN no leader", True),
        (Code.INVALID_ARGUMENT, "cache: ERR no such key", False),
        (Code.INVALID_CURSOR, "", False),
        (Code.INTERNAL, "", False),
    ],
)
def test_only_an_outage_excuses_the_error_of_a_probe(code, message, is_excused):
    assert is_outage(TenfoldError(code, message)) == is_excused


def test_require_all_leaves_out_no_guarantee(check):
    staged = [("ok", probe.name, {}) for probe in scenarios_of(["kv"]) if isinstance(probe.trigger, OnFailover)]
    code, output = check("--require", "all", probes=staged)
    assert code == 2 and "kv-swept is required" in output
