"""`tenfold bench quorums`: its checkers on small histories, each mechanism's effect, and the closed form."""

import json

import pytest

from tenfold.bench.cli import app
from tenfold.bench.studies.quorums import anomalies
from tenfold.bench.studies.quorums.leaderless import LeaderlessNode
from tenfold.bench.studies.quorums.results import RAFT, Results, Row, StalenessRow, summarize
from tenfold.bench.studies.quorums.scenarios import SCENARIOS, Experiment
from tenfold.bench.studies.quorums.settings import Quorums, Settings
from tenfold.bench.studies.quorums.staleness import Staleness, measure_staleness
from tenfold.bench.studies.quorums.stores import LeaderlessStore, RaftStore
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.history import Operation
from tenfold.client.cli.output import run_app

MAJORITY = Quorums(3, 2, 2)
SCENARIO = {scenario.name: scenario for scenario in SCENARIOS}


def put(value, start, end, version=None):
    """Without a version, the outcome is unknown."""
    return Operation(start, "put", "k", "ok" if version else "info", start, end, start, end, value, version)


def get(value, start, end, version=1, final=False):
    return Operation(start, "get", "k", "ok", start, end, start, end, value, version, final=final)


@pytest.mark.parametrize(
    ("history", "stale", "verdict"),
    [
        ([put("a", 0, 1, 1), put("b", 2, 3, 2), get("b", 4, 5)], 0, "ok"),
        ([put("a", 0, 1, 1), put("b", 2, 3, 2), get("a", 4, 5)], 1, "violation"),
        ([put("a", 0, 1, 1), get(None, 2, 3)], 1, "violation"),
        ([put("a", 0, 1, 1), put("b", 2, 5, 2), get("a", 3, 4)], 0, "ok"),
        ([put("a", 0, 2, 1), put("b", 1, 3, 2), get("a", 4, 5)], 0, "ok"),
        # Timestamps against the order of the writes are no violation until a read shows it.
        ([put("a", 0, 1, 2), put("b", 2, 3, 1)], 0, "ok"),
        # A put of unknown outcome may take effect long after its timeout, but only once.
        ([put("a", 0, 1), put("b", 2, 3, 2), get("b", 4, 5), get("a", 6, 7)], 0, "ok"),
        ([put("a", 0, 1, 1), put("b", 2, 3), get("b", 4, 5), get("a", 6, 7)], 0, "violation"),
        ([get("a", 0, 1), put("a", 2, 3)], 0, "violation"),
    ],
)
def test_stale_reads_and_linearizability_of_small_histories(history, stale, verdict):
    assert (anomalies.count_stale_reads(history), anomalies.check_linearizable(history)) == (stale, verdict)


@pytest.mark.parametrize(
    ("history", "lost"),
    [
        ([put("a", 0, 1, 1), put("b", 2, 3, 2), get("b", 8, 9, 2, final=True)], 0),
        ([put("a", 0, 1, 1), put("b", 2, 3, 2), get("a", 8, 9, 1, final=True)], 1),
        ([put("a", 0, 1, 2), put("b", 2, 3, 1), get("a", 8, 9, 2, final=True)], 1),
        ([put("a", 0, 2, 2), put("b", 1, 3, 1), get("a", 8, 9, 2, final=True)], 0),
        ([put("a", 0, 1, 1), put("b", 2, 3), get("a", 8, 9, 1, final=True)], 0),
    ],
)
def test_lost_writes_of_small_histories(history, lost):
    assert anomalies.count_lost_writes(history) == lost


def test_an_anomaly_of_raft_or_a_deviation_from_the_closed_form_fails_the_benchmark():
    row = Row("healthy", RAFT, *[None] * 9, 10, 0, 10, 0, Verdict.OK)
    near, far = (Staleness(Quorums(3, 1, 1), 900, stale) for stale in (620, 700))
    results = Results(None, [row, row._replace(store="R=1 W=1", lost_writes=1)], None, [StalenessRow(near, far)])
    assert results.describe_failure() == ""
    assert "Raft broke" in results._replace(rows=[row._replace(lost_writes=1)]).describe_failure()
    assert "closed form" in results._replace(staleness=[StalenessRow(far, near)]).describe_failure()


