"""How runs are kept, and what `tenfold bench diff` says about two of them."""

import csv
import json
import lzma
import random
from importlib.metadata import version
from pathlib import Path

import pytest

from tenfold import compose
from tenfold.bench.harness.folders import read_run
from tenfold.bench.harness.points import Rows
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.harness.report import Report
from tenfold.bench.harness.targets import ratio_at_least
from tenfold.bench.studies.diff.differences import compare_runs
from tenfold.chaos.selftest.experiment import Options
from tenfold.client.cli.output import Exit, Output, run_app
from tests.bench.studies.replication.model import ideal_ms, run
from tests.chaos.variants.recorded import record

__all__ = ["run"]

FEW = ("--only=fsync", "--service=keys")


@pytest.fixture
def diff(tmp_path, capsys):
    def diff(a, b, *options, exit_code=0):
        capsys.readouterr()
        arguments = ["bench", "diff", str(a), str(b), "--out", str(tmp_path / "diff"), *options]
        assert run_app(compose(arguments), arguments) == exit_code
        captured = capsys.readouterr()
        return json.loads(captured.out) if "--json" in options else captured.out + captured.err

    return diff


@pytest.fixture
def keep(tmp_path):
    """Publish a report with these fields, and return the folder of its run."""

    def keep(name, index=None, **fields):
        Report(name, fields, [], points=index).publish(Output(json_wanted=False), tmp_path)
        return Path(json.loads((tmp_path / f"{name}.json").read_text())["folder"])

    return keep


def read_csv(folder):
    return list(csv.DictReader(Path(folder, "points.csv").read_text().splitlines()))


def clear_medians(result):
    rows = [row for row in result["differences"] if row["exceeds_noise"] and row["a"]["metric"] == "p50_ms"]
    return {row["measurement"]: row["verdict"] for row in rows}


def test_a_second_run_keeps_the_first_and_only_the_changed_figure_differs(run, diff):
    first = run(*FEW)
    second = run(*FEW, model=lambda case: ideal_ms(case) + 20 * (case.setup.fsync_ms == 10))
    folder = Path(first["folder"])
    assert json.loads((folder / "replication.json").read_text()) == first and (folder / "replication.html").exists()
    assert json.loads((folder.parent / "replication.json").read_text()) == second
    assert (first["version"], first["options"]["--service"]) == (version("tenfold"), "keys")
    assert first["machine"]["host"]
    medians = {row["fsync_ms"]: row["value"] for row in read_csv(folder) if row["metric"] == "p50_ms"}
    assert medians == {"0.0": "3.0", "2.0": "5.0", "10.0": "13.0"}
    result = diff(folder, folder.parent / "replication.json", "--json")
    assert clear_medians(result) == {"put, replicas 3, fsync 10 ms slower": "higher"}
    assert not [warning for warning in result["warnings"] if "differ" in warning]


@pytest.mark.long
def test_a_delay_of_only_one_run_is_compared_with_the_others_delay_or_with_none(run, diff):
    a, b = run(*FEW, "--fsync=2")["folder"], run(*FEW, "--fsync=5,30")["folder"]
    result = diff(a, b, "--json")
    assert list(clear_medians(result)) == [f"put, replicas 3, fsync {ms} ms slower" for ms in ("2 → 5", "0 → 30")]
    assert "The options differ: --fsync is 2 in A and 5,30 in B." in result["warnings"]
    assert list(clear_medians(diff(b, a, "--json")).values()) == ["lower", "lower"]


@pytest.mark.long
def test_a_report_of_the_release_0_6_0_is_compared_with_a_new_run(run, diff):
    released = Path(__file__).parents[3] / "process" / "release_0_6_0" / "replication.json"
    result = diff(released, run(model=lambda case: 9000)["folder"], "--json")
    assert clear_medians(result)["put, replicas 3"] == "higher" and not result["only_a"]
    assert any("A is from 0.6.0 or earlier" in warning for warning in result["warnings"])


@pytest.mark.long
def test_a_kept_run_of_the_release_0_7_0_is_compared_with_a_new_run(run, diff):
    released = Path(__file__).parents[3] / "process" / "release_0_7_0" / "benchmark"
    result = diff(released, run(model=lambda case: 90_000)["folder"], "--json")
    assert clear_medians(result)["put, replicas 3"] == "higher" and not result["only_a"]


