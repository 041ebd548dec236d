"""What a run says about a server follows from its requests, and is never `ok` unless they show it."""

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from tenfold.cluster.faults.hits import Hit
from tenfold.cluster.faults.journal import JournalEntry
from tenfold.cluster.telemetry import samples
from tenfold.extensions.explorer.chaos_test.command_faults import to_fault_records
from tenfold.extensions.explorer.chaos_test.http_result import HttpResult
from tenfold.extensions.explorer.chaos_test.injector import FaultRecord
from tenfold.extensions.explorer.chaos_test.measurement import Measurement
from tenfold.extensions.explorer.chaos_test.minimize import split_into_parts
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.primaries import PrimaryTerm
from tenfold.extensions.explorer.chaos_test.reports import Report
from tenfold.extensions.explorer.chaos_test.request_log import HttpRecord
from tenfold.extensions.explorer.chaos_test.sampling import Traffic
from tenfold.extensions.explorer.runtime.experiment import Experiment, Fault, Process
from tenfold.extensions.explorer.runtime.load import Expectations, Load, RequestTemplate
from tenfold.extensions.explorer.runtime.process_run import ProcessRun
from tenfold.extensions.explorer.serving.exchange import NoReply
from tests.chaos.base.report.reports import ReportReader

KILL = Fault("kill", "primary", at_s=5, for_s=5)
EXPECTED = Expectations(error_percent=5, latencies_s={99: 3}, recovery_s=10)
FAILOVER = (PrimaryTerm("n1", 0), PrimaryTerm("n2", 6.5))


def requests(end_s=20, failing=(0, 0), stalled=(0, 0), status=200, route="GET /"):
    """Return ten requests a second. Those that start in `failing` get a 500, and those in `stalled` await its end."""
    records = []
    for start_s in (tenth / 10 for tenth in range(round(10 * end_s))):
        if failing[0] <= start_s < failing[1]:
            records.append(HttpRecord("web", route, start_s, start_s + 0.01, 500, "status 500"))
        else:
            is_stalled = stalled[0] <= start_s < stalled[1]
            records.append(HttpRecord("web", route, start_s, stalled[1] if is_stalled else start_s + 0.01, status))
    return records


def held_up(records, start_s, end_s):
    """Return the requests as a load measures them whose own process stands still for a period."""

    def delayed(record):
        if record.end_s < start_s or record.start_s >= end_s:
            return record
        lateness_s = end_s - record.start_s if record.start_s >= start_s else 0
        return record._replace(end_s=max(record.end_s, end_s + 0.01), lateness_s=lateness_s)

    return list(map(delayed, records))


def sample(time_s, leader="n3", p99_s=0.01):
    replicas = tuple(samples.ReplicaSample(node, "voter", "", 0, 0) for node in ("n1", "n2", "n3"))
    traffic = (samples.Traffic("redis", "", 1, 0, 1, 0, p99_s, p99_s),)
    return samples.Sample(time_s, 1, (), (samples.ShardSample(1, leader, 1, 0, replicas),), traffic, (), ())


def kill(node, start_s=5, end_s=10, **fields):
    return FaultRecord(KILL, KILL, node, start_s, end_s, nodes=(node,), **fields)


def outcome(records, expected=EXPECTED, faults=None, shortfall=None, services=("postgres", "redis"), **fields):
    """Return a run in which n1, the primary, is killed from 5 s to 10 s. With None for `records`, it has no server."""
    faults = [kill("n1")] if faults is None else faults
    experiment = Experiment("test", Path(), 1, timeline=tuple({fault.request: None for fault in faults}))
    http = None
    if records is not None:
        processes = {"web": Process("serve", serves="APP_URL")}
        experiment = replace(experiment, processes=processes, load=Load(10, (), ("web",)), expectations=expected)
        http = HttpResult(
            experiment, records, [period for fault in faults for period in fault.active_periods], shortfall
        )
    fields = {"primaries": FAILOVER, "samples": [sample(1), sample(6)], **fields}
    return Outcome(experiment, 0, 20, faults, traffic=Traffic(9, 9, 0, frozenset(services)), http=http, **fields)


TIMED_OUT = [HttpRecord("web", "GET /", 6, 7, 0, NoReply.CANCELLED)] * 5
LATE = HttpRecord("web", "GET /", 6, 10, 200)
NO_FAILOVER = {"faults": [kill("n2")], "primaries": FAILOVER[:1]}