@pytest.mark.parametrize(
    "arguments", [("--replicas", "4"), ("--read-quorum", "4"), ("--write-quorum", "0"), ("--seconds", "nan")]
)
def test_a_bad_option_is_named_and_nothing_is_written(capsys, tmp_path, arguments):
    assert run_app(app, ["quorums", "--out", str(tmp_path / "out"), *arguments], name="tenfold bench") == 64
    assert f"{arguments[0]}: must be" in capsys.readouterr().err and not list(tmp_path.iterdir())


def observe(quorums, scenario, seconds=1.0):
    store = LeaderlessStore(1, quorums) if quorums else RaftStore(1, 3)
    return Experiment(store, SCENARIO[scenario], Settings(1, seconds, MAJORITY, 100, 0)).run()


def row_of(quorums, scenario, seconds=1.0):
    return summarize(SCENARIO[scenario], "", observe(quorums, scenario, seconds))


@pytest.mark.long
@pytest.mark.parametrize(
    ("n", "r", "w", "expected"), [(3, 1, 1, 2 / 3), (3, 2, 1, 1 / 3), (5, 2, 2, 0.3), (3, 2, 2, 0)]
)
def test_staleness_agrees_with_the_closed_form(n, r, w, expected):
    staleness = measure_staleness(Quorums(n, r, w, random_writes=True), trials=1000, seed=2)
    assert staleness.predicted == pytest.approx(expected)
    assert staleness.measured == pytest.approx(expected, abs=0.045 if expected else 0)  # three standard errors
    assert staleness.agrees


@pytest.mark.long
def test_overlapping_quorums_are_not_linearizable_without_read_repair():
    operations = observe(MAJORITY, "slow-links", seconds=3.0).operations
    assert anomalies.count_stale_reads(operations) == 0 and all(each.type == "ok" for each in operations)
    witness = anomalies.find_witness(operations).operations
    new_read, old_read = (each for each in witness if not each.is_write)
    new_put = next(each for each in witness if each.is_write and each.value == new_read.value)
    assert len(witness) <= 4 and old_read is witness[-1] and old_read.version < new_read.version
    assert new_read.completed < old_read.invoked < new_put.completed
    assert row_of(MAJORITY._replace(read_repair=True), "slow-links", seconds=3.0).linearizability is Verdict.OK


@pytest.mark.long
def test_in_a_partition_only_small_and_sloppy_quorums_answer_the_minority():
    raft, strict = row_of(None, "lost-node", seconds=3.0), row_of(MAJORITY, "lost-node")
    for row in (raft, strict):
        assert (row.minority_puts_answered, row.minority_gets_answered, row.stale_reads, row.lost_writes) == (0,) * 4
    assert 0 < raft.majority_puts_answered < strict.majority_puts_answered == 1
    assert raft.linearizability is Verdict.OK
    weak, sloppy = row_of(Quorums(3, 1, 1), "lost-node"), row_of(MAJORITY._replace(sloppy=True), "lost-node")
    for row in (weak, sloppy):
        assert row.minority_puts_answered == 1 and row.stale_reads > 0
    assert weak.lost_writes > sloppy.lost_writes == 0


@pytest.mark.long
def test_it_is_the_handoff_that_saves_the_writes_of_a_sloppy_quorum(monkeypatch):
    async def keep_hints(node):
        pass

    monkeypatch.setattr(LeaderlessNode, "_hand_off", keep_hints)
    assert row_of(MAJORITY._replace(sloppy=True), "lost-node").lost_writes > 0


@pytest.mark.long
def test_a_skewed_clock_loses_writes_of_any_quorum_and_none_of_raft():
    everyone = Quorums(3, 3, 3, read_repair=True)
    assert row_of(everyone, "clock-skew").lost_writes > 0
    assert row_of(everyone, "healthy").lost_writes == row_of(None, "clock-skew").lost_writes == 0


@pytest.mark.extended
def test_the_command_reports_every_store_in_every_scenario(capsys, tmp_path):
    assert run_app(app, ["quorums", "--quick", "--json", "--out", str(tmp_path)], name="tenfold bench") == 0
    document = json.loads(capsys.readouterr().out)
    assert document["simulated"] and len({(row["scenario"], row["store"]) for row in document["rows"]}) == 30
    assert document["witness"]["scenario"] == "slow-links" and all(row["agrees"] for row in document["staleness"])
    for name in ("quorums.html", "quorums.txt"):
        assert "no service of Tenfold uses" in (tmp_path / name).read_text()
