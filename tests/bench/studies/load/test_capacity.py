"""How `tenfold bench load` takes turns, compares capacities, and explains them."""

import asyncio
import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold.bench.harness.drivers.workloads import CachedKeys, Keys, default_load
from tenfold.bench.harness.load import through_idle_client
from tenfold.bench.studies.load import plot, runner
from tenfold.bench.studies.load.clusters import ClusterOptions, plan_clusters
from tenfold.bench.studies.load.costs import RoleCosts, attribute_costs
from tenfold.bench.studies.load.curve import UNLIMITED, Curve, Setup
from tenfold.bench.studies.load.options import WorkloadOptions, parse_load
from tenfold.bench.studies.load.results import Results
from tenfold.bench.studies.load.runner import Search, measure_in_turns
from tenfold.bench.studies.load.utilization import LoopTime, ShardLoad
from tenfold.chaos.base.cpu_meter import CpuMeter
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.ring.ring import shard_of
from tests.bench.studies.load.model import QUIET, step


def small(nodes, replicas, peak, cpu=0.1, calls=(100,) * 12, others=1, entries=0, per_node=None, **use):
    """Return a curve of small nodes, whose rounds are within 5% of `peak`."""
    clients = per_node * nodes if per_node else 96
    processes = {f"n{number + 1}": cpu * others for number in range(nodes)} | {"n1": cpu}
    shards = {shard: ShardLoad("n1", ["n2"], count, entries) for shard, count in enumerate(calls, 1)}
    use = replace(QUIET, processes=processes, shards=shards, **use)
    steps = [step(10, 10), step(2 * peak, peak, use, backlog=500)]
    rounds = [step(UNLIMITED, factor * peak, use, backlog=clients) for factor in (0.95, 1, 1.05)]
    return Curve(Setup(nodes, replicas, 0.1, clients, per_node), steps, rounds)


def report(*curves, service="kv", workload=None, **settings):
    load = parse_load(service, workload or WorkloadOptions(reads="0%"))
    return Results("puts", load, curves, **settings).to_document()


class DriftingRamp:
    """A cluster on a host that becomes 1% slower with each step of any cluster."""

    def __init__(self, setup, capacity, turns):
        self.curve, self.latency_s, self._capacity, self._turns = Curve(setup), 3 / capacity, capacity, turns

    async def measure_step(self, rate):
        self._turns.append(self)
        return step(rate, min(rate, self._capacity * 0.99 ** len(self._turns)))

    async def probe(self):
        pass

    async def read_terms(self):
        return {1: 3 if self._turns else 1}


@pytest.mark.parametrize("clients", [None, 96])
async def test_a_drifting_host_keeps_the_ratio_of_the_peaks(clients):
    turns = []
    ramps = [DriftingRamp(Setup(nodes, 3, clients=clients), 100 * nodes, turns) for nodes in (3, 12)]
    await measure_in_turns(ramps, rounds=5)
    few, many = curves = [ramp.curve for ramp in ramps]
    assert many.peak_per_s / few.peak_per_s == pytest.approx(4, rel=0.02)
    common_rate = report(*curves)["common_rate_per_s"]
    for curve in curves:
        assert curve.peak.low < curve.peak_per_s < curve.peak.high and curve.overloaded and curve.elections == 2
        rates = [step.offered_per_s for step in curve.sustained_steps]
        assert common_rate in rates and 0.75 * curve.peak_per_s < rates[-1] <= curve.peak_per_s


async def test_a_quick_search_finds_the_peaks_in_fewer_steps():
    full_turns, quick_turns = [], []
    await measure_in_turns([DriftingRamp(Setup(3, 3), 1000, full_turns)], rounds=2)
    ramp = DriftingRamp(Setup(3, 3), 1000, quick_turns)
    await measure_in_turns([ramp], 2, Search(fills_knee=False))
    assert len(quick_turns) < len(full_turns) and 900 < ramp.curve.peak_per_s < 1000 and ramp.curve.overloaded


