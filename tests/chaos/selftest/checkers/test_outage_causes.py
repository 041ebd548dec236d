"""An outage gets a cause only from the recorded faults, voters and leaders. The histories here count in seconds."""

import json

import pytest

from tenfold.chaos.cli import app
from tenfold.chaos.selftest.checkers.outage_causes import explain_outages
from tenfold.chaos.selftest.checkers.shard_health import assess_shard
from tenfold.chaos.selftest.history import CLUSTER, NEMESIS, Event, History, LockFacts, Operation, Recorder, make_header
from tenfold.chaos.selftest.report.outage_lines import outage_lines
from tenfold.chaos.selftest.report.summary import format_summary
from tenfold.chaos.selftest.verdict import check_history
from tenfold.client.cli.output import run_app
from tests.chaos.base.report.reports import ReportReader, write_both

NODES = ["n1", "n2", "n3", "n4", "n5"]
THREE = {"1": ["n1", "n2", "n3"], "2": ["n1", "n4", "n5"]}
FIVE = {"1": NODES, "2": NODES}
UNDO = {"kill": "restart", "down": "restart", "pause": "resume", "disk-full": "make-room"}
UNDO |= dict.fromkeys(("slow-disk", "latency"), "speed-up")


def ns(seconds):
    return round(seconds * 1e9)


def wait(start_s, end_s, shard=1, outcome="ok", **fields):
    return Operation(1, "get", "k", outcome, 0, 1, ns(start_s), ns(end_s), version=0, shard=shard, **fields)


def fault(name, nodes, start_s, end_s, **fields):
    steps = [(start_s, name), (end_s, UNDO.get(name, "join"))]
    return [
        Event(0, ns(time_s), NEMESIS, phase, step, node=node, **fields)
        for time_s, step in steps
        for phase in ("invoke", "ok")
        for node in nodes.split()
    ]


def cut(side, start_s, end_s):
    links = [(node, peer) for node in side.split() for peer in NODES if peer not in side]
    return fault("partition", side, start_s, end_s, links=links)


def led(node, since_s, term, shard=1):
    return Event(0, ns(19), CLUSTER, "ok", "led", node=node, shard=shard, term=term, occurred_ns=ns(since_s))


def won(node, at_s, term, cause):
    return Event(0, ns(19), CLUSTER, "ok", "campaign", node=node, shard=1, term=term, value=cause, occurred_ns=ns(at_s))


def starved(start_s, end_s, node=None):
    return Event(0, ns(19), CLUSTER, "info", "starved", node=node, occurred_ns=ns(start_s), until_ns=ns(end_s))


def history(requests, faults=(), events=(), replicas=THREE, **options):
    """Return 20 s in which n1 leads both shards at first."""
    cluster = {"nodes": NODES, "shards": 2, "replicas": replicas, "election_timeout_s": 1.0}
    events = sorted([led("n1", 0, 1), led("n1", 0, 1, shard=2), *events], key=lambda event: event.time)
    faults = sorted(faults, key=lambda event: event.time)
    return History(make_header(1, options, cluster), requests, faults, ns(20), cluster_events=events)


def causes(*arguments, **keywords):
    return [(one.cause, one.shards, one.nodes) for one in explain_outages(history(*arguments, **keywords))]


def two_kills(**options):
    events = [led("n3", 10.3, 2), led("n4", 2.6, 2, shard=2)]
    return history([wait(2, 10.4), wait(2.1, 2.7, shard=2)], fault("kill", "n1 n2", 2, 10, entry=0), events, **options)


def test_two_kills_cost_one_shard_its_majority_and_the_other_an_election():
    assert outage_lines(explain_outages(two_kills())) == [
        "at 2.0 s, shard 1 had no majority for 8.4 s, because n1 and n2 were down",
        "at 2.1 s, shard 2 had no leader for 600 ms, because n1 was down; n4 was elected",
    ]


def test_with_five_replicas_the_same_kills_cause_only_an_election():
    requests, events = [wait(2, 2.3), wait(2, 2.4, shard=2)], [led("n3", 2.2, 2), led("n4", 2.3, 2, shard=2)]
    outages = explain_outages(history(requests, fault("kill", "n1 n2", 2, 10), events, FIVE))
    assert [(one.shards, one.duration_s) for one in outages] == [([1], 0.3), ([2], 0.4)]
    assert outage_lines(outages) == ["at 2.0 s, shards 1 and 2 had no leader for up to 400 ms, because n1 was down"]


