"""The replication benchmark's options, sentences and reports, on figures from a model instead of from clusters."""

import asyncio
import json
import random
import sys
from collections import ChainMap, Counter, defaultdict
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock
from xml.etree import ElementTree

import pytest

from tenfold import compose
from tenfold.bench.harness.load import Phase
from tenfold.bench.harness.ratios import PAIRS_MIN, Figure, paired_ratio
from tenfold.bench.internal import manual
from tenfold.bench.studies.replication import command as replication
from tenfold.bench.studies.replication import runner
from tenfold.bench.studies.replication import testbed as beds
from tenfold.bench.studies.replication.cases import SLOW_FOLLOWER_MS, Case, Followers, Setup, Work
from tenfold.bench.studies.replication.findings import NO_CLEAR_DIFFERENCE, UNCONFIRMED, compare_latencies
from tenfold.bench.studies.replication.follower_faults import FollowerFault, summarize_trials
from tenfold.bench.studies.replication.freshness import FreshnessCurve, measure_freshness
from tenfold.bench.studies.replication.page import build_document, build_sections
from tenfold.bench.studies.replication.plan import SWEPT_TOPICS, Metric, Plan, Series
from tenfold.bench.studies.replication.results import Results, compare_neighbours
from tenfold.bench.studies.replication.runner import sample_until_narrow, schedule_steps
from tenfold.client.cli.output import Exit, run_app
from tests.bench.studies.replication.model import ideal_ms, model_results, run
from tests.tidy import tree

__all__ = ["run"]

PLOTS = {"replication-costs.svg", "replication.svg"}


def findings(report, topic):
    return " ".join(next(section["findings"] for section in report["sections"] if section["topic"] == topic))


@pytest.mark.parametrize("plots", [pytest.param(True, marks=pytest.mark.long), False])
def test_the_report_is_json_text_a_page_and_plots_if_matplotlib_is_installed(run, plots, tmp_path):
    report = run(plots=plots)
    written = {path.name: path for path in (tmp_path / "deep" / "er").iterdir() if path.is_file()}
    assert json.loads(written.pop("replication.json").read_text()) == report
    assert report["benchmark"] == "replication" and report["machine"]["cpus"] and report["seconds_per_cell"]
    first_cell = {"factor": 1, "work": "put", "callers": 1, "operations_per_s": 1000, "p50_ms": 1, "failures": {}}
    assert first_cell.items() <= report["cells"][0].items()
    works = {"put", "batch of 100", "get, linearizable", "get, lease", "get, stale"}
    assert {cell["work"] for cell in report["cells"]} == works
    assert " 1 put 1 1000 1.00 " in " ".join(written.pop("replication.txt").read_text().split())
    assert "What does a slow link cost?" in written.pop("replication.html").read_text()
    assert written.keys() == (PLOTS if plots else set())
    for path in written.values():
        assert any(str(tag.get("id")).startswith("axes_") for tag in ElementTree.parse(path).iter())