@pytest.mark.parametrize(("ends_at", "steps"), [(0, [1, 1]), (3, [2, 1])])
async def test_a_search_whose_time_is_up_still_answers_with_lower_bounds(ends_at, steps, monkeypatch):
    turns = []
    monkeypatch.setattr(runner, "time", SimpleNamespace(monotonic=lambda: len(turns)))  # A step takes a second.
    ramps = [DriftingRamp(Setup(replicas, replicas), 1000, turns) for replicas in (1, 3)]
    await measure_in_turns(ramps, 2, Search(ends_at=ends_at))
    curves = [ramp.curve for ramp in ramps]
    assert [len(curve.steps) for curve in curves] == steps and len(turns) == sum(steps) + 2 * 2
    document = report(*curves, is_quick=True)
    assert [curve["is_lower_bound"] for curve in document["curves"]] == [True, True]
    assert ["quick trial" in answer for answer in document["answers"]] == [True]


async def test_each_client_has_one_request_at_a_time():
    running, seen = [], []

    async def send(client):
        running.append(client)
        seen.append(list(running))
        await asyncio.sleep(0)
        running.remove(client)
        raise KeyError  # A failure frees the client too.

    operation = through_idle_client([partial(send, client) for client in "abc"])
    await asyncio.gather(*(operation() for _ in range(20)), return_exceptions=True)
    assert len(seen) == 20 and max(map(len, seen)) == 3 and all(len(set(busy)) == len(busy) for busy in seen)


async def test_the_warm_up_of_keys_writes_once_to_each_shard():
    client = AsyncMock()
    warm_up = Keys(client, default_load("kv")).plan_warm_up(shards=12)
    for _ in range(Keys.count_warm_ups(default_load("kv"), 12)):
        await warm_up()
    assert sorted(shard_of(call.args[0].encode(), 12) for call in client.kv.put.await_args_list) == [*range(1, 13)]


def test_a_gain_above_the_ideal_is_explained_by_measured_causes():
    one, five = small(6, 1, 1000, syncs_per_s=500), small(6, 5, 400, syncs_per_s=200)
    five.probes.append(RoleCosts(900, 300))
    document = report(one, five)
    assert document["answers"] == ["Capacity by replicas, with 6 nodes: 5 replicas serve 40% as much as 1."]
    curve = document["curves"][1]
    assert (curve["limit"], curve["ideal_per_s"], curve["cpu_us_per_request"]) == ("node-cpu", 200, 1500)
    for words in ("200% of the ideal", "300 µs instead of 600", "33% of a leader's", "10.0 requests for each fsync"):
        assert words in curve["summary"]


def test_larger_batches_do_not_explain_a_loss():
    _, curve = report(small(3, 3, 200, syncs_per_s=100), small(12, 3, 400, syncs_per_s=100))["curves"]
    assert "50% of the ideal" in curve["summary"] and "Batches" not in curve["summary"]


def test_too_few_shards_explain_a_loss():
    _, curve = report(small(12, 3, 200), small(24, 3, 220))["curves"]
    assert "12 nodes had no shard to lead" in curve["summary"]


@pytest.mark.parametrize(
    ("bounded_nodes", "peak", "conclusion"),
    [
        (12, 700, "12 nodes serve at least 3.5 times as much as 3"),
        (12, 210, "Lower bounds cannot be compared"),
        (12, 100, "Lower bounds cannot be compared"),
        (3, 700, "Lower bounds cannot be compared"),
    ],
)
def test_a_lower_bound_proves_only_a_gain(bounded_nodes, peak, conclusion):
    curves = [
        small(nodes, 3, served, cpu=0.01 if nodes == bounded_nodes else 0.1) for nodes, served in ((3, 200), (12, peak))
    ]
    (chart,) = report(*curves)["charts"]
    assert [bar["is_lower_bound"] for bar in chart["bars"]] == [bounded_nodes == 3, bounded_nodes == 12]
    assert chart["conclusion"] == conclusion


def test_noisy_peaks_are_not_called_equal():
    noisy = small(12, 3, 600)
    noisy.rounds[0] = replace(noisy.rounds[0], served_per_s=150)
    (chart,) = report(small(3, 3, 200), noisy)["charts"]
    assert (chart["trend"], chart["conclusion"]) == ("", "12 nodes and 3 vary too much to compare")


@pytest.mark.long
def test_the_chart_of_two_runs_states_both_trends(tmp_path, monkeypatch):
    pytest.importorskip("matplotlib")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.json").write_text(json.dumps(report(small(6, 1, 1000), small(6, 5, 300))))
    (tmp_path / "b.json").write_text(json.dumps(report(small(3, 3, 200), small(12, 3, 600))))
    monkeypatch.setattr("sys.argv", ["plot", "both.svg", "a.json", "b.json"])
    plot.main()
    for words in ("More replicas cost capacity", "More nodes add capacity", "3.0 times"):
        assert words in (tmp_path / "both.svg").read_text()


