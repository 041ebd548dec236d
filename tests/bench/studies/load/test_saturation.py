"""`tenfold bench load` without processes: its search, its figures, its explanations, its options and its workloads."""

import asyncio
import json
from collections import Counter
from dataclasses import replace
from random import Random
from unittest.mock import AsyncMock

import pytest

from tenfold import compose
from tenfold.bench.harness.drivers.distributions import Distribution, create_chooser
from tenfold.bench.harness.drivers.workloads import WORKLOADS, default_load
from tenfold.bench.harness.load import Sample, record_open_loop
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.studies.load import command
from tenfold.bench.studies.load.curve import Curve, Setup, summarize_step
from tenfold.bench.studies.load.limits import find_limit
from tenfold.bench.studies.load.options import WorkloadOptions, parse_load
from tenfold.bench.studies.load.page import build_document
from tenfold.bench.studies.load.results import Results
from tenfold.bench.studies.load.utilization import LoopTime
from tenfold.bench.studies.load.workload_file import FileLoad, FileSteps
from tenfold.bench.studies.load.zones import REQUESTS, Placement, ZoneLatency, minimums_ms
from tenfold.chaos.base import open_loop
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop
from tenfold.client.cli.output import Exit, Output, run_app
from tenfold.cluster.topology import parse_topology
from tests.bench.studies.load.model import IDLE, NODES, QUIET, search, step
from tests.node.cluster_world import ClusterWorld

# -- the search and the figures ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("capacity", [4.7, 130, 5000, 17_300])
def test_the_rate_rises_to_twice_the_capacity_in_few_steps(capacity):
    curve = search(lambda rate: min(rate, capacity))
    assert (curve.peak_per_s, curve.overload_share) == (capacity, 1)
    assert 1.95 <= curve.overloaded.offered_per_s / capacity <= 2.2
    assert curve.steps[0].offered_per_s < capacity and len(curve.steps) <= 14


def test_a_collapse_is_measured_against_the_peak_between_two_doublings():
    curve = search(lambda rate: rate if rate <= 5000 else 3000)
    assert (curve.peak_per_s, curve.overload_share) == (5000, 0.6)
    assert (
        "it serves only 60% of its peak"
        in Results("puts", default_load("kv"), [curve]).to_document()["curves"][0]["summary"]
    )


@pytest.mark.parametrize(
    ("served", "phrase"), [(208, "it served 208, which is more than in any round"), (104, "it still serves its peak")]
)
def test_no_cluster_is_said_to_serve_more_than_its_peak(served, phrase):
    curve = Curve(Setup(3, 3), [step(50, 50), step(208, served)], [step(120, rate) for rate in (95, 100, 105)])
    summary = Results("puts", default_load("kv"), [curve]).to_document()["curves"][0]["summary"]
    assert phrase in summary and "% of its peak" not in summary


def test_a_part_of_a_window_without_requests_does_not_widen_the_range_of_latencies():
    samples = [Sample(due=0.5, sent=0.5, ended=0.502), Sample(due=2.5, sent=2.5, ended=2.504)]
    _, low_ms, high_ms, _ = summarize_step(1, samples, (0.0, 3.0), QUIET, {}).slices["p50_ms"]
    assert (low_ms, high_ms) == pytest.approx((2, 4))


def test_one_stalled_step_does_not_end_a_curve():
    assert search(lambda rate: 50 if rate == 400 else min(rate, 5000)).peak_per_s == 5000


def test_a_cluster_that_serves_nothing_ends_the_curve():
    curve = search(lambda rate: 0)
    assert (
        len(curve.steps) == 1
        and "No request was served"
        in Results("puts", default_load("kv"), [curve]).to_document()["curves"][0]["summary"]
    )