@pytest.mark.parametrize(("rounds", "false_alarms_max"), [(2, 12), (3, 2)])
def test_noise_alone_rarely_counts_as_a_difference(keep, rounds, false_alarms_max):
    rng = random.Random(1)

    def noisy_run(scale):
        figures = [Figure.of([scale * rng.lognormvariate(0, 0.2) for _ in range(rounds)]) for _ in range(100)]
        return read_run(keep("x", rows=[{"ms": row.median, "rounds_ms": row.to_document()} for row in figures]))

    same, slower = (compare_runs(noisy_run(1), noisy_run(scale)).differences for scale in (1, 3))
    assert sum(row.comparison.is_apart for row in same) <= false_alarms_max
    assert sum(row.comparison.is_apart for row in slower) >= 95


@pytest.mark.parametrize(("rounds", "verdict"), [(1, "noise unknown"), (6, "higher")])
def test_targets_and_samples_have_a_known_noise_only_with_enough_rounds(keep, rounds, verdict):
    def measured(value):
        target = ratio_at_least("ratio", 1, "ours", "theirs", [{"ours": value, "theirs": 1}] * rounds)
        return read_run(keep("x", findings=[target.to_document()], gaps_ms=[value] * rounds))

    assert [row.comparison.change for row in compare_runs(measured(1), measured(2)).differences] == [verdict] * 2


def test_another_host_is_a_warning_and_names_stay_text(keep, diff, tmp_path):
    name = "=1+<script>"
    a = keep("x", machine={"cpus": 2}, load_average=1, **{name: 1})
    b = keep("x", machine={"cpus": 8}, load_average=9, **{name: 2})
    (a / "x.json").write_text((a / "x.json").read_text(), encoding="utf-16")  # As PowerShell redirects --json.
    text = diff(a, b)
    assert "Warning: The hosts differ: cpus is 2 in A and 8 in B." in text and "was 1 in A and 9 in B" in text
    assert "=1+&lt;script&gt;" in (tmp_path / "diff" / "diff.html").read_text()
    assert read_csv(a)[0]["metric"] == f"'{name}"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "cannot be read"),
        ("name,value", "is not the JSON report"),
        ("[]", "is not the JSON report"),
        ('{"benchmark": "replication", "machine": {}, "points": [{}]}', "lacks the field 'p50_ms'"),
        ('{"benchmark": "lock", "machine": {}}', "is a run of `bench lock`"),
    ],
)
def test_a_file_that_cannot_be_compared_is_named(keep, diff, tmp_path, content, message):
    if content is not None:
        (tmp_path / "other.json").write_text(content)
    error = diff(keep("x"), tmp_path / "other.json", exit_code=Exit.USAGE)
    assert "other.json" in error and message in error and not (tmp_path / "diff").exists()


def test_slow_puts_and_failures_are_named_although_they_have_no_rounds(run, diff, tmp_path):
    report = run(*FEW)
    for name, count in (("a", 0), ("b", 200)):
        report["follower_faults"] = [{"fault": "slow disk", "slow_puts": count}]
        report["points"][0]["failures"] = {"Unavailable": count}
        (tmp_path / f"{name}.json").write_text(json.dumps(report))
    output = diff(tmp_path / "a.json", tmp_path / "b.json")
    assert "slow puts" in output and "Failed operations: 0 in A and 200 in B." in output


def test_a_released_target_without_a_label_is_paired_by_its_name(keep, diff, tmp_path):
    target = ratio_at_least("ratio", 1, "a", "b", [{"a": 2, "b": 1}], label="Keys: a ÷ b").to_document()
    new = keep("compare", findings=[target])
    del target["label"]
    (tmp_path / "old.json").write_text(json.dumps({"benchmark": "compare", "machine": {}, "findings": [target]}))
    (row,) = diff(tmp_path / "old.json", new, "--json")["differences"]
    assert row["a"]["name"] == row["b"]["name"] == read_csv(new)[0]["name"] == "Keys: a ÷ b"


def ratings(result):
    return {(row["measurement"], row["a"]["metric"]): row["rating"] for row in result["differences"]}