def test_ideally_reads_cost_no_further_replica():
    assert (
        report(small(6, 1, 900), small(6, 5, 500), workload=WorkloadOptions(reads="50%"))["curves"][1]["ideal_per_s"]
        == 300
    )


@pytest.mark.parametrize(
    ("use", "limit", "better"),
    [
        ({"generators": [LoopTime(0.95, 0)]}, "generator", "--node-cpu 5%"),
        ({"generators": [LoopTime(0.4, 0.5)], "host": 1.0}, "host-cpu", "--node-cpu 5%"),
        ({"replicating": 1}, "clients", "--clients 384"),
    ],
)
def test_a_peak_that_the_nodes_did_not_limit_is_a_lower_bound(use, limit, better):
    document = report(small(3, 3, 200), small(12, 3, 300, cpu=0.06, **use), options={"--workload": "my file.py"})
    limits = [(curve["limit"], curve["is_lower_bound"]) for curve in document["curves"]]
    assert limits == [("node-cpu", False), (limit, True)]
    assert document["answers"] == [
        "Capacity by nodes, with 3 replicas: 12 nodes serve at least 1.5 times as much as 3."
    ]
    assert "tenfold bench load --workload 'my file.py'" in document["advice"] and better in document["advice"]


def test_a_busy_host_is_reported_although_the_nodes_got_their_share():
    assert "other programs took 60%" in report(small(3, 3, 200, other_programs=0.6))["answers"][0]


@pytest.mark.parametrize(("target", "nodes"), [(100, 3), (195, 6), (500, 12), (1400, None)])
def test_a_target_needs_the_smallest_cluster_that_served_it_in_every_round(target, nodes):
    (sizing,) = report(small(3, 3, 200), small(6, 3, 400), small(12, 3, 700), target_per_s=target)["sizing"]
    assert sizing["nodes"] == nodes and ("would need 24 nodes" in sizing["summary"]) == (nodes is None)


@pytest.mark.parametrize(
    ("calls", "is_hot"),
    [([900] + [0] * 11, True), ([200] + [80] * 11, True), ([120] + [90] * 11, False), ([3] + [1] * 11, False)],
)
def test_more_nodes_are_not_advised_for_a_hot_shard(calls, is_hot):
    answers = " ".join(
        report(small(3, 3, 200), small(12, 3, 210, calls=calls, others=0.5), target_per_s=900)["answers"]
    )
    assert "12 nodes serve about as much as 3" in answers
    assert ("Shard 1 is hot" in answers, "would need" in answers) == (is_hot, not is_hot)


def test_a_shard_is_not_hot_if_its_leader_works_no_more_than_the_others():
    assert report(small(12, 3, 200, calls=[900] + [0] * 11))["curves"][0]["hot_shard"] is None


@pytest.mark.parametrize(
    ("calls", "cpu", "is_hot"), [([900, 0], 0.1, True), ([900, 0], 0.05, False), ([460, 440], 0.1, False)]
)
def test_a_shard_that_every_node_holds_is_hot_if_its_calls_use_up_its_leaders_share(calls, cpu, is_hot):
    (curve,) = report(small(2, 2, 200, cpu=cpu, calls=calls))["curves"]
    assert bool(curve["hot_shard"]) == is_hot


def test_costs_by_role_are_known_only_from_a_load_on_one_shard():
    shards = {1: ShardLoad("n2", ["n1", "n3"], 100), 2: ShardLoad("n1", ["n2", "n4"], 1)}
    use = replace(QUIET, processes={"n1": 0.03, "n2": 0.08, "n3": 0.01, "n4": 0.0}, shards=shards)
    assert attribute_costs(use, served_per_s=100) == pytest.approx((800, 200))
    shards[2] = shards[2]._replace(calls=100)
    assert attribute_costs(use, served_per_s=100) is None


def test_the_largest_cluster_must_fit_the_host(monkeypatch):
    monkeypatch.setattr(CpuMeter, "cores", 2)
    options = ClusterOptions("3,12", "12%", "1,3", *[None] * 5)
    assert len(plan_clusters(options, "")) == 4
    with pytest.raises(InvalidArgument, match="12 nodes at most 12%"):
        plan_clusters(options._replace(node_cpu="13%"), "")


