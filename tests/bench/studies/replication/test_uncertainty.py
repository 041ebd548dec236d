"""The replication report shows its noise, and answers the options that the user combined together."""

import json
import re
from dataclasses import replace

import pytest

from tenfold.bench.studies.replication.cases import Case, Setup, Work
from tenfold.bench.studies.replication.report import build_report
from tenfold.chaos.base.report.markup import (
    Detail,
)
from tests.bench.busy_host import set_other_programs
from tests.bench.studies.replication.model import ideal_ms, model_results, run, with_latencies

__all__ = ["run"]

pytestmark = pytest.mark.long


def first_chart(page_path):
    page = page_path.read_text()
    number = int(re.search(r'data-chart="(\d+)"', page)[1])
    return json.loads(re.search(r'id="data">(.*?)</script>', page)[1])["charts"][number]


@pytest.fixture
def page_path(tmp_path):
    return tmp_path / "deep" / "er" / "replication.html"


def test_replicas_and_a_round_trip_are_answered_together_in_the_summary_and_the_first_chart(run, page_path):
    run("--replicas=3,5", "--rtt=20ms")
    answer = "“put, 20 ms round trip” takes 23.0 ms with 3 replicas and 25.0 ms with 5 replicas."
    summary = build_report(model_results(run.plan, ideal_ms), ["replicas", "rtt"]).to_text(Detail.SCREEN)
    assert answer in " ".join(summary.split("\n\n")[1].split())
    assert answer in page_path.read_text().partition("</header>")[0]
    chart = first_chart(page_path)
    assert chart["ticks"] == [[3, "3 replicas"], [5, "5 replicas"]]
    assert [value for _, value in chart["series"][0]["points"]] == pytest.approx([0.023, 0.025])


@pytest.mark.parametrize(
    ("options", "case"),
    [
        ("--rtt=20 --fsync=5 --only=rtt", Case(Work.PUT, Setup(rtt_ms=20, fsync_ms=5))),
        ("--replicas=1,3,5 --rtt=7 --fsync=5 --service=locks", Case(Work.LOCK, Setup(5, rtt_ms=7, fsync_ms=5))),
        ("--replicas=5 --consistency=lease", Case(Work.GET_LEASE, Setup(5))),
        ("--rtt=20 --value-size=4KiB", Case(Work.PUT, Setup(rtt_ms=20), value_bytes=4096)),
        ("--fsync=5 --batch=10", Case(Work.PUT, Setup(fsync_ms=5), batch=10)),
    ],
)
def test_the_first_line_has_all_the_given_settings(run, options, case):
    run(*options.split())
    (sweep,) = run.plan.sweeps()["combined"]
    assert next(iter(sweep.lines.values()))[-1] == case and case in run.plan.cases()


def test_many_values_are_combined_only_at_their_highest(run):
    run("--replicas=5", "--rtt=1,2,3", "--fsync=1,2,3", "--service=keys")
    assert list(run.plan.sweeps()["combined"][0].lines) == ["put, 3 ms round trip, 3 ms added per fsync"]


def test_one_setting_needs_no_combination_and_has_the_first_chart(run, page_path):
    run("--service=keys,locks", "--fsync=5")
    assert "combined" not in run.plan.sweeps()
    assert first_chart(page_path)["label"] == "Median latency by the time added to each fsync"


@pytest.mark.parametrize(
    ("five_ms", "caveat"),
    [
        ([19.4, 12, 7.7], "The difference between 3 replicas and 5 replicas is within the noise"),
        ([8.7, 13.5, 30], ""),
    ],
)
def test_the_summary_names_noise_and_the_chart_has_their_ranges(run, page_path, five_ms, caveat):
    run("--only=replicas", "--service=keys")
    plan = replace(run.plan, replicas=(3, 5))
    latencies_ms = {Case(Work.PUT, Setup(3)): [5.8, 9, 19.9], Case(Work.PUT, Setup(5)): five_ms}
    report = build_report(with_latencies(model_results(plan, ideal_ms), latencies_ms), [])
    summary = " ".join(report.to_text(Detail.SCREEN).split())
    assert caveat in summary and ("within the noise" in summary) == bool(caveat)
    report.content.write_page(page_path)
    assert first_chart(page_path)["series"][0]["ranges"][0] == pytest.approx([0, 0.0058, 0.0199])


def test_the_page_of_a_busy_host_warns_first(run, page_path, monkeypatch):
    set_other_programs(monkeypatch, 0.8)
    run("--only=replicas", "--service=keys")
    assert re.search(r"tone-warning.*?warning.>Warning: the host was busy", page_path.read_text().partition("<main")[2])
