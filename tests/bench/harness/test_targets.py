"""How the benchmarks turn figures into verdicts and reports."""

import os
import sys
import time
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.bench.harness.load import Phase, ProcessUsage
from tenfold.bench.harness.peers import jvm
from tenfold.bench.harness.peers.etcd import build_message_classes
from tenfold.bench.harness.targets import Target, describe_missed, ratio_at_least
from tenfold.bench.internal import lock, move
from tenfold.bench.internal.lock import Expiry
from tenfold.bench.studies.compare.comparisons import requests, resources, stream
from tenfold.bench.studies.compare.comparisons.stream import DeliveryDelay
from tenfold.cluster.ring.shard_map import first_map


@pytest.mark.parametrize(
    ("figure", "at_least", "met", "verdict"),
    [
        (1.5, True, True, "met"),
        (1.49, True, False, "NOT MET"),
        (1.49, False, True, "met"),
        (1.5, False, False, "NOT MET"),
        (None, True, None, "skipped: no etcd"),
    ],
)
def test_a_target_is_met_missed_or_skipped(figure, at_least, met, verdict):
    target = Target("x", "times", 1.5, at_least=at_least, figure=figure, skip_reason="" if figure else "no etcd")
    assert target.met is met is target.to_document()["met"]
    assert target.to_row()[-1] == verdict
    assert describe_missed([target]) == ("targets not met: x" if met is False else "")


def test_a_target_without_a_figure_or_a_skip_reason_fails_and_is_not_shown_as_skipped():
    target = Target("x", "times", 1.5, at_least=False)
    assert target.verdict == "NOT MEASURED"
    assert describe_missed([target]) == "targets not met: x"


def test_a_ratio_is_the_median_of_the_rounds_ratios():
    rounds = [{"a": 10.0, "b": 1.0}, {"a": 4.0, "b": 2.0}, {"a": 9.0, "b": 3.0}]
    target = ratio_at_least("x", 1.0, "a", "b", rounds)
    assert target.figure == 3.0 and target.to_document()["spread"] == [2.0, 10.0]


def test_etcd_transactions_have_the_bytes_that_etcd_expects():
    request_type, reply_type = build_message_classes("TxnRequest", "TxnResponse")
    request = request_type()
    for key, value in ((b"k", b"v"), (b"l", b"")):
        put = request.success.add().request_put
        put.key = key
        put.value = value
    # field 2 (success), holding field 2 (request_put), holding fields 1 (key) and 2 (value)
    assert request.SerializeToString() == b"\x12\x08\x12\x06\n\x01k\x12\x01v" + b"\x12\x05\x12\x03\n\x01l"
    assert reply_type.FromString(b"\n\x02\x08\x01\x10\x01").succeeded


def test_the_sides_of_a_single_request_take_turns_and_each_gets_its_own_median(monkeypatch):
    sent = []
    monkeypatch.setattr(requests, "perf_counter", lambda: sum(sent))
    sides = {"tenfold": lambda: sent.append(0.03), "real": lambda: sent.append(0.02)}
    assert requests.measure_in_turns(sides, seconds=0.2) == pytest.approx({"tenfold_p50_ms": 30, "real_p50_ms": 20})
    assert sent == [0.03, 0.03, 0.02, 0.02, 0.02] * 2


# -- a node that joins -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("quiet", "moving", "moved", "met"),
    [(10.0, 29.0, 10 / 39, [True, True]), (10.0, 30.1, 14 / 39, [False, False]), (0.0, 30.1, 0.25, [None, True])],
)
def test_a_join_has_targets_for_the_p99_and_the_share_of_moved_replicas(quiet, moving, moved, met):
    phases = [{"phase": name, "p99_ms": p99} for name, p99 in (("quiet", quiet), ("joining", 90.0), ("moving", moving))]
    targets = move.build_targets(phases, moved)
    assert [target.met for target in targets] == met
    assert bool(describe_missed(targets)) == (met != [True, True]), "nothing measured is no pass"


def test_a_replica_counts_as_moved_if_its_node_did_not_have_the_shard():
    before, after = (first_map(bytes(16), [(f"n{i}", f"h:{i}", "") for i in (1, 2, 3)], 2, 3) for _ in range(2))
    assert move.count_moved_replicas(before, after) == (0, 9)
    after.shards[1].replicas[0].node = "n4"
    after.shards[2].replicas[1].node = "n4"
    assert move.count_moved_replicas(before, after) == (2, 9)


# -- locks -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("costs", "pairs", "warm"),
    [
        ([10.0] * 3, 9000, False),
        ([10.0] * 4, 9000, True),
        ([10.0] * 4, 4999, False),
        ([10.0, 8.0, 6.0, 4.0], 9000, False),
        ([10.0, 5.0, 5.1, 4.0, 4.1], 9000, False),
        ([10.0, 5.0, 5.1, 4.0, 4.1, 3.9], 9000, True),
        ([100.0 * 0.9**number for number in range(23)], 9000, False),
        ([100.0 * 0.9**number for number in range(24)], 1, False),
    ],
)
def test_servers_are_warm_when_they_become_no_cheaper(costs, pairs, warm):
    assert jvm.is_warm([Phase(operations=pairs, nodes_cpu_s=cost * pairs / 1e6) for cost in costs]) is warm


@pytest.mark.parametrize(("rates", "warm"), [([6, 7, 8, 9], False), ([6, 9, 9.3, 8], True)])
def test_servers_are_not_warm_while_their_rate_rises_at_the_same_cost(rates, warm):
    assert jvm.is_warm([Phase(seconds=1, operations=1000 * rate, nodes_cpu_s=rate) for rate in rates]) is warm