async def test_the_peak_alone_takes_the_rounds_and_one_step():
    turns = []
    await measure_in_turns([DriftingRamp(Setup(3, 3, clients=96), 300, turns)], rounds=3, is_peak_only=True)
    assert len(turns) == 4
    curve = small(3, 3, 200)
    del curve.steps[1:]
    (document,) = report(curve)["curves"]
    assert (document["limit"], document["is_lower_bound"], document["overload_share"]) == ("node-cpu", False, None)


@pytest.mark.parametrize(("peak", "is_noise"), [(840, True), (1000, False)])
def test_any_gain_of_growing_clients_above_the_ideal_is_explained(peak, is_noise):
    document = report(small(3, 3, 200, entries=50, per_node=16), small(12, 3, peak, entries=20, per_node=16))
    few, many = (curve["summary"] for curve in document["curves"])
    assert "ideal" not in few and "5.0 calls for each log entry instead of 2.0" in many
    assert "192 clients to fill their batches instead of 48" in many and ("within the range" in many) == is_noise
    assert "16 separate clients for each node" in document["charts"][0]["conditions"]


def test_growing_clients_are_not_blamed_for_smaller_batches():
    _, curve = report(small(3, 3, 200, entries=20, per_node=16), small(12, 3, 400, entries=50, per_node=16))["curves"]
    assert "Batches were smaller" in curve["summary"] and "--clients" not in curve["summary"]


@pytest.mark.parametrize(
    ("use", "advice"),
    [({}, "85 --peak-only"), ({"generators": [LoopTime(0.95, 0)]}, "32 --peak-only --nodes 12 --node-cpu 5%")],
)
def test_the_advised_command_keeps_growing_clients_within_their_limit(use, advice):
    options = {"--clients-per-node": "32", "--peak-only": None}
    document = report(small(12, 3, 300, cpu=0.06, per_node=32, **use), options=options)
    assert document["advice"].endswith(f"tenfold bench load --clients-per-node {advice}")


@pytest.mark.parametrize(
    ("service", "keys", "used", "remedy"),
    [
        ("queue", None, 1, "--partitions 12"),
        ("cache", None, 1, "--in-memory"),
        ("blob", None, 1, "More buckets"),
        ("stream", None, 8, "raise --partitions"),
        ("stream", "2", 2, "raise --keys"),
        ("lock", "3", 3, "raise --keys"),
    ],
)
def test_a_load_in_few_shards_is_reported_with_its_remedy(service, keys, used, remedy):
    curve = small(12, 3, 200, calls=[900] * used + [1] * (12 - used))
    (answer,) = report(curve, service=service, workload=WorkloadOptions(keys=keys))["answers"]
    assert f"lives in {used} of 12 shards" in answer and remedy in answer


@pytest.mark.parametrize("calls", [[100] * 12, [1] * 10 + [0] * 2, [0] * 12])
def test_few_shards_are_not_claimed_without_evidence(calls):
    assert not report(small(12, 3, 200, calls=calls), service="queue")["answers"]


def test_fewer_shards_than_nodes_are_reported():
    (answer,) = report(small(12, 3, 200, calls=[100] * 4))["answers"]
    assert "--shards 12" in answer and "--keys" not in answer


async def test_the_in_memory_cache_is_not_replicated_and_is_refused_on_a_running_cluster():
    client, load = AsyncMock(), parse_load("cache", WorkloadOptions(in_memory=True))
    workload = CachedKeys(client, load)
    await workload.plan_warm_up(12)()
    assert client.cache.put.await_args.kwargs == client.cache.get.await_args.kwargs == {"db": 15}
    assert load.logged_share == 0
    with pytest.raises(InvalidArgument, match="--in-memory"):
        await workload.require_harmless()


@pytest.mark.parametrize(("waiting", "limit"), [(0.7, "host-cpu"), (0.5, "node-cpu")])
def test_exhausted_nodes_are_not_the_limit_if_the_generator_never_rests(waiting, limit):
    (curve,) = report(small(12, 3, 300, generators=[LoopTime(0.2, waiting)]))["curves"]
    assert curve["limit"] == limit
