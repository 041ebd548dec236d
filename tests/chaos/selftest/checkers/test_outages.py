"""The longest outage is measured once, and the terminal, `--json` and both reports show that figure."""

import pytest
from msgspec import structs

from tenfold.chaos.selftest.checkers.outage_causes import explain_outages
from tenfold.chaos.selftest.checkers.outages import find_outages, measure_silences
from tenfold.chaos.selftest.history import PROCESSES_PER_WORKER, Event, History, Operation, make_header
from tenfold.chaos.selftest.report.summary import format_summary
from tenfold.chaos.selftest.verdict import check_history
from tests.chaos.base.report.reports import write_both

MS = 1_000_000


def history_with_a_kill(calls):
    """Return 10 s in which n1 is down from 100 ms to 600 ms. A call is its start, its end and maybe its outcome."""
    reads = [
        Operation(1, "get", "k", [*outcome, "ok"][0], start, end, start * MS, end * MS, version=0, shard=1)
        for start, end, *outcome in calls
    ]
    steps = [(100, "invoke", "kill"), (100, "ok", "kill"), (500, "invoke", "restart"), (600, "ok", "restart")]
    faults = [Event(0, at * MS, "nemesis", type, step, node="n1") for at, type, step in steps]
    return History(make_header(1, {}, {}), reads, faults, 10_000 * MS)


@pytest.mark.parametrize(
    ("calls", "longest_ms"),
    [
        ([(0, 90), (99, 101), (102, 1800), (103, 1700)], 1598),  # an answer on its way does not end it
        ([(0, 90), (110, 120, "fail"), (111, 130, "info"), (112, 900)], 790),  # an error is no answer
        ([(110, 120, "fail"), (900, 9000, "info")], 8890),  # the shard never came back
        ([(110, 5000), (150, 160), (4000, 4010)], 50),  # a request that a later one has overtaken is only slow
        ([(110, 3000, "info"), (150, 160), (3900, 3910)], 50),  # even if it fails
        ([(0, 90), (5000, 5001)], 0),  # time without a request is no outage
        ([(110, 400, "info"), (5000, 5001)], 290),  # nor is that after a failed request
        ([(110, 400, "info"), (1300, 5001)], 4891),  # unless the client tries again
    ],
)
def test_an_outage_lasts_while_requests_wait_for_an_answer(calls, longest_ms):
    (outage,) = find_outages(history_with_a_kill(calls))
    assert round(outage.longest_s * 1000) == longest_ms


@pytest.mark.parametrize(("error", "longest_ms"), [(None, 20), ("DEADLINE_EXCEEDED", 780)])
def test_a_renewal_that_its_client_has_dropped_begins_no_wait(error, longest_ms):
    history = history_with_a_kill([(110, 130), (120, 131, "info"), (900, 910)])
    history.operations[1].f, history.operations[1].error = "renew", error
    (outage,) = find_outages(history)
    assert round(outage.longest_s * 1000) == longest_ms


def test_every_output_has_the_same_longest_outage(tmp_path):
    history = history_with_a_kill([(0, 10), (110, 900)])
    check = check_history(history, tmp_path)
    write_both(tmp_path, history, check)
    assert check.result.max_unavailable_ms == 790
    assert "longest outage          790 ms" in format_summary(check)
    assert "| 790 ms | shard 1 |" in (tmp_path / "report.md").read_text()
    assert "Longest outage</dt><dd><p>790 ms" in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize(
    ("calls", "longest_ms"),
    [
        ([(2000, 5000)], 3000),
        ([(2000, 3000, "info"), (3100, 6000, "info"), (6000, 6010)], 4010),
        ([(2000, 4000, "info"), (9000, 9001)], 2000),  # Nobody asked in between.
        ([(2000, 2001, "info")], 0),
    ],
)
def test_an_outage_needs_no_fault(calls, longest_ms, tmp_path):
    check = check_history(history_with_a_kill(calls), tmp_path)
    assert check.result.max_unavailable_ms == longest_ms
    assert [outage.cause for outage in check.outages] == ["unexplained"] * bool(longest_ms)


@pytest.mark.parametrize(("pause_ms", "longest_ms"), [(2900, 0), (1000, 2000)])
def test_a_pause_within_an_upload_is_no_outage(pause_ms, longest_ms, tmp_path):
    history = history_with_a_kill([(2000, 5000)])
    history.operations[0].pause_ms = pause_ms
    assert check_history(history, tmp_path).result.max_unavailable_ms == longest_ms


@pytest.mark.parametrize("fault", ["pause-holder", "partition-holder"])
@pytest.mark.parametrize(
    ("target", "workload", "until_ms", "longest_ms"),
    [
        ("holder-2", "lock", 4900, 0),
        ("holder-1", "lock", 4900, 3000),
        ("holder-2", "queue", 4900, 3000),
        ("holder-2", "lock", 1900, 3000),
    ],
)
def test_a_request_that_meets_a_fault_of_its_own_process_is_no_outage(fault, target, workload, until_ms, longest_ms):
    history = history_with_a_kill([(2000, 5000)])
    history.operations[0].process, history.operations[0].workload = 2 * PROCESSES_PER_WORKER + 1, workload
    steps = [(1000, "invoke"), (until_ms, "ok")]
    history.faults += [Event(0, at * MS, "nemesis", type, fault, node=target, workload="lock") for at, type in steps]
    assert max((one.length_ns for one in measure_silences(history)[""]), default=0) == longest_ms * MS


def test_both_reports_say_what_a_fault_means(tmp_path):
    history = history_with_a_kill([(0, 10), (110, 900)])
    check = check_history(history, tmp_path)
    write_both(tmp_path, history, check)
    for name in ("report.md", "report.html"):
        assert "The node was killed with SIGKILL." in (tmp_path / name).read_text()


@pytest.mark.parametrize(("other", "longest_ms"), [({}, 0), ({"shard": 2}, 3000), ({"f": "lapse"}, 3000)])
def test_an_answer_to_any_client_of_the_shard_ends_an_outage(other, longest_ms):
    history = history_with_a_kill([(2000, 5000), (2100, 2110)])
    history.operations[1] = structs.replace(history.operations[1], workload="lock", **other)
    assert 1000 * max((one.duration_s for one in explain_outages(history)), default=0) == longest_ms


@pytest.mark.parametrize("protocol", [None, "redis"])
def test_an_answer_to_the_canary_ends_an_outage(protocol):
    history = history_with_a_kill([(2000, 5000)])
    history.cluster_events = [
        Event(0, 2110 * MS, "cluster", "ok", "canary", shard=1, occurred_ns=2100 * MS, protocol=protocol)
    ]
    assert not explain_outages(history)