@pytest.mark.parametrize(
    ("faults", "events", "cause", "nodes"),
    [
        (cut("n1", 2, 9), [led("n2", 4, 2)], "election", ["n1"]),
        (fault("pause", "n1", 2, 4), [], "election", ["n1"]),
        ([], [led("n2", 4, 2), won("n2", 4, 2, "pre-vote")], "election", ["n1"]),
        ([], [led("n2", 4, 2), won("n2", 4, 2, "transfer")], "unexplained", []),
        ([], [led("n2", 4, 2)], "unexplained", []),
        ([*fault("kill", "n2", 1, 4), *cut("n3", 2, 4)], [], "no-majority", ["n2", "n3"]),
        (fault("disk-full", "n2 n3", 2, 4), [], "no-majority", ["n2", "n3"]),
        (fault("client-partition", "n1", 2, 9), [], "clients-cut-off", ["n1"]),
        (fault("client-partition", "n2", 2, 9), [], "unexplained", []),
        (fault("kill", "n2", 2, 9), [], "unexplained", []),
        (fault("kill", "n4 n5", 2, 9), [], "unexplained", []),
        (cut("n1 n2", 2, 9), [], "unexplained", []),
        (fault("slow-disk", "n1", 2, 9, delay_ms=700), [], "slow-disk", ["n1"]),
        (fault("latency", "n2 n3", 2, 9, delay_ms=700), [], "slow-link", ["n2", "n3"]),
        ([*fault("kill", "n3", 1, 9), *fault("latency", "n2", 2, 9, delay_ms=700)], [], "slow-link", ["n2"]),
        (fault("bandwidth", "n1", 2, 9, delay_ms=4000), [], "slow-link", ["n1"]),
        (fault("loss", "n1", 2, 9, delay_ms=1400), [won("n2", 4, 2, "pre-vote")], "slow-link", ["n1"]),
        (fault("loss", "n2", 2, 9, delay_ms=1400), [], "unexplained", []),
        (fault("slow-disk", "n2", 2, 9, delay_ms=700), [], "unexplained", []),
        (fault("slow-disk", "n1", 2, 9, delay_ms=20), [], "unexplained", []),
        (fault("slow-disk", "n1", 2, 9, delay_ms=700), [won("n2", 4, 2, "pre-vote")], "slow-disk", ["n1"]),
        ([], [starved(2.5, 3.7, "n1")], "overload", ["n1"]),
        ([], [Event(0, ns(4), CLUSTER, "info", "contended", node="n1", occurred_ns=ns(2))], "overload", ["n1"]),
        ([], [starved(2, 4, "n2"), starved(2, 4, "n3")], "overload", ["n2", "n3"]),
        (fault("kill", "n3", 1, 9), [starved(2, 4, "n2")], "overload", ["n2"]),
        ([], [starved(2, 4, "n2"), starved(2, 4, "n4"), starved(2, 4, "n5")], "unexplained", []),
        ([], [starved(2, 4), won("n2", 4, 2, "pre-vote")], "overload", []),
        ([], [starved(1, 2.5), starved(4.1, 9, "n1")], "unexplained", []),
        (fault("kill", "n1", 2, 9), [starved(0, 9), led("n2", 4, 2)], "election", ["n1"]),
        (fault("kill", "n1 n2", 0.5, 1.9), [led("n3", 1.95, 2)], "unexplained", []),
    ],
    ids=[
        "the leader is cut off",
        "the leader returns before an election",
        "an election without a fault",
        "a planned transfer",
        "a change of leader that may have been a transfer",
        "one is down and one is cut off",
        "two disks are full",
        "clients cannot reach the leader",
        "clients cannot reach a follower",
        "a follower is down",
        "other nodes are down",
        "the leader keeps a majority on the smaller side",
        "the leader has a slow disk",
        "a majority has slow links",
        "the only follower that is left has slow links",
        "the leader has narrow links",
        "a leader with lossy links is replaced",
        "one follower has lossy links",
        "one follower has a slow disk",
        "the delay is too small",
        "a slow leader is replaced",
        "a node is starved",
        "the leader waits for a CPU",
        "both followers are starved",
        "the only follower that is left is starved",
        "the leader stalls while nodes that it does not need are starved",
        "a leader is replaced on a busy host",
        "the host was busy mostly at other times",
        "a kill on a busy host",
        "the majority had returned",
    ],
)
def test_the_cause_of_a_wait(faults, events, cause, nodes):
    assert causes([wait(2, 4.1)], faults, events) == [(cause, [1], nodes)]


