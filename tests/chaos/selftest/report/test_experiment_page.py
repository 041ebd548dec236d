"""The reports of `chaos run`, from histories whose faults and violations are known."""

import re

import pytest

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.selftest.checkers.fault_periods import find_fault_periods
from tenfold.chaos.selftest.checkers.outages import find_outages
from tenfold.chaos.selftest.checkers.register import check_registers
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, History, Operation, make_header
from tenfold.chaos.selftest.report.operation_series import POINTS_MAX, client_series
from tenfold.cluster.telemetry.events import LEADER_ELECTED, create_event
from tests.chaos.base.report.reports import (
    HOSTILE,
    STALE_READ,
    START_S,
    ReportReader,
    register_history,
    sample,
    step,
    write_both,
    write_experiment,
)

SECOND = 10**9


def request(start_s, end_s, outcome="ok", shard=1):
    return Operation(0, "put", "k", outcome, 0, 1, round(start_s * SECOND), round(end_s * SECOND), shard=shard)


@pytest.mark.parametrize(
    ("story", "verdict"),
    [
        (
            "0-1 put a 1 | 2-3 get a 1 final",
            "✓Verdict: ok. Every key is linearizable, and no acknowledged write was lost.",
        ),
        ("0-1 put a 1", "?Verdict: unknown. No violation was found"),
        (STALE_READ, "✕Verdict: violation. Key k is not linearizable."),
    ],
)
def test_the_verdict_comes_first(tmp_path, story, verdict):
    report = write_experiment(tmp_path, register_history(story))
    assert report.text.strip().startswith(verdict)
    assert "tenfold chaos run --workload kv --faults kill,partition --nodes 3 --seed 7" in report.text
    assert report.data["bands"] == [{"start": 5.5, "end": 7.5, "label": "kill n1"}]


def test_a_violation_is_drawn_as_the_operations_that_prove_it(tmp_path):
    chart = write_experiment(tmp_path, register_history(STALE_READ)).data["charts"][4]
    spans = [span for lane in chart["lanes"] for span in lane["spans"]]
    assert [(span["label"], span.get("emphasis", False)) for span in spans] == [
        ("1. put a → version 1", False),
        ("2. put b → version 2", False),
        ("3. get a → version 1", True),
    ]
    assert chart["stepTimes"] == [0, 1, 4, 5, 8, 9]
    (kill,) = chart["bands"]
    assert spans[1]["end"] < kill["start"] < kill["end"] < spans[2]["start"]


@pytest.mark.parametrize(
    ("final_read", "lost_by_probes", "expected_parts"),
    [
        ("b 2", 0, []),
        ("a 1", 0, ["Lost writes", "Every lost write"]),
        ("b 2", 1, ["Lost writes", "1 lost write cannot be drawn"]),
        ("a 1", 2, ["Lost writes", "2 lost writes cannot be drawn", "The lost writes in the chart"]),
    ],
)
def test_the_page_accounts_for_every_lost_write(tmp_path, final_read, lost_by_probes, expected_parts):
    history = register_history(f"0-1 put a 1 | 2-3 put b 2 | 8-9 get {final_read} final")
    witnesses = [Witness("a counter went back")] * lost_by_probes
    check = check_registers(history, tmp_path / "history.jsonl").with_findings(witnesses, [], lost=lost_by_probes)
    write_both(tmp_path, history, check)
    text = ReportReader(tmp_path / "report.html").text
    parts = r"Lost writes|Every lost write|\d+ lost writes? cannot be drawn|The lost writes in the chart"
    assert re.findall(parts, text) == expected_parts


def test_a_key_stays_text_in_html(tmp_path):
    report = write_experiment(tmp_path, register_history(STALE_READ.replace(" a ", f" {HOSTILE} "), key=HOSTILE))
    assert f"Key {HOSTILE} is not linearizable" in report.text
    assert "img" not in report.tags and report.source.count("</script>") == 2