def test_the_changed_setting_is_paired_and_rated(keep, diff):
    def failover(timeout_ms):
        waits_ms = [2 * timeout_ms + extra for extra in (0, 10, 20)]
        row = {"fault": "pause", "election_timeout_ms": timeout_ms, "seconds": 2, "waits_ms": waits_ms}
        index = {"faults": Rows(("$fault",), ("election_timeout_ms",)), "kills": Rows()}
        return keep("failover", index, faults=[row], kills=0, options={"--election-timeout": f"{timeout_ms}ms"})

    result = diff(failover(800), failover(300), "--json")
    assert ratings(result) == {("faults, pause, waits_ms, election timeout 800 → 300 ms", "median"): "better"}
    assert result["changed_settings"] == {"--election-timeout": ["800ms", "300ms"]}


def test_replicas_are_paired_only_at_equal_rates(keep, diff):
    def load(replicas, rates, **settings):
        ranges = {"served_per_s": [900 / replicas, 901 / replicas]}
        cluster = {**settings, "replicas": replicas}
        rows = [{**cluster, "offered_per_s": rate, "served_per_s": 900 / replicas, "ranges": ranges} for rate in rates]
        return keep("load", {"points": Rows((), (*cluster, "offered_per_s"), ("served_per_s",))}, points=rows)

    result = diff(load(3, [400, 800]), load(5, [400, 700], nodes=7), "--json")
    assert ratings(result) == {("replicas 3 → 5, 400 offered a second, nodes default → 7", "served_per_s"): "worse"}
    assert "Nothing can be compared" in diff(load(3, [800]), load(5, [700]))


@pytest.mark.parametrize(("rates", "paired"), [([125, 250], ["100 → 125 offered a second"]), ([300, 600], [])])
def test_of_different_rates_only_the_latencies_at_the_lowest_are_paired(keep, diff, rates, paired):
    def load(rates):
        rows = [{"offered_per_s": rate, "served_per_s": rate, "p50_ms": 1} for rate in rates]
        return keep("load", {"points": Rows((), ("offered_per_s",), ("served_per_s", "p50_ms"))}, points=rows)

    assert list(ratings(diff(load([100, 200]), load(rates), "--json"))) == [(name, "p50_ms") for name in paired]


def test_options_that_a_report_repeats_give_no_headline(keep, diff):
    text = diff(keep("x", kills=0, pause_ms=1), keep("x", kills=0, partition_ms=1))
    assert "Nothing can be compared" in text and "exceeds the noise" not in text


@pytest.mark.long
def test_two_repeated_experiments_are_compared_like_variants(diff, tmp_path):
    for replicas, outage_s in ((3, 8), (5, 0.3)):
        for seed in (1, 2):
            folder = tmp_path / "both" / f"replicas-{replicas}" / f"run-{seed}"
            record(Options(replicas=replicas, seed=seed), folder, outage_s=outage_s + seed / 100)
    a, b = tmp_path / "both/replicas-3", tmp_path / "both/replicas-5"
    result = diff(a, b, "--json")
    assert ratings(result)["longest outage", "max_unavailable_ms"] == "better"
    assert result["changed_settings"] == {"replicas": ["3", "5"]}
    assert "looks better, noise unknown" in diff(a / "run-1", b / "run-1/history.jsonl")
    assert f"name one of them: {a}, {b}" in diff(tmp_path / "both", b, exit_code=Exit.USAGE)


@pytest.mark.long
def test_what_is_no_experiment_is_not_compared_with_one(keep, diff, tmp_path):
    record(Options(), tmp_path / "a", outage_s=1)
    assert "is not a run of `chaos run`" in diff(keep("x"), tmp_path / "a", exit_code=Exit.USAGE)
    (tmp_path / "b.jsonl").write_text("{}")
    assert "is not the history of an experiment" in diff(tmp_path / "a", tmp_path / "b.jsonl", exit_code=Exit.USAGE)


@pytest.mark.long
def test_experiments_of_earlier_releases_are_compared(diff, tmp_path):
    for release in ("0_6_0", "0_11_0"):
        packed = Path(__file__).parents[3] / "process" / f"release_{release}" / "history.jsonl.xz"
        (tmp_path / f"{release}.jsonl").write_bytes(lzma.decompress(packed.read_bytes()))
    result = diff(tmp_path / "0_6_0.jsonl", tmp_path / "0_11_0.jsonl", "--json")
    assert {"max_unavailable_ms", "p50_during_ms"} <= {metric for _, metric in ratings(result)}