@pytest.mark.parametrize(
    ("note", "cause"),
    [("No node answered through the forwarded port.", "clients-cut-off"), ("It led 1 shard.", "no-majority")],
)
def test_nodes_behind_a_closed_port_are_not_said_to_be_down(note, cause):
    """The note is spelled out, because stored histories contain it."""
    assert causes([wait(2, 9)], fault("down", "n1 n2 n3", 2, 9, note=note)) == [(cause, [1], ["n1", "n2", "n3"])]


def test_a_short_election_does_not_explain_a_long_stall():
    (outage,) = explain_outages(history([wait(2, 12)], fault("kill", "n1", 2, 15), [led("n2", 2.5, 2)]))
    assert outage.cause == "unexplained" and "only 500 ms of that is explained, when n1 was down" in outage.description


def test_an_election_explains_no_stall_after_the_shard_has_answered_again():
    found = causes([wait(2, 3.5), wait(4, 4.8)], fault("kill", "n1", 2, 15), [led("n2", 5, 2)])
    assert found == [("election", [1], ["n1"]), ("unexplained", [1], [])]


def test_an_election_lasts_until_its_campaign_is_won():
    campaign = won("n2", 2.1, 2, "pre-vote")
    campaign.until_ns = ns(4.4)
    (outage,) = explain_outages(history([wait(2, 4.5)], fault("kill", "n1", 2, 15), [campaign]))
    assert outage.description == "shard 1 had no leader for 2.5 s, because n1 was down; n2 was elected"


def test_an_election_explains_only_as_long_as_one_may_take():
    assert causes([wait(2, 17)], fault("kill", "n1", 2, 18), [led("n2", 17, 2)]) == [("unexplained", [1], [])]


@pytest.mark.parametrize(
    ("elected_s", "text"),
    [
        (2.5, "no leader for 500 ms, because n1 was down; n2 was elected, but requests waited 3.0 s"),
        (3.8, "no leader for 3.0 s (including 1.2 s to resume), because n1 was down; n2 was elected"),
    ],
)
def test_a_wait_after_the_election_is_not_passed_off_as_a_part_of_it(elected_s, text):
    (outage,) = explain_outages(history([wait(2, 5)], fault("kill", "n1", 2, 18), [led("n2", elected_s, 2)]))
    assert outage.description == f"shard 1 had {text}"


@pytest.mark.parametrize(("end_s", "expected"), [(2.8, ("election", [], ["n1"])), (4.5, ("unexplained", [], []))])
def test_a_request_without_a_shard_is_explained_only_if_it_ends_with_the_election(end_s, expected):
    events = [led("n2", 2.5, 2), led("n4", 1, 2, shard=2)]
    assert causes([wait(2, end_s, shard=None)], fault("kill", "n1", 2, 18), events) == [expected]


def test_clients_that_the_experiment_holds_back_do_not_wait_for_a_disk():
    faults = fault("stalled-disk", "n1", 2, 18)
    faults[1].time = ns(4)  # The disk hangs only from then on.
    (outage,) = explain_outages(history([wait(2.4, 3.7)], faults))
    assert outage.description == "clients could not reach shard 1 for 1.3 s, because the next fault needed idle shards"


def test_the_voters_are_those_of_the_time():
    moved = Event(0, ns(1), CLUSTER, "ok", "voters", shard=1, voters=[["n1", "n4", "n5"]])
    assert causes([wait(2, 9)], fault("kill", "n2 n3", 2, 9), [moved]) == [("unexplained", [1], [])]
    assert causes([wait(2, 9)], fault("kill", "n4 n5", 2, 9), [moved]) == [("no-majority", [1], ["n4", "n5"])]


def test_the_canary_shows_a_lost_majority_that_no_workload_met(tmp_path):
    canary = Event(0, ns(9), CLUSTER, "ok", "canary", shard=2, occurred_ns=ns(2.5), voters=[THREE["2"]])
    check = check_history(history([wait(0, 0.1)], fault("kill", "n4 n5", 2, 9), [canary]), tmp_path)
    assert [(outage.cause, outage.shards) for outage in check.outages] == [("no-majority", [2])]
    assert check.result.max_unavailable_ms == 6500


def test_waiting_for_a_lock_and_being_refused_are_no_outage(tmp_path):
    acquire = wait(1, 9, lock_request=LockFacts(wait_ms=10_000))
    requests = [acquire, wait(3, 3.01, outcome="fail", error="LOCK_HELD")]
    check = check_history(history(requests, fault("kill", "n2", 2, 8)), tmp_path)
    assert (check.outages, check.result.max_unavailable_ms) == ([], 10)


