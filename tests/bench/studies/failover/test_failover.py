"""The failover benchmark: how waits are measured, and how they are reported."""

import asyncio
import json
import math
import shutil
from types import SimpleNamespace

import pytest

from tenfold import compose
from tenfold.bench.studies.failover import command, measurement, waits
from tenfold.bench.studies.failover.results import FaultResult, JitterResult, Results, Round
from tenfold.bench.studies.failover.scenarios import SCENARIOS
from tenfold.bench.studies.failover.waits import Put
from tenfold.chaos.nemesis.catalog import NODE_FAULTS
from tenfold.client.cli.output import Exit, run_app
from tenfold.cluster.errors import Code
from tests.client.virtual_time import run
from tests.refused import refused


class PausableSystem:
    """Two shards, of which a pause stops the first for `outage_s`, or until it ends."""

    writer_shards = (1, 2)

    def __init__(self, outage_s, retry_s=0.0):
        self.target = SimpleNamespace(failover_unit_s=1.0, pause=self.pause, resume=self.resume)
        self._outage_s = outage_s
        self._retry_s = retry_s
        self._back_at = 0.0

    def _now(self):
        return asyncio.get_running_loop().time()

    async def pause(self, nodes):
        self._back_at = self._now() + self._outage_s

    async def resume(self, nodes):
        self._back_at = min(self._back_at, self._now())

    async def choose_victim(self):
        return "n1"

    async def put(self, shard):
        while shard == 1 and self._now() < self._back_at:
            await asyncio.sleep(self._retry_s or 0.1)
        await asyncio.sleep(0.002)


def run_pause(system, length_s):
    return run(measurement.run_round(system, SCENARIOS["pause"], length_s))


def test_a_put_that_waits_for_its_timeout_waits_longer_than_the_gap():
    measured = run_pause(PausableSystem(outage_s=1.2, retry_s=2.0), 5)
    assert measured.wait_s == pytest.approx(2.0, abs=0.02) and measured.gap_s == pytest.approx(1.2, abs=0.06)
    assert measured.has_recovered and measured.full_speed_after_s == 1
    assert max(wait_s for time, wait_s in measured.timeline if time < -0.25) < 0.01


def test_a_short_fault_is_kept_up_until_the_puts_are_answered():
    measured = run_pause(PausableSystem(outage_s=2.5), 1)
    assert measured.has_recovered and measured.wait_s == pytest.approx(2.5, abs=0.11)


def test_a_shard_that_answers_only_after_the_fault_has_not_recovered(monkeypatch):
    monkeypatch.setattr(measurement, "OVERTIME_S", 2)
    measured = run_pause(PausableSystem(math.inf, retry_s=0.5), 2)
    assert not measured.has_recovered and measured.wait_s > 3.9 and measured.full_speed_after_s is None


def test_a_cluster_that_never_answers_again_is_an_error(monkeypatch):
    monkeypatch.setattr(measurement, "OVERTIME_S", 1)
    monkeypatch.setattr(measurement, "RECOVERY_TIMEOUT_S", 1)
    system = PausableSystem(math.inf, retry_s=10)
    with refused(Code.DEADLINE_EXCEEDED, "no node accepted a put within 1 s after the end of pause"):
        run_pause(system, 1)


@pytest.mark.parametrize(("slow_until", "expected"), [(0, 0), (4, 4), (10, None)])
def test_one_slow_shard_of_many_is_not_full_speed(slow_until, expected):
    times = [quarter / 4 for quarter in range(-4, 40)]
    puts = [
        Put(shard, time, time + (0.3 if shard == 1 and 0 <= time < slow_until else 0.01))
        for shard in range(12)
        for time in times
    ]
    assert waits.time_to_full_speed_s(puts, 0, 10) == expected


def test_every_fault_of_nodes_is_a_scenario_and_etcd_gets_none_of_disks_or_clocks():
    assert NODE_FAULTS.keys() < SCENARIOS.keys()
    for_etcd = {name for name, scenario in SCENARIOS.items() if scenario.applies_to_etcd}
    assert {"kill", "pause", "partition", "flapping", "chain", "client-partition", "slow-leader"} < for_etcd
    assert not for_etcd & {"clock", "slow-disk", "stalled-disk", "disk-full", "wipe", "power", "corrupt"}


def test_the_default_is_fifty_kills():
    plan = command.make_plan(None, None, None, None, None)
    assert ([scenario.name for scenario in plan.scenarios], plan.rounds, plan.jitter_ms) == (["kill"], 50, None)
    plan = command.make_plan(None, None, None, "2s, 250ms", "1s")
    assert (plan.election_timeouts_ms, plan.jitter_ms, len(plan.scenarios)) == ([250, 2000], 1000, 2)


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"faults": "kill,rolling"}, "faults: 'rolling' is not one of"),
        ({"faults": ""}, "faults: '' is not one of"),
        ({"election_timeout": "1s,50ms"}, "election_timeout: 50ms must be from 200"),
        ({"election_timeout": "225ms"}, "election_timeout"),
        ({"jitter": "100ms"}, "jitter: needs --election-timeout"),
        ({"election_timeout": "1s", "jitter": "1ms,2ms"}, "jitter: takes one"),
        ({"seconds": math.nan}, "seconds"),
    ],
)
def test_bad_options_are_refused_by_name(options, problem):
    with refused(Code.INVALID_ARGUMENT, problem):
        command.make_plan(**dict.fromkeys(("faults", "rounds", "seconds", "election_timeout", "jitter")) | options)