def test_a_step_counts_latency_from_the_due_time_and_throughput_within_its_window():
    warm_up = Sample(due=9.5, sent=9.5, ended=10.5)
    prompt = Sample(due=10.1, sent=10.1, ended=10.2)
    sent_late = Sample(due=11.0, sent=13.0, ended=13.5)
    failed = Sample(due=11.5, sent=11.5, ended=11.5, failure="OVERLOADED")
    result = summarize_step(1.5, [warm_up, prompt, sent_late, failed], (10.0, 12.0), QUIET, {})
    assert (result.served_per_s, result.requests, result.backlog, result.failures) == (1, 3, 1, {"OVERLOADED": 1})
    assert (result.p50_ms, result.p99_ms, result.late_p99_ms) == pytest.approx((100, 2500, 2000))


async def test_requests_that_never_end_or_were_never_sent_are_recorded_as_unfinished():
    samples = await record_open_loop(asyncio.Event().wait, [0, 0, 3600], timeout_s=0.01)
    assert [sample.failure for sample in samples] == ["UNFINISHED"] * 3


async def test_an_expected_error_is_a_failure_and_any_other_ends_the_loop_at_once():
    (sample,) = await record_open_loop(AsyncMock(side_effect=KeyError), [0], expected_errors=(LookupError,))
    assert sample.failure == "KeyError"
    async with asyncio.timeout(60):
        with pytest.raises(TimeoutError, match="the user's"):
            await record_open_loop(AsyncMock(side_effect=TimeoutError("the user's")), [0, 3600])


async def test_an_open_loop_that_is_behind_lets_its_requests_run():
    drawn, drawn_at_first_send = [], []

    async def send(due):
        drawn_at_first_send.append(len(drawn))

    await open_loop.run_open_loop(send, (drawn.append(0) or -1.0 for _ in range(3 * open_loop.BURST_MAX)))
    assert drawn_at_first_send[0] <= open_loop.BURST_MAX + 1


async def test_a_request_that_waits_for_a_place_stays_due_at_its_offset():
    in_flight, due_times, peaks = [], [], []

    async def send(due):
        in_flight.append(due)
        due_times.append(due)
        peaks.append(len(in_flight))
        await asyncio.sleep(0)
        in_flight.pop()

    await open_loop.run_open_loop(send, [0] * 10, in_flight_max=3)
    assert max(peaks) == 3 and due_times == [due_times[0]] * 10


# -- the limit ---------------------------------------------------------------------------------------------------------

BUSY = LoopTime(running=0.95, waiting=0.02)
CROWDED = LoopTime(running=0.45, waiting=0.4)
STARVED = {"host": 1.0, "other_programs": 0.87, "generators": [LoopTime(0.04, 0.12)], "replicating": 0.83}
STARVED_NODES = {"n1": LoopTime(0.12, 0.34), "n2": LoopTime(0.05, 0.19)}
SLOW_DISKS = dict.fromkeys(NODES, 0.88)


def limit_of(use, is_built_in=True, **fields):
    curve = Curve(Setup(3, 3), [step(500, 500), step(1250, 1000, replace(QUIET, **use), **fields), step(2000, 990)])
    return find_limit(curve, is_built_in=is_built_in)