@pytest.mark.parametrize(("error", "count"), [("UNKNOWN_OUTCOME", 0), ("UNAVAILABLE", 1)])
def test_a_write_that_its_caller_abandons_at_once_begins_no_outage(error, count):
    requests = [wait(3, 3.01, outcome="info", error=error), wait(3.9, 3.91)]
    assert len(causes(requests, fault("kill", "n2", 2, 8))) == count


def test_unexplained_outages_do_not_hide_those_of_faults():
    requests = [wait(2, 2.3), *(wait(start_s, start_s + 1) for start_s in (10, 12, 14, 16)), wait(17.5, 19.5)]
    outages = explain_outages(history(requests, fault("kill", "n1", 2, 3), [led("n2", 2.2, 2)]))
    assert outage_lines(outages, 3) == [
        "at 2.0 s, shard 1 had no leader for 300 ms, because n1 was down; n2 was elected",
        "at 17.5 s, shard 1 answered nothing for 2.0 s; no fault explains it",
        "4 more outages of up to 1.0 s: 4 unexplained",
    ]


def test_the_terminal_and_the_page_begin_with_the_settings_and_the_cause(tmp_path):
    run = two_kills(zones=["a", "b"], topology={"round_trips": [{"zone": "a", "other": "b", "ms": 30}]})
    check = check_history(run, tmp_path)
    write_both(tmp_path, run, check)
    top = ReportReader(tmp_path / "report.html").text.partition("What the clients experienced")[0]
    assert "kill of n1 and n2 at 2.0 s for 8.0 s" in top and "Services" not in top
    assert "faults of nodes         kill of n1 and n2" in format_summary(check) and check.result.faults == 1
    for text in (format_summary(check), top):
        assert "5 nodes, 3 replicas, 2 shards, zones a b, round trips a:b=30ms, election timeout 1 s" in text
        assert "shard 1 had no majority for 8.4 s, because n1 and n2 were down" in text


def test_json_has_the_outages(tmp_path, capsys):
    times_ns = iter(map(ns, (0, 1.9, 2, 2, 5, 5, 5.1)))
    with Recorder(tmp_path / "history.jsonl", history([]).header, lambda: next(times_ns)) as recorder:
        recorder.record(1, "invoke", "get", key="k", shard=1)
        for step in ("kill", "restart"):
            for node in ("n1", "n2"):
                recorder.record_fault("invoke", step, node=node)
        recorder.record(1, "ok", "get", key="k", version=0)
    run_app(app, ["check", str(tmp_path / "history.jsonl"), "--json"])
    (outage,) = json.loads(capsys.readouterr().out)["outages"]
    expected = {"start_s": 1.9, "duration_s": 3.2, "shards": [1], "nodes": ["n1", "n2"], "cause": "no-majority"}
    assert outage.items() >= expected.items()


def test_the_untouched_one_of_two_survivors_is_not_blamed_for_a_partition():
    faults = [*fault("kill", "n1 n4 n5", 2, 10), *cut("n3", 2, 10)]
    assert causes([wait(2, 10.4)], faults, [led("n2", 10.3, 2)]) == [("no-majority", [1], ["n1", "n3"])]


def test_one_broken_link_leaves_a_majority():
    assert assess_shard([THREE["1"]], {}, {"n1": ["n2"], "n2": ["n1"]}, "cut off") == (True, {})


@pytest.mark.parametrize(("kind", "advises_kills"), [("kill", False), ("pause", True)])
def test_the_advice_does_not_ask_for_what_the_run_had(kind, advises_kills, tmp_path):
    run = history([wait(2, 10.4)], fault(kind, "n1 n2", 2, 10, entry=0), timeline=[{"kind": kind, "at_s": 2.0}])
    run.header.options["replicas"] = 3
    advice = next(row.evidence for row in check_history(run, tmp_path).guarantees if row.name == "cluster-available")
    assert ("add --faults kill" in advice) == advises_kills and "replicas" not in advice


def test_many_consecutive_shards_are_named_as_a_range():
    (line,) = outage_lines(explain_outages(history([wait(2, 4, shard=shard) for shard in range(1, 13)])))
    assert "shards 1 to 12 answered nothing for 2.0 s" in line


@pytest.mark.parametrize(
    ("requests", "cause"), [([wait(2.5, 2.6), wait(4, 5)], "unexplained"), ([wait(2.5, 10.1)], "no-majority")]
)
def test_a_moving_shard_that_answers_has_a_majority_in_its_old_voters(requests, cause):
    move = Event(0, ns(1), CLUSTER, "ok", "voters", shard=1, voters=[["n1", "n2", "n3"], ["n1", "n2", "n4"]])
    assert [found for found, _, _ in causes(requests, fault("kill", "n2 n4", 2, 10), [move])] == [cause]