@pytest.mark.parametrize(
    ("run", "verdict", "reason"),
    [
        (outcome(requests(failing=(5, 6))), "ok", "the expectations were met"),  # exactly 5%
        (outcome(requests(failing=(5, 6.1))), "violation", "web exceeded the limit of 5% for errors with 11 of 200"),
        (outcome(requests(failing=(5, 5.1)), Expectations(error_count=0)), "violation", "with 1 of 200"),
        (outcome(requests(stalled=(5, 8.5))), "violation", "for p99 with 3.3 s"),
        (outcome(requests(failing=(15.5, 15.6))), "violation", "for recovery with 10.5 s"),
        (outcome(requests(failing=(5, 99)), Expectations(recovery_s=10)), "violation", "at least 14.9 s"),
        (outcome(requests(9, failing=(5, 99)), Expectations(recovery_s=10)), "unknown", "seen to recover"),
        (outcome(requests(9, failing=(5, 99)), None), "unknown", "not seen to recover before the load ended"),
        (outcome(requests(failing=(5, 9)), None), "ok", "do not count without `expect`"),
        (outcome(requests() + TIMED_OUT), "unknown", "p99 of web could not be measured: too many requests timed"),
        (outcome(requests() + [LATE._replace(lateness_s=1.5)] * 5), "unknown", "sent requests late"),
        (outcome(requests() + [LATE._replace(lateness_s=0.5)] * 5), "violation", "for p99 with 4.0 s"),
        (outcome(held_up(requests(30), 24.005, 25.2)), "unknown", "20.2 s, but over the limit only because this host"),
        (outcome(held_up(requests(30, stalled=(23, 25.2)), 24.2, 25.2)), "violation", "for recovery with 20.2 s"),
        (outcome(held_up(requests(30), 7.005, 8.2), **NO_FAILOVER), "unknown", "no fault was seen to disturb"),
        (outcome(requests(4)), "unknown", "no request during any fault"),
        (outcome(requests(), faults=[]), "unknown", "recovery of web could not be measured: there was no fault"),
        (outcome([]), "unknown", "no HTTP request was sent"),
        (outcome(requests(status=404)), "unknown", "refused every request, the first with 404"),
        (outcome(requests(), shortfall="too slow"), "unknown", "too slow"),
        (outcome(requests(stalled=(5, 9)), shortfall="too slow"), "unknown", "too slow"),
        (outcome(requests(), **NO_FAILOVER), "unknown", "use `target: primary`"),
        (outcome(None, **NO_FAILOVER), "ok", "succeeded"),
        (outcome(requests(), faults=[kill("n3")]), "unknown", "no fault was seen to disturb"),
        (outcome(None, faults=[kill("n3")]), "ok", "succeeded"),  # It led a shard, which may hold the Redis keys.
        (outcome(None, faults=[kill("n3")], services=["postgres"]), "ok", "succeeded"),
    ],
)
def test_verdict(run, verdict, reason):
    assert (run.verdict, run.exit_code) == (verdict, {"ok": 0, "violation": 1, "unknown": 2}[verdict]), run.reason
    assert reason in run.reason


@pytest.mark.parametrize(
    ("run", "description"),
    [
        (outcome(None), "disturbed postgres (its primary; n2 took over after 1.5 s)"),
        (outcome(None, primaries=FAILOVER[:1]), "disturbed postgres (its primary, which did not change)"),
        (outcome(None, services=["redis"]), "disturbed none of the program's services"),
        (outcome(None, **NO_FAILOVER), "disturbed none of the program's services; the Postgres primary was on n1"),
        (outcome(None, faults=[kill("n2", connections=Counter(redis=2))]), "redis (the program had 2 connections"),
        (outcome(None, faults=[kill("n2"), kill("n3", 7)]), "postgres (at least half of a shard's nodes had"),
        (outcome(None, faults=[kill("n2"), kill("n3", 11, 12)]), "disturbed none"),
        (outcome(None, faults=[kill("n3")]), "was not seen to disturb redis"),
        (outcome(None, faults=[kill("n3")], samples=[sample(1), sample(6, "n1", 0.6)]), "took up to 600 ms"),
        (outcome(None, faults=[kill("n2")], samples=[sample(1), sample(6, "n3", 0.6)]), "disturbed none"),
        (outcome(requests(failing=(6, 7)), **NO_FAILOVER), "disturbed HTTP requests"),
        (outcome(requests(failing=(1, 7)), **NO_FAILOVER), "disturbed none"),
    ],
)
def test_a_fault_is_said_to_disturb_only_what_was_seen(run, description):
    assert description in run.impacts[0].describe()