@pytest.mark.parametrize(
    ("use", "resource"),
    [
        ({"generators": [IDLE, BUSY]}, "generator"),
        ({"nodes": {**QUIET.nodes, "n2": BUSY}, "syncing": SLOW_DISKS}, "node-cpu"),
        ({"host": 0.99, "nodes": dict.fromkeys(NODES, CROWDED), "syncing": SLOW_DISKS, "replicating": 1}, "host-cpu"),
        ({"syncing": SLOW_DISKS, "replicating": 1}, "disk"),
        ({"host": 1.0, "other_programs": 0.9, "syncing": SLOW_DISKS}, "disk"),
        ({"replicating": 1}, "link"),
        ({"host": 0.8, "generators": [CROWDED], "nodes": dict.fromkeys(NODES, CROWDED)}, "host-cpu"),
        ({"generators": [LoopTime(0.7, 0)], "nodes": {**QUIET.nodes, "n1": LoopTime(0.5, 0)}}, "generator"),
        ({"generators": [LoopTime(0.4, 0)], "nodes": {**QUIET.nodes, "n1": LoopTime(0.5, 0)}}, "unknown"),
        ({}, "unknown"),
        # These two were measured beside other programs: with a round trip of 500 ms, and with an fsync as long.
        (STARVED | {"nodes": STARVED_NODES, "syncing": {"n1": 0.03, "n2": 0.02}}, "link"),
        (STARVED | {"nodes": {"n1": LoopTime(0.11, 0.33)}, "syncing": {"n1": 0.55}}, "disk"),
        ({"host": 1.0, "other_programs": 0.9}, "unknown"),
        ({"syncing": {**QUIET.syncing, "n3": 0.99}, "replicating": 1}, "unknown"),
        ({"syncing": {}, "replicating": 1}, "unknown"),
    ],
)
def test_a_resource_is_blamed_only_on_its_own_evidence(use, resource):
    assert limit_of(use).resource == resource


def test_a_busy_disk_or_link_is_not_blamed_for_what_a_workload_file_waits_for():
    assert limit_of({"syncing": SLOW_DISKS}, is_built_in=False).resource == "unknown"
    assert limit_of({"replicating": 1}, is_built_in=False).resource == "unknown"


def test_a_lock_is_blamed_if_most_of_the_backlog_waits_for_it():
    limit = limit_of({"replicating": 1}, backlog=250, lock_waiters={"a": 3, "invoices": 240})
    assert limit.resource == "lock" and "243 of 250" in limit.explanation and "'invoices'" in limit.explanation
    assert limit_of({"generators": [BUSY]}, backlog=250, lock_waiters={"a": 3}).resource == "generator"


def test_failures_are_the_limit_if_they_explain_most_of_what_was_not_served():
    limit = limit_of({}, failures={"CONDITION_FAILED": 240})
    assert limit.resource == "failures" and "240 failed, most often with CONDITION_FAILED" in limit.explanation
    assert limit_of({}, failures={"CONDITION_FAILED": 5}).resource == "unknown"


# -- options and workloads ---------------------------------------------------------------------------------------------


@pytest.fixture
def bench(tmp_path):
    return lambda line: run_app(compose(["bench"]), ["bench", *line.split(), "--out", str(tmp_path)])


@pytest.mark.parametrize(
    "line",
    [
        "--reads 95",
        "--reads nan",
        "--value-size 2MiB",
        "--value-size 1,2",
        "--keys 0",
        "--keys 100000 --value-size 1MiB",
        "--distribution normal",
        "--mix g",
        "--mix a --workload queue",
        "--consistency stale --workload blob",
        "--value-size 10 --workload locks",
        "--workload sql",
        "--replicas 0",
        "--replicas 5 --nodes 3,6",
        "--nodes 0",
        "--nodes 2 --zones us,eu,ap",
        "--nodes 30,40",
        "--node-cpu 0%",
        "--node-cpu 10",
        "--node-cpu 10% --dir somewhere",
        "--nodes 3 --address nonsense",
        "--address nonsense --dir somewhere",
        "--generators 3 --clients 2",
        "--generators 4 --clients-per-node 1 --nodes 3,6",
        "--clients-per-node 4 --clients 12",
        "--clients-per-node 100 --nodes 3,12",
        "--peak-only",
        "--partitions 2",
        "--partitions 13 --workload queue",
        "--partitions 0 --workload stream",
        "--in-memory --workload lock",
        "--replicas 3 --dir somewhere",
        "--leaders eu --dir somewhere",
        "--leaders ap --zones us,eu",
        "--zone ap --zones us,eu",
        "--zone-rtt us:eu=10ms",
        "--election-timeout 10ms",
        "--workload missing.py",
        "--keys 5 --workload invoices.py",
    ],
)
def test_an_option_that_cannot_be_honoured_is_named(bench, line, capsys, tmp_path):
    assert bench(f"load {line}") == Exit.USAGE
    assert f"{line.split()[0]}: " in capsys.readouterr().err and not list(tmp_path.iterdir())