def test_the_terminal_gets_a_short_summary_and_the_text_file_every_table(tmp_path, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.setattr(replication, "run_plan", AsyncMock(side_effect=lambda plan: model_results(plan, ideal_ms)))
    arguments = ["bench", "replication", "--quick", "--service=keys", "--out", str(tmp_path)]
    assert run_app(compose(arguments), arguments) == 0
    summary = capsys.readouterr().out
    assert len(summary.splitlines()) < 25
    heading = (tmp_path / "replication.html").read_text().partition("</header>")[0]
    for text in (summary, heading):
        assert "A put takes 1.0 ms with 1 replica, 3.0 ms with 3 replicas and 5.0 ms with 5" in text
        assert "a quick trial" in text
    assert "Puts per second" not in summary and "Puts per second" in (tmp_path / "replication.txt").read_text()


def test_the_terminal_shows_every_value_that_was_given(tmp_path, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.setattr(replication, "run_plan", AsyncMock(side_effect=lambda plan: model_results(plan, ideal_ms)))
    options = ["--service=keys", "--mix=b", "--value-size=4KiB", "--rtt=11,73,141", "--only=zones"]
    arguments = ["bench", "replication", "--quick", *options, "--out", str(tmp_path)]
    assert run_app(compose(arguments), arguments) == 0
    summary, notes = capsys.readouterr()
    for text in ("YCSB B", "4 KiB", "11 ms", "73 ms", "141 ms", "tenfold bench load"):
        assert text in summary
    assert "--only also includes rtt, mixes, values," in notes


def test_only_gains_no_topic_for_values_that_it_uses(run):
    assert run("--only=zones", "--service=keys,locks", "--rtt=0,40")["only"] == ["zones"]


def test_the_sentences_answer_the_three_questions(run):
    report = run()
    assert "of 3, a put takes 5.0 ms against 3.0 ms, or 1.67 times as long (95%" in findings(report, "replicas")
    assert "12,800 puts per second against 21,333, or 0.60 times as many" in findings(report, "replicas")
    assert "a put takes 43.0 ms instead of 3.0 ms (14 times as long)" in findings(report, "rtt")
    assert "40 ms slower, a put takes 3.0 ms against 3.0 ms, or 1.00 times as long" in findings(report, "followers")
    assert f"from 6 rounds), {NO_CLEAR_DIFFERENCE}." in findings(report, "followers")
    assert "no kind of write was clearly slower" in findings(report, "followers")
    assert len(report["checks"]) == 28 and all(check["within"] for check in report["checks"])


def test_a_cost_of_hot_keys_is_reported_for_the_mix_that_has_it(run):
    report = run("--mix=a,c", model=lambda case: 4.0 if case.is_zipfian and case.work is Work.MIX_A else 2.0)
    first, second = next(section["findings"] for section in report["sections"] if section["topic"] == "mixes")
    assert (
        "YCSB A, 50% reads” gets 16,000 operations per second instead of 32,000" in first
        and NO_CLEAR_DIFFERENCE in second
    )


async def test_a_mix_has_its_share_of_reads_and_zipfian_keys_are_skewed():
    cluster = AsyncMock()
    testbed = beds.Testbed(cluster)
    await testbed.prepare([Work.MIX_B])
    requests = []
    stored = {key.decode(): value for call in cluster.put_all.await_args_list for key, value in call.args[0]}

    async def record(key, value=None, consistency=None):
        requests.append((key, value is None))
        stored[key] = value or stored[key]
        return SimpleNamespace(value=stored[key])

    cluster.client.kv = SimpleNamespace(get=record, put=record)
    # The first of 1,000 ranks has the share 1 / H(1000, 0.99), which is 0.129.
    for is_zipfian, top_share in ((True, 0.129), (False, 0.003)):
        requests.clear()
        operation = testbed.operation(Case(Work.MIX_B, is_zipfian=is_zipfian))
        for _ in range(4000):
            await operation()
        assert sum(is_read for _, is_read in requests) / 4000 == pytest.approx(0.95, abs=0.015)
        assert max(Counter(key for key, _ in requests).values()) / 4000 == pytest.approx(top_share, abs=0.02)


def test_a_read_counts_at_the_time_at_which_it_was_really_sent(run):
    curve = FreshnessCurve.of(40, [(0.2, False), (0.3, True), (9.9, False), (10.0, True), (999.0, True)])
    assert [point for point in curve.points if point.reads] == [(0, 1, 2), (5, 0, 1), (10, 1, 1), (400, 1, 1)]
    run()
    sections = build_sections(replace(model_results(run.plan, ideal_ms), freshness=[curve]))
    (finding,) = next(section.findings for section in sections if section.topic == "freshness")
    assert "1 of the 2 earliest reads" in finding and "last stale read was sent 9.9 ms after" in finding


@pytest.mark.extended
@pytest.mark.timed
async def test_a_far_follower_is_stale_at_first_and_the_mixes_run_on_a_real_cluster(tmp_path):
    plan = Plan((Work.PUT,), (), (3,), (0, 80), (0,), (1,), (100,), (10, 20), (1,), 1, 0.2, mixes=(Work.MIX_A,))
    cases = plan.sweeps()["mixes"][0].lines[Work.MIX_A]
    async with beds.open_testbed(Setup(), plan.mixes) as testbed:
        near, far = [await measure_freshness(testbed, rtt_ms, plan) for rtt_ms in plan.rtts_ms]
        phases = await runner.measure_setup(testbed, cases, plan.seconds)
    # The news of a commit takes 40 ms to reach a far follower.
    assert sum(point.fresh for point in far.points[:2]) == 0 < sum(point.reads for point in far.points[:2])
    assert near.points[-1].fresh == near.points[-1].reads > 0
    assert all(phase.latencies and not phase.failures for phase in phases.values())
    model = model_results(plan, ideal_ms)
    results = replace(model, freshness=[near, far], rounds=model.rounds | {case: [phases[case]] for case in cases})
    build_document(results, build_sections(results)).write_page(tmp_path / "page.html")
    assert "% fresh, 80 ms round trip" in (tmp_path / "page.html").read_text()


def test_equal_replication_factors_are_not_called_different(run):
    assert f"1.00 to 1.00, from 6 rounds), {NO_CLEAR_DIFFERENCE}" in findings(run(model=lambda case: 2.0), "replicas")


@pytest.mark.parametrize(("pairs", "ranks"), [(6, (1, 6)), (9, (2, 8)), (20, (6, 15)), (100, (40, 61))])
def test_the_interval_has_the_ranks_of_the_sign_tests_tables(pairs, ranks):
    ratio = paired_ratio(range(pairs, 0, -1), [1] * pairs)
    assert (ratio.low, ratio.high) == ranks


@pytest.mark.parametrize(("noise", "limit_s", "is_extended"), [(0.01, 600, False), (0.3, 600, True), (0.3, 0, False)])
async def test_sampling_ends_when_the_interval_is_narrow_or_the_time_is_up(noise, limit_s, is_extended):
    rng = random.Random(1)
    series = Series("replicas", Metric.P50, (Case(Work.PUT, Setup(3)), Case(Work.PUT, Setup(5))))

    async def measure_case(case):
        return Phase(latencies=[case.setup.replicas * rng.lognormvariate(0, noise)])

    rounds = await sample_until_narrow(series, measure_case, limit_s)
    ratio = compare_neighbours(series, rounds)[Setup(3), Setup(5)]
    assert (ratio.pairs > PAIRS_MIN, ratio.is_narrow) == (is_extended, limit_s > 0)
    assert ratio.low < 5 / 3 < ratio.high


def test_every_kind_of_write_is_compared_across_factors_in_rounds_of_its_own(run, monkeypatch):
    run()
    plan = replace(run.plan, only=("replicas",))
    monkeypatch.setattr(
        runner, "measure_setup", AsyncMock(return_value=defaultdict(lambda: Phase("", 1, 1, 0, 0, [1])))
    )
    rounds = ChainMap(*asyncio.run(runner._sample_pairs(plan, MagicMock())).values())
    assert [len(rounds[Case(Work.SEND, Setup(factor))]) for factor in (1, 3, 5)] == [PAIRS_MIN] * 3
    assert {case.setup.replicas for case in rounds if case.work is Work.BLOB_CODED} == {3, 5}


@pytest.mark.parametrize(("mode", "exit_code"), [("Redis SET, durable", 1), ("get, lease", 1), ("get, stale", 0)])
def test_an_anomaly_fails_the_run_only_in_a_mode_that_rules_it_out(run, mode, exit_code):
    report = run(lossy_mode=mode, exit_code=exit_code)
    assert [row["mode"] for row in report["modes"] if row["kill"]["anomalies"]] == [mode]


def test_the_first_puts_after_a_fault_count_and_the_worst_trial_is_reported():
    healthy = [2.0] * 200
    trials = {FollowerFault.NONE: [healthy], FollowerFault.SLOW_DISK: [healthy, [42.0] * 63 + healthy[63:]]}
    assert [(row.slow_puts, row.p50_ms, row.p99_ms) for row in summarize_trials(trials)] == [(0, 2, 2), (63, 2, 42)]


def test_locks_and_a_rebuild_have_their_answers(run):
    report = run("--only=replicas,recovery", "--service=keys,locks", "--quick")
    assert "A lock and unlock takes 1.0 ms with 1 replica, 3.0 ms with 3" in findings(report, "replicas")
    assert "3,000 ms. That is 15.0 times the 200 ms of a plain copy, and 2.5 times" in findings(report, "recovery")
    assert "9.0 ms against 4.0 ms before" in findings(report, "recovery")


def test_a_ratio_is_the_quotient_of_the_two_figures_beside_it(run):
    """The median of these rounds' ratios is 2, and the quotient of their unrounded medians is 1.58."""
    run("--only=transport")
    results = model_results(run.plan, ideal_ms)
    series = run.plan.paired_series()[0]
    rounds = {
        case: [Phase(latencies=[ms / 1000]) for ms in latencies_ms * 2]
        for case, latencies_ms in zip(series.cases, ([3, 4.76, 6], [6, 7.54, 12]), strict=True)
    }
    (section,) = build_sections(replace(results, paired_rounds=results.paired_rounds | {series: rounds}))
    assert "7.5 ms against 4.8 ms, or 1.56 times as long (95% confidence: 1.56 to 2.00" in section.findings[0]


def test_an_extra_round_trip_and_a_wait_for_the_slow_follower_are_reported(run):
    def wasteful_ms(case):
        waits_ms = case.setup.rtt_ms + (SLOW_FOLLOWER_MS if case.setup.followers is Followers.ONE_SLOW else 0)
        return ideal_ms(case) + (waits_ms if case.work is Work.SEND else 0)

    report = run(model=wasteful_ms)
    outside = [(check["work"], check["rtt_ms"]) for check in report["checks"] if not check["within"]]
    assert outside == [("queue send", 40)]
    assert "put 1.0; lock and unlock 2.0; queue send 2.0" in findings(report, "rtt")
    assert "slower by 10.0 ms or more: “queue send”." in findings(report, "followers")


@pytest.mark.parametrize(
    ("figure", "phrase"),
    [
        (Figure(4.0, 2.4, 5.0), f"4.0 ms against 2.0 ms, {UNCONFIRMED}"),
        (Figure(3.0, 2.6, 5.0), "3.0 ms instead of 2.0 ms (50% longer)"),
        (Figure(1.0, 0.9, 1.4), "1.0 ms instead of 2.0 ms (50% shorter)"),
    ],
)
def test_figures_differ_only_if_their_rounds_do_not_overlap(figure, phrase):
    assert compare_latencies(figure, Figure(2.0, 1.5, 2.5)) == phrase


@pytest.mark.parametrize(("slowest_undelayed_ms", "verdict"), [(5, "slower"), (30, "too noisy to tell")])
def test_a_deviation_from_the_minimum_is_called_slower_only_beyond_the_noise(slowest_undelayed_ms, verdict):
    case = Case(Work.PUT, Setup(rtt_ms=40))
    latencies_ms = {case: (60, 61, 62), case.without_faults: (3, 4, slowest_undelayed_ms)}
    rounds = {key: [Phase(latencies=[ms / 1000]) for ms in values] for key, values in latencies_ms.items()}
    assert Results(None, rounds, disk_fsync_ms=0.1).check(case).verdict == verdict


def test_a_topic_without_two_values_is_left_out_and_the_baselines_are_added(run):
    lists = {"service": "blobs", "replicas": "3", "rtt": "0", "fsync": "0.1s, 5", "batch": "1", "value-size": "100"}
    report = run(*(f"--{name}={value}" for name, value in lists.items()), "--consistency=stale")
    topics = [section["topic"] for section in report["sections"]]
    assert topics[0] == "combined"
    assert topics[1:] == ["followers", "fsync", "mixes", "open_loop", "transport", "recovery", "counts", "modes"]
    assert run.plan.fsyncs_ms == (0, 5, 100) and run.plan.writes == (Work.BLOB_COPIES, Work.BLOB_CODED)
    assert len(run("--service=queues", "--replicas=2", "--rtt=7", "--quick")["sections"]) == 14


def test_every_case_is_measured_in_every_round_and_a_follower_is_killed_last(run):
    run()
    steps = schedule_steps(replace(run.plan, rounds=2))
    cases = [case for step in steps for case in step]
    assert sorted(cases, key=repr) == sorted(run.plan.cases() * 2, key=repr)
    assert [step[0].setup.followers is Followers.ONE_DEAD for step in steps[-3:]] == [False, True, True]
    assert Case(Work.BLOB_CODED, Setup(1)) not in cases


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--rtt=0,fast", "'fast' is not valid"),
        ("--rtt=2s", "2s must be from 0 to 400 ms"),
        ("--fsync=", "'' is not valid"),
        ("--replicas=2.5", "not a whole number"),
        ("--value-size=2MiB", "must be from 1 to 1,048,576 B"),
        ("--service=mail", "'mail' is not one of keys"),
        ("--mix=a,e", "'e' is not one of a, b, c"),
        ("--only=modes", "'modes' is not one of replicas"),
        ("--only=rtt --rtt=0", "rtt has nothing to compare"),
        ("--rate=100", "at least two rates"),
        ("--seconds=nan", "must be above 0"),
    ],
)
def test_a_bad_option_is_named_before_anything_starts(option, message, tmp_path, capsys):
    arguments = ["bench", "replication", *option.split(), "--out", str(tmp_path / "out")]
    assert run_app(compose(arguments), arguments) == Exit.USAGE
    error = capsys.readouterr().err
    assert option.partition("=")[0] in error and message in error and not (tmp_path / "out").exists()