@pytest.mark.parametrize(
    ("records", "fault_starts_s", "down_s", "recovery_s"),
    [
        (requests(), [5], 0, 0),
        (requests(failing=(5.2, 7)), [5], 1.71, 1.91),
        (requests(stalled=(4.9, 8)), [5], 3.1, 3),  # The first was in flight when the fault struck.
        (requests(stalled=(9.9, 12)), [5, 10], 2.1, 2),
        (requests(failing=(1, 2)), [5], 0.91, 0),
        (requests(failing=(5, 15))[::20], [5], 8.01, 9.01),  # One request in 2 s, of which five in a row fail.
        (requests(failing=(5, 9))[::20], [5, 7], 0.02, 1.01),
        (requests(failing=(5, 19.5)), [5], 14.41, None),
        (requests() + requests(6, failing=(5, 6), route="POST /"), [5], 0.91, None),  # That route was not tried again.
        ([record._replace(end_s=record.start_s + 1.5) for record in requests()], [5], 0, 0),  # It is always this slow.
    ],
)
def test_outages_and_recovery(records, fault_starts_s, down_s, recovery_s):
    measured = Measurement("web", records, fault_starts_s)
    assert (measured.down_s, measured.recovery_s) == pytest.approx((down_s, recovery_s))


def test_a_server_with_one_working_route_is_only_partly_down():
    run = outcome(requests(failing=(5, 7)) + requests(route="GET /cached"))
    assert run.http.headlines[0].startswith("web was partly down for 1.9 s: 20 of 400 requests failed")


def test_trouble_before_the_first_fault_is_pointed_out():
    overloaded = [record._replace(end_s=1.2 * record.start_s) for record in requests()]
    assert "slower and slower before the first fault" in next(outcome(overloaded).http.notes())
    assert [*outcome(requests(failing=(1, 1.2))).http.notes()] == [
        "2 requests to web failed before the first fault",
        "110 ms of the outages of web came before the first fault",
    ]
    assert [*outcome(requests(stalled=(5, 9))).http.notes()] == []


def test_a_stall_of_the_load_itself_is_pointed_out():
    assert "this host held up the load for 1.2 s" in next(outcome(held_up(requests(30), 7, 8.2)).http.notes())


@pytest.mark.parametrize("has_read", [True, False])
def test_the_reports_lead_with_what_the_clients_saw(tmp_path, has_read):
    records = [record._replace(route="GET /<b>") for record in requests(failing=(5, 6))]
    run = outcome(records, runs=[ProcessRun("check", "true", 20, 21, "exited", 0)])
    run = replace(run, http=replace(run.http, acknowledged_count=7, has_check_read_acknowledged=has_read))
    report = Report(run, tmp_path, "repeat")
    report.write_files()
    headline = "web was down for 910 ms: 10 of 200 requests failed; the first error was GET /<b>: status 500"
    assert report.summary().startswith(headline)
    page = ReportReader(tmp_path / "report.html").text
    assert f"Passed. {headline}" in page and "n1 → n2" in page
    assert ("7 acknowledged writes and found none missing" in page) is has_read
    document = report.document()
    figures = {"requests": 200, "errors": 10, "p50_ms": 10.0, "p99_ms": 10.0, "recovery_s": 0.91}
    assert document["http"].items() >= figures.items()
    assert (document["primary_changes"], document["faults"][0]["disturbed"]) == (1, ["postgres"])


def test_the_faults_of_commands_last_until_something_ends_them():
    journal = [
        JournalEntry(1, "c", "kill", ["n1"]),
        JournalEntry(2, "c", "pause", ["n2", "n3"]),
        JournalEntry(3, "c", "resume", ["n2"]),
        JournalEntry(4, "c", "restarted", ["n1"]),
        JournalEntry(5, "c", "latency", ["n1"], "f1", 1.5),
        JournalEntry(7, "c", "error", ["sqs"], "f2", 300),
        JournalEntry(8, "c", "remove", rule_id="f2"),
    ]
    records = to_fault_records(journal, heals_s=[9, 12])
    assert [(record.entry.kind, record.target, *record.period) for record in records] == [
        ("kill", "n1", 1, 4),
        ("pause", "n2", 2, 3),
        ("pause", "n3", 2, 9),
        ("latency", "n1", 5, 6.5),
        ("error", "sqs", 7, 8),
    ]
    assert split_into_parts(records) == []


