"""The commands of `tenfold bench` that can be tried without a cluster."""

import json
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold import compose
from tenfold.bench.harness.targets import Target, render_targets
from tenfold.bench.internal.paired import command as paired
from tenfold.bench.internal.paired import probe
from tenfold.bench.studies.compare import command as compare
from tenfold.bench.studies.compare.guards import Verdict
from tenfold.client.cli.output import run_app


@pytest.fixture
def bench(tmp_path):
    return lambda line: run_app(compose(["bench"]), ["bench", *line.split(), "--out", str(tmp_path)])


def test_the_log_benchmark_leaves_only_its_report(bench, tmp_path):
    assert bench("wal --seconds 0.1") == 0
    assert {path.name for path in tmp_path.rglob("*") if path.is_file()} == {"wal.json", "wal.txt", "points.csv"}
    assert json.loads((tmp_path / "wal.json").read_text())["rounds_per_s"] > 0


def test_paired_measures_this_installation_by_default(bench, monkeypatch, capsys):
    async def measure_failover(run):
        run.results["Tenfold"]["failover"] += [1, 2, 6]

    monkeypatch.setitem(paired.PARTS, "failover", measure_failover)
    assert bench("paired --only failover") == 0
    assert "| gap after a leader is killed | 2.00 s |" in capsys.readouterr().out


async def test_a_paired_window_in_which_no_request_ends_is_lengthened(monkeypatch):
    monkeypatch.setattr(probe, "time", SimpleNamespace(perf_counter=count().__next__))  # A request takes a second.
    assert await probe._requests_per_s(AsyncMock(), callers=1, seconds=0.5) == 1


@pytest.mark.parametrize(
    "line",
    [
        "paired --side old",
        "paired --side moto,.,python",
        "paired --side a,missing,python",
        "wal --seconds nan",
        "interfaces --only sql",
    ],
)
def test_an_invalid_option_is_named(bench, line, capsys):
    assert bench(line) != 0
    assert line.split()[1] in capsys.readouterr().err


def test_the_terminal_names_a_comparison_in_the_manuals_words():
    target = Target(
        "stream, those of a Kafka client against three files",
        "times",
        1,
        at_least=True,
        figure=0.5,
        label="Streams: records a second of one Kafka producer",
    )
    entries = [target.to_document() | {"verdict": Verdict.REGRESSION}]
    for text in (compare.render_results(entries), compare.describe_regressions(entries), render_targets([target])):
        assert "Streams: records a second of one Kafka producer" in text and target.name not in text