def test_a_key_stays_text_in_markdown(tmp_path):
    history = register_history(STALE_READ + " | 14-15 get a 1 final", key="<b>\n# [x](y) | `z`")
    history.operations[0].value = history.operations[1].value = "a\n```\n# heading"
    history.operations[4].value = history.operations[7].value = history.operations[0].value
    write_both(tmp_path, history, check_registers(history, tmp_path / "history.jsonl"))
    text = (tmp_path / "report.md").read_text()
    assert r"### Key &lt;b>\\n# [x]\(y) \| \`z\` is not linearizable" in text
    outside_listings = re.sub(r"(?ms)^(`{3,})text$.*?^\1$", "", text)
    assert (
        re.findall(r"(?m)^(?:# |```).*", outside_listings) == ["# Verdict: violation"] and "<b>" not in outside_listings
    )


def test_a_fault_lasts_until_it_is_undone():
    events = [
        *step("partition-in", "n1", 1),
        *step("jump", "n1", 2),
        *step("pause", "n2", 3),
        *step("join", "n1", 4, 5),
        *step("roll", "n3", 6, 8),
        *step("pause-holder", "holder-1", 8, 9),
    ]
    periods = find_fault_periods(History(make_header(1, {}, {}), [], events, 20 * SECOND))
    assert [(period.label, period.start_ns / SECOND, period.end_ns / SECOND) for period in periods] == [
        ("partition n1", 1, 5),
        ("clock jump n1", 2, 2),
        ("pause n2", 3, 20),
        ("restart n3", 6, 8),
        ("pause holder-1", 8, 9),
    ]
    assert all(period.meaning for period in periods)


@pytest.mark.parametrize(
    ("requests", "outage_s"),
    [
        ([request(0, 1), request(1, 4.5)], 3.5),
        ([request(0, 1), request(1, 2, "fail"), request(2, 3, "info"), request(3, 4)], 3),
        ([request(0, 1), request(2.75, 3)], 0.25),
        ([request(0, 1), request(1, 2.5, "fail"), request(3, 10, "fail")], 9),
        ([request(1.5, 2.5), request(2.5, 3.5), request(3.5, 9)], 1),
    ],
    ids=["a slow request", "failures are no answers", "idle time", "never recovered", "a later wait"],
)
def test_the_outage_of_any_fault_is_the_longest_wait_around_it(requests, outage_s):
    requests = sorted([*requests, request(2, 2.125, shard=2)], key=lambda operation: operation.done_ns)
    (outage,) = outages_around(requests, (2, 3))
    assert outage.seconds_by_part == {"shard 1": outage_s, "shard 2": 0.125}


def test_a_fault_is_not_blamed_for_the_outage_of_the_next_one():
    outages = outages_around([request(0.75, 4)], (0, 1), (1.25, 2))
    assert [outage.longest_s for outage in outages] == [0.5, 3.25]


def outages_around(requests, *drains_s):
    steps = (step for times_s in drains_s for step in zip(times_s, ("invoke", "ok"), strict=True))
    faults = [Event(0, round(time_s * SECOND), "nemesis", phase, "drain", node="n1") for time_s, phase in steps]
    return find_outages(History(make_header(1, {}, {}), requests, faults, 10 * SECOND))


def series_of(requests, duration_s, faults=()):
    return client_series(History(make_header(1, {}, {}), requests, list(faults), round(duration_s * SECOND)))


def values(series, start_s, end_s):
    return [value for time_s, value in series.points if start_s < time_s < end_s]


def steady(start_s, end_s, latency_s, shard=1, outcome="ok"):
    starts_s = (start_s + number / 50 for number in range(round(50 * (end_s - start_s))))
    return [request(time_s, time_s + latency_s, outcome, shard) for time_s in starts_s]