@pytest.mark.parametrize(
    ("selection", "hits_s", "failing", "verdict"),
    [
        ({"positions": (1, 150)}, (1, 15), (15, 15.1), "ok"),
        ({"skip": 149, "first": 1}, (15,), (15, 15.1), "ok"),
        ({"positions": (1,)}, (1,), (1, 15.1), "violation"),
        ({"skip": 9}, (1, 15), (1, 15.1), "violation"),
    ],
)
def test_recovery_counts_from_the_requests_that_a_fault_has_waited_for(selection, hits_s, failing, verdict):
    entry = Fault("lose-reply", "postgres", **selection)
    hits = [Hit(time_s, "f1", entry.kind, "n1", "postgres", "INSERT", "", "") for time_s in hits_s]
    fault = FaultRecord(entry, entry, "postgres", 0, 20, hits=hits)
    assert outcome(requests(failing=failing), Expectations(recovery_s=10), [fault]).verdict == verdict


def test_the_expectations_say_nothing_about_a_fault_that_came_after_the_last_request():
    crash = Fault("kill", "web", at_s=1)
    faults = [FaultRecord(crash, crash, "web.1", 1, 2), kill("n1")]
    run = outcome(requests(4), faults=faults)
    assert (run.verdict, run.reason) == ("unknown", f"no HTTP request was sent during {KILL.label}")
    assert outcome(requests(), faults=faults).verdict == "ok"


def test_a_fault_whose_connections_are_unknown_is_not_said_to_have_disturbed_nothing(tmp_path):
    faults = to_fault_records([JournalEntry(5, "c", "kill", ["n2"])], heals_s=[10])
    by_command = outcome(None, faults=faults, services=["postgres"], primaries=FAILOVER[:1])
    assert by_command.verdict == "ok"
    summary = Report(by_command, tmp_path, "repeat").summary()
    assert "may have had connections to that node; the Postgres primary was on n1" in summary
    assert "note: no fault was seen to disturb" in summary
    # The clients of a server would have noticed the loss of a connection.
    assert outcome(requests(), faults=faults, primaries=FAILOVER[:1]).verdict == "unknown"


def test_killing_a_standby_is_ok_with_a_note_unless_a_server_shows_that_nothing_happened(tmp_path):
    without_server = outcome(None, services=["postgres"], **NO_FAILOVER)
    assert without_server.exit_code == 0
    summary = Report(without_server, tmp_path, "repeat").summary()
    assert "note: no fault was seen to disturb" in summary and "use `target: primary`" in summary
    assert outcome(requests(), services=["postgres"], **NO_FAILOVER).exit_code == 2


@pytest.mark.parametrize(
    ("status", "expected", "verdict", "reason"),
    [
        (201, (), "ok", ""),
        (401, (), "unknown", "POST /notes to web never succeeded: 200 of 200 requests got 401"),
        (302, (), "unknown", "give it `status: 302`"),
        (401, (401,), "ok", ""),
        (200, (302,), "unknown", "never got 302"),
    ],
)
def test_every_route_of_a_load_must_succeed_or_get_its_expected_status(status, expected, verdict, reason):
    run = outcome(requests() + requests(status=status, route="POST /notes"))
    load = Load(10, (RequestTemplate("GET", "/"), RequestTemplate("POST", "/notes", statuses=expected)), ("web",))
    run = replace(run, http=replace(run.http, experiment=replace(run.experiment, load=load)))
    assert run.verdict == verdict and reason in run.reason


@pytest.mark.parametrize(
    ("status", "refused", "expected", "statuses", "verdict"),
    [
        (401, range(55, 200), EXPECTED, (), "unknown"),
        (302, range(55, 200), None, (), "unknown"),
        (403, range(55, 200, 2), Expectations(error_percent=5), (), "unknown"),  # one of two replicas
        (404, range(55, 170), EXPECTED, (), "unknown"),  # for longer than the limit
        (404, range(55, 80), EXPECTED, (), "ok"),
        (404, range(0, 200, 3), EXPECTED, (), "ok"),  # as before the fault
        (409, [190], EXPECTED, (), "ok"),
        (409, range(55, 200), EXPECTED, (200, 409), "ok"),
    ],
)
def test_refusals_that_begin_with_a_fault_are_no_recovery(status, refused, expected, statuses, verdict):
    records = requests(failing=(5, 5.5))
    run = outcome([row._replace(status=status) if at in refused else row for at, row in enumerate(records)], expected)
    load = Load(10, (RequestTemplate("GET", "/", statuses=statuses),), ("web",))
    run = replace(run, http=replace(run.http, experiment=replace(run.experiment, load=load)))
    assert run.verdict == verdict
    assert (f"GET / began to get {status}" in run.reason) == (verdict == "unknown")