@pytest.mark.parametrize(("pairs", "windows", "warns"), [(9000, 4, False), (1, 24, True)])
async def test_the_warm_up_is_limited_and_warns_if_the_servers_stay_cold(pairs, windows, warns, monkeypatch):
    phases = []
    notes = []

    async def run_window():
        phases.append(Phase(operations=pairs, nodes_cpu_s=1.0))
        return phases[-1]

    monkeypatch.setattr(jvm, "note", notes.append)
    assert bool(await jvm.warm_up("ZooKeeper", run_window)) is warns
    assert len(phases) == windows
    assert any("not warm yet" in text for text in notes) is warns
    assert any("raise --seconds" in text for text in notes) is warns


def test_a_lease_is_early_against_its_soonest_end_and_late_against_its_latest():
    # A lease of half a second, requested at 10.0 and granted at 10.1, ends between 10.5 and 10.6.
    expiries = [Expiry(10.0, 10.1, freed, 0.5) for freed in (10.49, 10.55, 10.7)]
    assert [expiry.is_early for expiry in expiries] == [True, False, False]
    summary = {name: round(figure) for name, figure in lock.summarize_expiries(expiries).items()}
    assert summary == {"leases": 3, "early": 1, "p50_ms": -50, "p99_ms": 100, "max_ms": 100}


TENFOLD_SYSTEMS = (lock.TENFOLD, lock.ONE_SHARD)


def lock_rounds(systems):
    """Return a round that meets the throughput targets and one that misses them."""
    suffixes = ("", "_p50_ms", "_p99_ms", "_nodes_cpu_us", "_client_cpu_us")
    figures = ({"tenfold": 2500.0, "one shard": 3500.0}, {"tenfold": 1900.0, "one shard": 1800.0})
    return [
        {system + suffix: rates.get(system, 1000.0) for system in systems for suffix in suffixes} for rates in figures
    ]


def test_locks_have_targets_for_throughput_and_for_early_and_late_expiry():
    good, late, early = (Expiry(0.0, 0.0, freed, 1.0) for freed in (1.1, 1.25, 0.99))
    both = lock_rounds((*TENFOLD_SYSTEMS, lock.ZOOKEEPER))
    assert [target.met for target in lock.build_targets(both[:1], [good], "")] == [True, True, True, True]
    assert [target.met for target in lock.build_targets(both[1:], [late, early], "")] == [False, False, False, False]
    assert [[row["round"], row["system"], row["pairs"]] for row in lock.build_rows(both)[:3]] == [
        [1, "tenfold", 2500],
        [1, "one shard", 3500],
        [1, "zookeeper", 1000],
    ]
    alone = lock.build_targets(lock_rounds(TENFOLD_SYSTEMS), [good], "kazoo is not installed")
    assert [target.met for target in alone] == [None, None, True, True] and alone[0].rounds == lock_rounds(
        TENFOLD_SYSTEMS
    )
    assert [[row["round"], row["system"]] for row in lock.build_rows(lock_rounds(TENFOLD_SYSTEMS))] == [
        [number, system] for number in (1, 2) for system in TENFOLD_SYSTEMS
    ]


# -- streams -----------------------------------------------------------------------------------------------------------


def test_a_consumer_is_late_by_what_it_waits_after_the_acknowledgement():
    soon = [DeliveryDelay(-0.001, 0.004)] * 98  # The consumer may have a record before its acknowledgement.
    figures = stream.summarize_delays([*soon, *[DeliveryDelay(0.02, 0.025)] * 2])
    assert (figures["late_p50_ms"], figures["late_p99_ms"], figures["sent_to_received_p50_ms"]) == (0, 20, 4)
    assert stream.compare_delivery([figures]).ratios == [25 / 5]


@pytest.mark.parametrize(
    ("delivery_error", "consumer_error", "message"),
    [("timed out", None, "not delivered: timed out"), (None, "unknown topic", "received an error: unknown topic")],
)
def test_a_kafka_error_is_not_measured_as_a_delivery(monkeypatch, delivery_error, consumer_error, message):
    def produce(topic, record, partition, on_delivery=None):
        if on_delivery:
            on_delivery(delivery_error, None)

    kafka = MagicMock()
    kafka.Producer().__enter__().produce = produce
    kafka.Consumer().poll().error.return_value = consumer_error
    monkeypatch.setitem(sys.modules, "confluent_kafka", kafka)
    with pytest.raises(RuntimeError, match=message):
        next(stream._measure_delivery_delays("unused", "topic", b"record"))


async def test_idle_clusters_are_compared_with_the_idle_process_of_the_same_window(monkeypatch):
    cluster = MagicMock()
    cluster.__aenter__.return_value = cluster
    cluster.usage().cpu_seconds.side_effect = [0, 0, 6, 4]  # Both transports, before and after the window.
    process_usage = MagicMock()
    process_usage.cpu_seconds.side_effect = [1, 3]
    monkeypatch.setattr(resources, "BenchCluster", lambda **_: cluster)
    monkeypatch.setattr(resources, "IdleProcess", MagicMock)
    monkeypatch.setattr(resources, "ProcessUsage", lambda pids: process_usage)
    monkeypatch.setattr(resources, "asyncio", AsyncMock())
    grpc, socket = await resources.compare_idle_cpu(rounds=1, seconds=1)
    assert grpc.ratios + socket.ratios == pytest.approx([3, 2])


def test_the_exact_cpu_time_is_that_of_the_process_clock():
    usage = ProcessUsage([os.getpid()])
    assert time.process_time() <= usage.cpu_seconds() <= time.process_time()