def test_paired_rounds_show_a_difference_that_a_drifting_machine_hides_in_the_ranges(run):
    run("--only=transport")
    results = model_results(run.plan, ideal_ms)
    latencies = run.plan.paired_series()[0]
    drift = [1, 4, 2, 8, 3, 2]
    rounds = {
        case: [Phase(latencies=[latency_s * factor]) for factor in drift]
        for case, latency_s in zip(latencies.cases, (0.002, 0.001), strict=True)
    }
    (section,) = build_sections(replace(results, paired_rounds=results.paired_rounds | {latencies: rounds}))
    expected = (
        "a put takes 2.5 ms against 5.0 ms, or 0.50 times as long (95% confidence: 0.50 to 0.50, from 6 rounds). "
    )
    assert expected in section.findings[0]


def test_each_question_can_be_answered_alone(run):
    run("--only=followers")
    for topic in SWEPT_TOPICS:
        sections = build_sections(model_results(replace(run.plan, only=(topic,)), ideal_ms))
        assert [section.topic for section in sections] == [topic]


def test_a_run_of_some_questions_replaces_only_their_answers_in_the_manual(run):
    page = tree.read("docs/reference/benchmarks.md")
    report = run("--only=followers,transport", "--service=keys", model=lambda case: 77.7)
    assert [len(report[key]) for key in ("factors", "followers", "transport", "cells")] == [0, 1, 2, 0]
    answers = zip(page.split("\n\n**"), manual.update_page(page, report).split("\n\n**"), strict=True)
    slow_follower, sockets = (new for old, new in answers if new != old)
    assert "| slow disk | 0 of 200 | 77.7 ms" in slow_follower and "gRPC, a put takes 77.7 ms" in sockets


def test_the_manual_takes_its_figures_from_reports(run):
    target = {"name": "x", "unit": "times", "figure": 2.5, "spread": [2, 3], "bound": 1.0, "bound_is": "at least"}
    text = manual.update_page(tree.read("docs/reference/benchmarks.md"), run())
    for measured in (
        [target, target | {"name": "y"}],
        [target | {"figure": 9}, target | {"name": "y", "figure": None}],
    ):
        text = manual.update_page(text, {"benchmark": "compare", "findings": measured})
    assert "| put | 3.0 ms (3.0 to 3.0) | 5.0 ms (5.0 to 5.0) | 43.0 ms (43.0 to 43.0) |" in text
    assert "| x | 9.00 times | 2.00 to 3.00 | higher |\n| y | 2.50 times |" in text
    with pytest.raises(LookupError, match="no block"):
        manual.update_page(text, {"benchmark": "other"})
