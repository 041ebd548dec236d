"""`tenfold bench soak` and `tenfold bench growth` run, and the soak test notices growth."""

import asyncio
import json
import subprocess
import sys

import pytest

from tenfold.bench.internal.space.shapes.bystander import LEASE_S
from tenfold.bench.internal.space.shapes.catalog import SHAPES
from tenfold.bench.internal.space.shapes.runner import measure_shape
from tenfold.bench.internal.space.shapes.trial import Shape
from tenfold.bench.internal.space.soak import ALL_WORK, Sample, judge_costs, judge_levelling
from tests.waiting import keep_fault_for


def run_bench(name, directory, *options):
    command = [sys.executable, "-m", "tenfold", "bench", name, "--out", directory, *options]
    run = subprocess.run(command, capture_output=True, text=True)
    assert run.returncode == 0, run.stderr
    return json.loads((directory / f"{name}.json").read_text())


def test_steady_growth_misses_the_target_and_a_sawtooth_meets_it():
    samples = [Sample(time_s, "n1", 100 + time_s % 200, 100 + time_s / 20, {}) for time_s in range(10, 1801, 10)]
    disk, memory, *_ = judge_levelling(samples, 1800)
    assert (disk.met, memory.met) == (True, False)


@pytest.mark.parametrize(
    ("memory_mib", "missed"),
    [
        (lambda time_s: 250 + 10 * max(0, time_s - 1530), "peak memory, final memory"),
        (lambda time_s: 250 + 0.9 * max(0, time_s - 1530), "final memory"),
        (lambda time_s: 250 + (0 if time_s % 90 else time_s), "peak memory"),
        (lambda time_s: 250 + time_s * 150 / 3600, "memory growth"),
        (lambda time_s: 200 + time_s % 270 / 2, None),
        (lambda time_s: 120 + min(time_s, 500) / 3, None),
    ],
    ids=["late runaway", "late doubling", "growing spikes", "slow leak", "sawtooth", "warm-up"],
)
def test_growth_that_the_medians_hide_misses_a_target(memory_mib, missed):
    samples = [Sample(time_s, "n1", 100, memory_mib(time_s), {}) for time_s in range(10, 1801, 10)]
    names = [target.name.partition(" of ")[0] for target in judge_levelling(samples, 1800) if not target.met]
    assert ", ".join(names) == (missed or "")


def test_a_rising_cost_misses_the_target_and_spikes_during_faults_do_not():
    times_s = range(2, 1201, 2)
    costs = {
        "rising": [(time_s, 300 + time_s) for time_s in times_s],
        "spikes": [(time_s, 50 * time_s if time_s % 90 < 15 else 300) for time_s in times_s],
        "failed early": [(2, 300)],
    }
    assert [target.met for target in judge_costs(costs, 1200)] == [False, True, None]


@pytest.mark.extended
@pytest.mark.timed
def test_a_short_soak_injects_each_fault_and_verifies_the_data(tmp_path):
    report = run_bench("soak", tmp_path, "--duration", "5s")
    assert report["faults"] == ["kill n2", "pause n1", "partition n3"]
    assert report["problems"] == [] and report["written_mib"] > report["live_mib"] > 0
    assert all(cpu_us > 0 for _, cpu_us in report["cpu_us_per_record"][ALL_WORK])


@pytest.mark.extended
@pytest.mark.timed
def test_a_quick_growth_run_measures_cpu_disk_and_backups(tmp_path):
    findings = run_bench("growth", tmp_path, "--quick", "--only", "keys")["findings"]
    assert [finding["unit"] for finding in findings] == ["MiB extra"] * 4 + ["times"] * 3 + ["MiB"]


@pytest.mark.extended
@pytest.mark.timed
def test_a_quick_growth_run_measures_graphs(tmp_path):
    findings = run_bench("growth", tmp_path, "--quick", "--only", "graphs")["findings"]
    assert [finding["unit"] for finding in findings] == ["ms of CPU", "MiB", "times"]


@pytest.mark.extended
@pytest.mark.timed
@pytest.mark.parametrize("name", SHAPES)
def test_a_quick_growth_run_measures_a_shape(tmp_path, name):
    (shape,) = run_bench("growth", tmp_path, "--quick", "--only", name, "--nodes", "1")["shapes"]
    assert shape["large"]["cpu_us"] > 0 and shape["large"]["peak_memory_mib"] > 0


@pytest.mark.extended
@pytest.mark.timed
async def test_a_shape_that_stalls_the_nodes_shows_an_election_and_a_lost_lease():
    async def stall_at_full_size(trial, size):
        cluster = trial.cluster
        async with trial.measuring(size):
            await trial.client.kv.put("key", "value")
            if size > 1:
                leader = (await cluster.leaders())[1]
                await cluster.pause(*cluster.nodes)
                await asyncio.to_thread(keep_fault_for, LEASE_S)
                await cluster.resume(*set(cluster.nodes) - {leader})
                await trial.client.kv.put("key", "needs a new leader")
                await cluster.resume(leader)

    result = await measure_shape("stall", Shape(stall_at_full_size, 10, "stall"), nodes=3)
    assert not result.problem
    healthy, stalled = result.measurements
    assert (healthy.elections, healthy.lost_leases) == (0, 0)
    assert stalled.elections > 0 and stalled.lost_leases == 1
    assert result.to_row()[-1] == "NOT MET"