def test_a_malformed_address_is_named(bench, capsys):
    assert bench("load --address nonsense") == Exit.USAGE and "--address" in capsys.readouterr().err


def test_the_options_apply_together_and_override_a_mix():
    load = parse_load("keys", WorkloadOptions("E", "99.5%", "4KiB", "2000", "hotspot", "lease"))
    assert load.describe() == "99.5% lease scan and 0.5% insert on 2,000 keys (hotspot), with values of 4 KiB"
    assert parse_load("kv", WorkloadOptions(mix="d")).distribution is Distribution.LATEST


@pytest.mark.parametrize(
    ("distribution", "popular", "share"),
    [("uniform", range(20), 0.2), ("hotspot", range(20), 0.8), ("zipf", [0], 0.189), ("latest", [-1], 0.189)],
)
def test_each_distribution_prefers_its_keys(distribution, popular, share):
    choose = create_chooser(Distribution(distribution), 100, Random(1))
    counts = Counter(choose() for _ in range(10_000))
    assert len(counts) == 100 and sum(counts[index] for index in popular) / 10_000 == pytest.approx(share, abs=0.015)


@pytest.mark.long
@pytest.mark.parametrize(
    ("service", "mix"), [("kv", "d"), ("kv", "e"), ("kv", "f"), ("lock", None), ("queue", None), ("stream", None)]
)
def test_a_workload_removes_its_own_data_and_nothing_else(service, mix):
    with asyncio.Runner(loop_factory=lambda: SimLoop(1, permute=False)) as runner:
        runner.run(use_and_remove(service, mix))


async def use_and_remove(service, mix):
    async def list_everything():
        return (
            [item.key async for item in client.kv.scan()],
            [lock.name for lock in await client.lock.list()],
            [queue.name for queue in await client.queue.list()],
            [topic.topic for topic in await client.stream.list()],
        )

    load = parse_load(service, WorkloadOptions(mix, reads="50%", keys="3"))
    async with ClusterWorld(shards=2) as world, world.client() as client:
        await client.kv.put("tenfold-bench", "mine")
        await client.queue.send("tenfold-bench", "mine")
        await client.stream.produce("tenfold-bench", "mine")
        await client.lock.acquire("tenfold-bench")
        before = await list_everything()
        workload = WORKLOADS[service](client, load)
        await workload.prepare()
        assert await asyncio.gather(*(workload.operation() for _ in range(20))) == [1] * 20
        if service == "lock":  # As a generator that was killed would leave it.
            await client.lock.acquire(f"{load.prefix}-0")
        assert await list_everything() != before
        assert await workload.remove() and not await workload.remove()
        assert await list_everything() == before


@pytest.mark.long
@pytest.mark.parametrize(("service", "partitions"), [("lock", None), ("queue", "4"), ("stream", "100")])
def test_the_warm_up_of_a_new_client_writes_to_every_shard(service, partitions):
    with asyncio.Runner(loop_factory=lambda: SimLoop(1, permute=False)) as runner:
        runner.run(warm_up_new_client(service, partitions))


async def warm_up_new_client(service, partitions):
    def count_calls():
        return sum((Counter({row.shard: row.requests for row in node.status().replicas}) for node in nodes), Counter())

    load = parse_load(service, WorkloadOptions(reads="0%", partitions=partitions))
    async with ClusterWorld(shards=4) as world, world.client() as owner, world.client() as client:
        nodes = world.nodes.values()
        await WORKLOADS[service](owner, load).prepare()
        workload, before = WORKLOADS[service](client, load), count_calls()
        warm_up = workload.plan_warm_up(4)
        for _ in range(workload.count_warm_ups(load, 4)):
            await warm_up()
        assert (count_calls() - before).keys() >= {1, 2, 3, 4}