def plan_of(options, tmp_path, monkeypatch):
    """Return the exit code of the command, and the plan that it would measure."""
    plans = []

    async def measure(plan):
        plans.append(plan)
        return Results(1, "", [result_of("pause", "tenfold", 9)], setup=plan.setup, has_targets=plan.with_targets)

    monkeypatch.setattr(command, "measure", measure)
    monkeypatch.setattr(command, "check_host", lambda: 0.0)
    monkeypatch.setattr("tenfold.bench.harness.host.measure_other_programs", lambda: 0.0)
    arguments = ["bench", "failover", "--out", str(tmp_path), *options.split()]
    return run_app(compose(arguments), arguments), next(iter(plans), None)


@pytest.mark.parametrize(
    ("options", "cluster", "with_etcd", "code"),
    [
        ("", "3 nodes, 3 replicas, 12 shards", True, 1),
        ("--no-etcd --no-targets", "3 nodes, 3 replicas, 12 shards", False, 0),
        ("--replicas 5", "5 nodes, 5 replicas, 12 shards", False, 0),
        ("--zones a,b,c,d --no-sync --targets", "4 nodes, 3 replicas, 12 shards, zones a,b,c,d, no fsync", False, 1),
    ],
)
def test_etcd_and_the_targets_belong_to_the_default_cluster(options, cluster, with_etcd, code, tmp_path, monkeypatch):
    exit_code, plan = plan_of(options, tmp_path, monkeypatch)
    assert (exit_code, plan.with_etcd) == (code, with_etcd)
    assert all(f"{cluster}." in (tmp_path / name).read_text() for name in ("failover.txt", "failover.html"))


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ("--replicas 5 --etcd", "etcd: is comparable only with the default cluster"),
        ("--replicas 2", "replicas: 2, must be at least 3"),
        ("--nodes 3 --replicas 5", "5 replicas need at least as many nodes"),
        ("--zones a,b,c --zone-rtt 90ms --election-timeout 200ms,1s", "too short for the round trip"),
    ],
)
def test_a_cluster_that_cannot_be_measured_is_refused_before_any_starts(
    options, problem, tmp_path, monkeypatch, capsys
):
    assert plan_of(options, tmp_path, monkeypatch) == (Exit.USAGE, None)
    assert problem in capsys.readouterr().err


def result_of(fault, system, *waits_s, full_speed_after_s=1, timeout_ms=1000, length_s=15):
    rounds = [Round(wait_s, wait_s, full_speed_after_s, True, [(-1, 0.01), (0, wait_s)], "") for wait_s in waits_s]
    return FaultResult(SCENARIOS[fault], system, timeout_ms, length_s, rounds)


@pytest.mark.parametrize(
    ("faults", "missed"),
    [
        ([result_of("pause", "tenfold", 2.0), result_of("pause", "etcd", 1.95)], []),
        ([result_of("pause", "tenfold", 2.2), result_of("pause", "etcd", 2.0)], ["pause: median wait beyond etcd's"]),
        ([result_of("pause", "tenfold", 1, 1, 3.1)], ["pause: longest wait"]),
        ([result_of("slow-disk", "tenfold", 1, full_speed_after_s=None)], ["slow-disk: time to full speed"]),
        ([result_of("slow-disk", "tenfold", 1, full_speed_after_s=None, length_s=3)], []),
        ([result_of("pause", "tenfold", 9, timeout_ms=5000)], []),
    ],
)
def test_targets(faults, missed):
    assert [target.name for target in Results(1, "", faults).targets() if target.met is False] == missed


def run_with(results, tmp_path, monkeypatch):
    async def measure(plan):
        return results

    monkeypatch.setattr(command, "measure", measure)
    arguments = ["bench", "failover", "--json", "--out", str(tmp_path)]
    return run_app(compose(arguments), arguments), json.loads((tmp_path / "failover.json").read_text())


@pytest.mark.parametrize(("worst", "code"), [(1499.0, 0), (1501.0, 1)])
def test_the_longest_of_fifty_gaps_decides_the_exit_code(worst, code, tmp_path, monkeypatch, capsys):
    kills = [result_of("kill", "tenfold", *[0.9] * 49, worst / 1000), result_of("kill", "etcd", *[1.0] * 50)]
    exit_code, document = run_with(Results(50, "", kills), tmp_path, monkeypatch)
    assert exit_code == code and document["kills"] == len(document["gaps_ms"]["tenfold"]) == 50
    assert document["summary_ms"]["etcd"]["p50"] == 1000.0 and document["findings"][0]["figure"] == worst


def test_election_timeouts_get_their_own_charts_and_points(tmp_path, monkeypatch, capsys):
    faults = [result_of("pause", "tenfold", ms / 1000, timeout_ms=ms) for ms in (200, 2000)]
    jitter = [JitterResult("tenfold", ms, 400, 20, elections, 1.0) for ms, elections in ((200, 5), (2000, 0))]
    exit_code, document = run_with(Results(1, "", faults, jitter), tmp_path, monkeypatch)
    assert exit_code == 0 and [row["elections_per_shard_per_minute"] for row in document["jitter"]] == [15, 0]
    assert '"points":[[0,15.0],[1,0.0]]' in (tmp_path / "failover.html").read_text()


@pytest.mark.extended
@pytest.mark.timed
@pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed")
async def test_a_partition_stops_both_real_systems_until_they_elect_a_leader():
    results = await measurement.measure(command.make_plan("partition", 1, 1, None, None))
    assert [result.system for result in results.faults] == ["tenfold", "etcd"]
    assert all(result.has_recovered and 0.5 < result.median_gap_s < 10 for result in results.faults)
