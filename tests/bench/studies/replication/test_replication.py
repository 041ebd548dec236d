"""The replication benchmark's options, sentences and reports, on figures from a model instead of from clusters."""

import json
import random
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold import compose
from tenfold.bench.harness.drivers import WrongDataError
from tenfold.bench.harness.load import Phase
from tenfold.bench.harness.ratios import differ_in_pairs, paired_ratio
from tenfold.bench.internal import manual
from tenfold.bench.studies.replication import command as replication
from tenfold.bench.studies.replication import testbed as beds
from tenfold.bench.studies.replication.cases import SLOW_FOLLOWER_MS, Case, Followers, Setup, Work
from tenfold.bench.studies.replication.findings import NO_CLEAR_DIFFERENCE, UNCONFIRMED, compare_cases
from tenfold.bench.studies.replication.follower_faults import FollowerFault, summarize_trials
from tenfold.bench.studies.replication.page import build_sections
from tenfold.bench.studies.replication.plan import SWEPT_TOPICS
from tenfold.bench.studies.replication.results import Results
from tenfold.bench.studies.replication.runner import schedule_cases
from tenfold.client.cli.output import Exit, run_app
from tests.bench.studies.replication.model import ideal_ms, model_results, run, with_latencies
from tests.tidy import tree

__all__ = ["run"]


def findings(report, topic):
    return " ".join(next(section["findings"] for section in report["sections"] if section["topic"] == topic))


def test_the_report_is_json_text_and_a_page(run, tmp_path):
    report = run()
    written = {path.name: path for path in (tmp_path / "deep" / "er").iterdir() if path.is_file()}
    assert json.loads(written.pop("replication.json").read_text()) == report
    assert report["benchmark"] == "replication" and report["machine"]["cpus"] and report["seconds_per_cell"]
    first_cell = {"factor": 1, "work": "put", "callers": 1, "operations_per_s": 1000, "p50_ms": 1, "failures": {}}
    assert first_cell.items() <= report["cells"][0].items()
    works = {"put", "batch of 100", "get, linearizable", "get, lease", "get, stale"}
    assert {cell["work"] for cell in report["cells"]} == works
    assert " 1 put 1 1000 1.00 " in " ".join(written.pop("replication.txt").read_text().split())
    assert "What does a slow link cost?" in written.pop("replication.html").read_text()
    assert not written