async def test_overlapping_steps_of_a_file_are_different_clients(tmp_path, capsys):
    path = tmp_path / "steps.py"
    path.write_text("print('loaded')\nasync def step(client, history):\n    await client(history.client)\n")
    numbers = []

    async def client(number):
        numbers.append(number)
        await asyncio.sleep(0)

    run_step = FileSteps(FileLoad(str(path)), generator=1, generators=2).operation_of(client)
    await asyncio.gather(run_step(), run_step())
    await run_step()
    assert numbers[:2] == [2, 4] and numbers[2] in (2, 4) and not capsys.readouterr().out


# -- zones -------------------------------------------------------------------------------------------------------------

TOPOLOGY = parse_topology(["us", "eu", "ap"], "us:eu=10ms,us:ap=70ms,eu:ap=140ms")


@pytest.mark.parametrize(
    ("client", "leader", "live", "voters", "expected"),
    [
        ("us", "us", "us eu ap", 3, [10, 10, 0, 0]),
        ("ap", "us", "us eu ap", 3, [80, 80, 70, 0]),
        ("eu", "us", "us ap", 3, [80, 80, 10, 10]),
        ("us", "ap", "eu ap", 3, [210, 210, 70, 10]),
        ("eu", "ap", "us us eu eu ap", 5, [210, 210, 140, 0]),
        ("ap", "eu", "eu", 1, [140, 140, 140, 140]),
    ],
)
def test_the_minimum_is_the_way_to_the_leader_and_to_its_nearest_live_majority(client, leader, live, voters, expected):
    assert list(minimums_ms(TOPOLOGY, client, leader, live.split(), voters).values()) == expected


def place_leaders(*medians_ms):
    figures = [Figure(ms, ms - 1, ms + 1) for ms in medians_ms]
    latencies = map(ZoneLatency, ["<ap>"] * 4, REQUESTS, figures, [80, 80, 70, 0], strict=False)
    return [Placement(3, 3, "us", "", list(latencies), TOPOLOGY.round_trips), Placement(3, 3, "", "us", [])]


def test_a_latency_is_counted_as_within_only_near_its_minimum():
    results = Results("puts", default_load("kv"), [search(lambda rate: min(rate, 500))], place_leaders(96, 97, 50, 5))
    summary = build_document(results).to_text()
    assert "97.0 ms (80)" in summary and "2 of 4 median" in " ".join(summary.split())
    assert "ap to eu 140 ms" in " ".join(summary.split())
    assert "us down: a shard loses its majority" in summary


# -- the report --------------------------------------------------------------------------------------------------------


def test_two_runs_are_kept_and_compared(bench, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(command, "write_plot", lambda *_: False)  # matplotlib is slow to import.
    for name, capacity in (("a", 1000), ("b", 700)):
        (tmp_path / name).mkdir()
        curves = [search(lambda rate, most=capacity: min(rate, most))]
        zones = place_leaders(80_000 / capacity, 81, 71, 2)
        command.write_report(Output(json_wanted=True), tmp_path / name, Results("<b>.py", None, curves, zones))
        point = json.loads(capsys.readouterr().out)["points"][0]
        assert point.items() >= {"replicas": 3, "offered_per_s": 100, "served_per_s": 100, "p99_ms": 9}.items()
    page = (tmp_path / "a" / "load.html").read_text()
    assert "<b>.py" not in page and "<ap>" not in page and "81.0 ms (80)" in page
    assert bench(f"diff {tmp_path / 'a'} {tmp_path / 'b'} --json") == 0
    differences = json.loads(capsys.readouterr().out)["differences"]
    verdicts = {(row["measurement"], row["a"]["metric"]): row["verdict"] for row in differences}
    assert verdicts["replicas 3", "peak_per_s"] == "lower"
    assert verdicts["put from <ap>, leader in us, replicas 3", "p50_ms"] == "higher"
    assert verdicts["replicas 3, 100 offered a second", "p50_ms"] == "equal"
