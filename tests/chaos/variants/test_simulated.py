"""`sim run` compares settings in virtual time."""

import json
import re

import pytest

from tenfold.chaos.sim_cli import app
from tenfold.client.cli.output import Exit, run_app

KILLS = """
cluster: {nodes: 5, shards: 2}
duration: 4s
timeline: [{at: 500ms, for: 3s, fault: kill, target: [leader, leader]}]
"""
PAUSE = """
cluster: {nodes: 3, shards: 1}
duration: 4s
timeline: [{at: 500ms, for: 3s, fault: pause, target: leader}]
"""
HOLDER = """
cluster: {nodes: 3, shards: 1}
duration: 4s
timeline: [{at: 2s, fault: kill-holder}]
"""


@pytest.fixture
def compare(monkeypatch, tmp_path, capsys):
    """Returns the figures of each variant, or the error if the command exits with another `code` than 0."""
    monkeypatch.chdir(tmp_path)

    def compare(experiment, line, code=0):
        (tmp_path / "a.yaml").write_text(experiment)
        actual_code = run_app(app, ["run", "--jobs=1", "--json", "--out=out", *line.split()], name="tenfold sim")
        out, err = capsys.readouterr()
        assert actual_code == code, err
        return err if code else [variant["figures"] for variant in json.loads(out)["variants"]]

    return compare


@pytest.mark.long
def test_five_replicas_have_the_shorter_outage_and_the_higher_cost(compare, tmp_path):
    three, five = compare(KILLS, "a.yaml --replicas 3,5 --seeds 1..3")
    ratings = [five[name]["rating"] for name in ("max_unavailable_ms", "messages_per_write", "bytes_per_write")]
    assert ratings == ["better", "worse", "worse"] and 2 <= three["syncs_per_write"]["median"] <= 3.2
    page = (tmp_path / "out/comparison.html").read_text()
    assert "CPU time is not simulated" in page and re.search(r"kill of n. and n. at 0\.5 s", page)
    silent = json.loads(re.search(r'id="data">(.*?)</script>', page)[1])["charts"][0]["series"][0]["points"]
    assert [count for time_s, count in silent if time_s <= 3][-1] > 0 == silent[-1][1]


@pytest.mark.long
def test_a_short_election_timeout_replaces_a_paused_leader_sooner_and_an_equal_one_is_not_rated(compare):
    usual, equal, short = compare(PAUSE, "a.yaml --election-timeout 1s,1001ms,300ms --seeds 1..3")
    assert short["max_unavailable_ms"]["rating"] == "better" and equal == usual


@pytest.mark.long
def test_the_figures_follow_the_sync_time_and_not_the_process_that_simulates(compare):
    line = "a.yaml --sync-time 1ms,20ms --seed 1"
    fast, slow = compare(PAUSE, line)
    assert fast["write_ms"]["median"] < 4 and 15 < slow["write_ms"]["median"] < 40
    assert compare(PAUSE, f"{line} --jobs 2") == [fast, slow]


@pytest.mark.long
def test_a_write_from_each_zone_is_timed_before_the_load(compare):
    zones = "--zones a,b,c --zone-rtt a:b=2ms,a:c=30ms,b:c=70ms"
    experiment = "cluster: {nodes: 3, shards: 1}\nduration: 3s\ntimeline: [{at: 0s, for: 3s, fault: kill, target: n2}]"
    near, far = compare(experiment, f"a.yaml {zones} --leaders a,c --seed 1")
    for figures, minimums_ms in ((near, (2, 4, 32)), (far, (60, 100, 30))):
        for zone, minimum_ms in zip("abc", minimums_ms, strict=True):
            assert minimum_ms < figures[f"write_from_{zone}_ms"]["median"] < minimum_ms + 5


@pytest.mark.long
def test_the_lock_of_a_killed_holder_passes_on_within_its_ttl(compare, tmp_path):
    short, long = (figures["lock_wait_ms"]["median"] for figures in compare(HOLDER, "a.yaml --lock-ttl 1s,3s --seed 1"))
    assert 500 < short < 1300 and 2000 < long < 3300
    lines = (tmp_path / "out/lock-ttl-3s/run-1/history.jsonl").read_text().splitlines()[1:]
    events = [event for event in map(json.loads, lines) if event["type"] == "ok"]
    kill_ns = next(event["time"] for event in events if event["f"] == "kill-holder")
    before = [event for event in events if event["time"] < kill_ns]
    writes = [event for event in before if event["f"] == "put" and "/entry0" in event["key"]]
    assert len(writes) == 2 and sum(event["f"] == "census" for event in before) <= 3, "the load must be light"


@pytest.mark.long
def test_a_planted_bug_is_a_violation(compare):
    error = compare(PAUSE, "a.yaml --sync-time 1ms --seed 1 --bug commits-without-majority", Exit.FAILED)
    assert "verdict violation in run-1" in error


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("rolling --nodes 3,5", "--faults: the simulator cannot compare settings under rolling"),
        ("blob --replicas 3,5", "--workload: the simulator cannot compare settings under blob"),
        ("a.yaml --replicas 3,5 --page p.html", "--page: does not apply to a comparison"),
        ("a.yaml --replicas 3,7", "7 replicas need at least as many nodes"),
        ("a.yaml --sync-time 1,2", "--sync-time: '1' must have a unit"),
        ("kill --replicas 3,5 --duration 3s", "--duration: 3s leave no time"),
    ],
)
def test_what_cannot_be_simulated_is_refused_before_any_run(compare, tmp_path, line, problem):
    assert problem in compare(KILLS, line, Exit.USAGE) and not (tmp_path / "out").exists()