def test_the_terminal_gets_a_short_summary_and_the_text_file_every_table(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(replication, "run_plan", AsyncMock(side_effect=lambda plan: model_results(plan, ideal_ms)))
    arguments = ["bench", "replication", "--quick", "--out", str(tmp_path)]
    assert run_app(compose(arguments), arguments) == 0
    summary = capsys.readouterr().out
    assert len(summary.splitlines()) < 25
    heading = (tmp_path / "replication.html").read_text().partition("</header>")[0]
    for text in (summary, heading):
        assert "A put takes 1.0 ms with 1 replica, 3.0 ms with 3 replicas and 5.0 ms with 5" in text
        assert "a quick trial" in text
        assert "43.0 ms instead of 3.0 ms" in " ".join(text.split()) and "What does a slow or dead follower" in text
    assert "Median latency" not in summary and "Median latency" in (tmp_path / "replication.txt").read_text()


def test_a_quick_run_measures_only_the_three_questions_and_their_one_baseline(run):
    assert [section["topic"] for section in run("--quick")["sections"]] == ["replicas", "rtt", "followers"]
    slow = [Setup(followers=followers) for followers in (Followers.ONE_SLOW, Followers.ALL_SLOW)]
    assert run.plan.cases() == [Case(Work.PUT, setup) for setup in (*map(Setup, (1, 3, 5)), Setup(rtt_ms=40), *slow)]


def test_the_terminal_shows_every_value_that_was_given(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(replication, "run_plan", AsyncMock(side_effect=lambda plan: model_results(plan, ideal_ms)))
    options = ["--service=keys", "--value-size=4KiB", "--rtt=11,73,141", "--only=zones"]
    arguments = ["bench", "replication", "--quick", *options, "--out", str(tmp_path)]
    assert run_app(compose(arguments), arguments) == 0
    summary, notes = capsys.readouterr()
    for text in ("4 KiB", "11 ms", "73 ms", "141 ms", "tenfold bench load"):
        assert text in summary
    assert "--only also includes rtt, values," in notes


def test_only_gains_no_topic_for_values_that_it_uses(run):
    assert run("--only=zones", "--service=keys,locks", "--rtt=0,40")["only"] == ["zones"]


def test_the_sentences_answer_the_three_questions(run):
    report = run()
    assert "of 3, a put takes 5.0 ms instead of 3.0 ms (67% longer)" in findings(report, "replicas")
    assert "12,800 puts per second instead of 21,333 (40% fewer)" in findings(report, "replicas")
    assert "a put takes 43.0 ms instead of 3.0 ms (14 times as long)" in findings(report, "rtt")
    assert f"40 ms slower, a put takes 3.0 ms against 3.0 ms, {NO_CLEAR_DIFFERENCE}" in findings(report, "followers")
    assert "no kind of write was clearly slower" in findings(report, "followers")
    assert len(report["checks"]) == 28 and all(check["within"] for check in report["checks"])


async def test_a_read_that_returns_another_value_or_none_is_refused():
    cluster = AsyncMock()
    testbed = beds.Testbed(cluster)
    await testbed.prepare([Work.GET_STALE])
    stored, read = dict(cluster.put_all.await_args.args[0]), testbed.operation(Case(Work.GET_STALE))
    cluster.client.kv.get.side_effect = lambda key, consistency: SimpleNamespace(value=stored[key])
    assert await read() == 1
    cluster.client.kv.get.side_effect = [None, SimpleNamespace(value=b"other")]
    for problem in ("nothing", "another value"):
        with pytest.raises(WrongDataError, match=problem):
            await read()


def test_equal_replication_factors_are_not_called_different(run):
    assert "between 3 replicas and 5 replicas is within the noise" in findings(run(model=lambda case: 2.0), "replicas")


@pytest.mark.parametrize(("pairs", "ranks"), [(6, (1, 6)), (9, (2, 8)), (20, (6, 15)), (100, (40, 61))])
def test_the_interval_has_the_ranks_of_the_sign_tests_tables(pairs, ranks):
    ratio = paired_ratio(range(pairs, 0, -1), [1] * pairs)
    assert (ratio.low, ratio.high) == ranks


@pytest.mark.parametrize(("rounds", "false_alarms_max"), [(2, 24), (3, 6), (6, 4), (9, 2)])
def test_noise_is_hardly_ever_called_a_difference_and_a_large_one_is(rounds, false_alarms_max):
    rng = random.Random(1)

    def count_differences(factor):
        samples = (
            [[scale * rng.lognormvariate(0, 0.2) for _ in range(rounds)] for scale in (factor, 1)] for _ in range(200)
        )
        return sum(differ_in_pairs(*sample) for sample in samples)

    assert count_differences(1) <= false_alarms_max and count_differences(10) >= 180


@pytest.mark.parametrize(("mode", "exit_code"), [("Redis SET, durable", 1), ("get, lease", 1), ("get, stale", 0)])
def test_an_anomaly_fails_the_run_only_in_a_mode_that_rules_it_out(run, mode, exit_code):
    report = run(lossy_mode=mode, exit_code=exit_code)
    assert [row["mode"] for row in report["modes"] if row["kill"]["anomalies"]] == [mode]


def test_the_first_puts_after_a_fault_count_and_the_worst_trial_is_reported():
    healthy = [2.0] * 200
    trials = {FollowerFault.NONE: [healthy], FollowerFault.SLOW_DISK: [healthy, [42.0] * 63 + healthy[63:]]}
    assert [(row.slow_puts, row.p50_ms, row.p99_ms) for row in summarize_trials(trials)] == [(0, 2, 2), (63, 2, 42)]


def test_locks_and_a_rebuild_have_their_answers(run):
    report = run("--only=replicas,recovery,bandwidth", "--service=keys,locks", "--quick")
    assert "A lock and unlock takes 1.0 ms with 1 replica, 3.0 ms with 3" in findings(report, "replicas")
    assert "takes 3,000 ms instead of 1,200 ms (2.5 times as long)" in findings(report, "recovery")
    assert "of 1 MiB/s takes 11,000 ms instead of 1,000 ms (11 times as long)" in findings(report, "bandwidth")
    assert [row["minimum_ms"] for row in report["bandwidth"]] == [None, 625, 2500, 10_000]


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
    ("latencies_ms", "phrase"),
    [
        ([0.9, 4, 9], f"4.0 ms against 2.0 ms, {UNCONFIRMED}"),
        ([1.05, 2.1, 4.2], f"2.1 ms against 2.0 ms, {NO_CLEAR_DIFFERENCE}"),
        ([1.5, 3, 6], "3.0 ms instead of 2.0 ms (50% longer)"),
        ([0.5, 1, 2], "1.0 ms instead of 2.0 ms (50% shorter)"),
    ],
)
def test_cases_are_compared_round_by_round_so_that_drift_cancels(latencies_ms, phrase):
    case, baseline = Case(Work.PUT, Setup(5)), Case(Work.PUT)
    results = with_latencies(Results(None, {}, disk_fsync_ms=0.1), {case: latencies_ms, baseline: [1, 2, 4]})
    assert compare_cases(results, case, baseline) == phrase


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
    assert topics[1:] == ["followers", "fsync", "recovery", "bandwidth", "counts", "modes"]
    assert run.plan.fsyncs_ms == (0, 5, 100) and run.plan.writes == (Work.BLOB_COPIES, Work.BLOB_CODED)
    assert len(run("--service=queues", "--replicas=2", "--rtt=7", "--quick")["sections"]) == 4


def test_every_case_is_measured_in_every_round_and_the_light_ones_first(run):
    run()
    cases = schedule_cases(replace(run.plan, rounds=2))
    light = {case for case in run.plan.cases() if not case.is_heavy}
    assert sorted(cases, key=repr) == sorted(run.plan.cases() * 2, key=repr)
    assert set(cases[: len(light)]) == set(cases[len(light) : 2 * len(light)]) == light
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
        ("--only=modes", "'modes' is not one of replicas"),
        ("--only=rtt --rtt=0", "rtt has nothing to compare"),
        ("--seconds=nan", "must be above 0"),
    ],
)
def test_a_bad_option_is_named_before_anything_starts(option, message, tmp_path, capsys):
    arguments = ["bench", "replication", *option.split(), "--out", str(tmp_path / "out")]
    assert run_app(compose(arguments), arguments) == Exit.USAGE
    error = capsys.readouterr().err
    assert option.partition("=")[0] in error and message in error and not (tmp_path / "out").exists()


def test_each_question_can_be_answered_alone(run):
    run("--only=followers")
    for topic in SWEPT_TOPICS:
        sections = build_sections(model_results(replace(run.plan, only=(topic,)), ideal_ms))
        assert [section.topic for section in sections] == [topic]


def test_a_run_of_some_questions_replaces_only_their_answers_in_the_manual(run):
    page = tree.read("docs/reference/benchmarks.md")
    report = run("--only=followers", "--service=keys", model=lambda case: 77.7)
    assert [len(report[key]) for key in ("factors", "followers", "cells")] == [0, 1, 0]
    answers = zip(page.split("\n\n**"), manual.update_page(page, report).split("\n\n**"), strict=True)
    (slow_follower,) = (new for old, new in answers if new != old)
    assert "| put | 77.7 ms (77.7 to 77.7) |" in slow_follower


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