def test_series_count_requests_by_outcome_and_have_few_points():
    requests = [request(0, 0.05), request(0, 0.1), request(0, 0.75, "fail")]
    throughput, latency, _ = series_of(requests, 1)
    assert [(series.label, series.points[0][1]) for series in throughput] == [("answered", 10), ("failed", 5)]
    assert [series.points[0][1] for series in latency] == [0.1, 0.75]
    assert len(series_of(requests, 36_000).throughput[0].points) <= POINTS_MAX + 1


@pytest.mark.parametrize(
    "stalled", [[request(2, 6, shard=2)], steady(2, 6, 0.0001, shard=2, outcome="fail")], ids=["waits", "fails at once"]
)
def test_the_latency_does_not_improve_while_one_shard_is_stuck(stalled):
    healthy = [*steady(0, 2, 0.01), *steady(0, 2, 0.01, shard=2), *steady(2, 6, 0.001), *steady(6, 8, 0.01, shard=2)]
    median, _ = series_of([*healthy, *stalled], 8, [*step("kill", "n1", 2), *step("restart", "n1", 6)]).latency
    assert set(values(median, 0, 2)) == set(values(median, 6.2, 8)) == {0.01}
    assert all(value >= 4 for value in values(median, 2, 6))


def test_the_throughput_is_zero_while_requests_wait_and_has_a_gap_while_the_clients_rest():
    (answered,) = series_of([*steady(0, 1, 0.002), request(1, 3)], 6).throughput
    assert set(values(answered, 1.2, 3)) == {0} and set(values(answered, 3.2, 6)) == {None}


def test_waiting_requests_are_drawn_and_an_intended_wait_is_no_latency():
    acquire = request(0, 3)
    acquire.lock_request.wait_ms = 5000
    _, latency, waiting = series_of([acquire, request(1, 2, shard=2), request(1, 2, shard=2), *steady(0, 1, 0.002)], 4)
    assert [set(values(series, 1, 2)) for series in waiting] == [{2}, {2}, {1}]
    assert [set(values(series, 0, 1)) for series in waiting] == [{0.1}, {0}, {1}]
    assert set(values(latency[1], 0, 1)) == {0.002} and set(values(latency[1], 2.2, 4)) == {None}


@pytest.mark.parametrize("duration_s", [0.1, 1, 1.01, 1.1])
def test_a_steady_rate_stays_level_until_the_end_of_the_run(duration_s):
    requests = [request(0, (number + 0.5) / 100) for number in range(round(100 * duration_s))]
    (answered,) = series_of(requests, duration_s).throughput
    assert {rate for _, rate in answered.points} == {100}


def test_a_leadership_starts_at_its_election_and_not_at_the_next_sample():
    elected = create_event(START_S + 2.5, "n2", "election", LEADER_ELECTED, {"shard": "1", "term": "2"})
    timeline = ClusterTimeline(START_S)
    for cluster_sample in (
        sample(0, "n1"),
        sample(1, ""),
        sample(3, "n2", 2, (elected,)),
        sample(4, "", 2),
        sample(6, "n2", 2),
    ):
        timeline.add(cluster_sample)
    periods = [(period.node, period.start_s, period.end_s) for period in timeline.leaderships[1]]
    assert periods == [("n1", 0, 1), ("", 1, 2.5), ("n2", 2.5, 4), ("", 4, 6), ("n2", 6, 6)]


def test_the_errors_that_a_workload_provokes_are_not_drawn_as_an_outage():
    refused, abandoned = request(0, 0.01, "fail"), request(0, 0.01, "info")
    refused.error, abandoned.error = "LOCK_HELD", "UNKNOWN_OUTCOME"
    (answered,) = series_of([refused, abandoned], 1).throughput
    assert answered.points[0][1] == 5


def test_the_heading_counts_only_the_faults_that_it_lists(tmp_path):
    history = register_history(STALE_READ)
    history.faults.extend(step("kill-holder", "holder-1", 8))
    assert "Faults of nodes1" in write_experiment(tmp_path, history).text
