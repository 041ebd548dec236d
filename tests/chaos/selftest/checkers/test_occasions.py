"""A guarantee is `held` only after a fault that hit what it is about."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.checkers.occasions import ADD_KILLS, AIM_AT_DATA, NodeFaults
from tenfold.chaos.selftest.history import FAILED_FAST, Event, Operation
from tenfold.chaos.selftest.scenarios.findings import check_scenario
from tenfold.chaos.selftest.scenarios.scenario import InBackground
from tenfold.chaos.selftest.service import scenarios_of
from tenfold.chaos.selftest.verdict import check_history
from tenfold.cluster.formats.record_batches import partition_name
from tenfold.cluster.ring.ring import shard_of
from tests.chaos.selftest.checkers.fault_stories import SECOND_NS
from tests.chaos.selftest.checkers.placed_histories import placed, put_and_get, results


def one_delivery(lane, shard):
    call = {"value": "0-0.0", "shard": shard}
    return [
        Operation(1, "send", lane, "ok", 1, 2, 0, 0, **call),
        Operation(1, "take", lane, "ok", 20, 21, 0, 0, hidden_ms=9000, **call),
        Operation(1, "done", lane, "ok", 22, 23, 0, 0, held=True, **call),
        Operation(1, "take", lane, "ok", 24, 25, 0, 0, shard=shard, final=True),
    ]


@pytest.mark.parametrize("workload", ["kv", "blob", "redis"])
@pytest.mark.parametrize(("node", "result"), [("n1", "not-exercised"), ("n2", "held"), ("n3", "not-exercised")])
def test_a_register_needs_a_fault_of_its_own_shard(workload, node, result):
    rows = results(placed(put_and_get(), f"5-6 kill {node}", workload))
    assert next(row for name, row in rows.items() if name.endswith("-durable")) == result


@pytest.mark.parametrize(("workload", "result"), [("kv", "not-exercised"), ("blob", "held")])
def test_damage_to_the_files_of_blobs_is_an_occasion_only_for_blobs(workload, result):
    assert results(placed(put_and_get(), "5-6 blob-file-deletion n2", workload))[f"{workload}-durable"] == result


@pytest.mark.parametrize(("story", "advice"), [("", ADD_KILLS), ("5-6 kill n1", AIM_AT_DATA)])
def test_the_advice_says_that_the_faults_have_missed_the_data(story, advice):
    assert check_history(placed(put_and_get(), story), Path()).guarantees[0].evidence == advice


def test_a_history_that_does_not_place_its_replicas_counts_every_fault():
    assert results(placed(put_and_get(), "5-6 kill n1", cluster={}))["kv-durable"] == "held"


@pytest.mark.parametrize(("node", "result"), [("n2", "held"), ("n3", "not-exercised")])
def test_a_message_needs_a_fault_of_its_queue(node, result):
    rows = results(placed(one_delivery("q", 1), f"5-6 kill {node}", "queue"))
    assert (rows["queue-durable"], rows["queue-exclusive"]) == (result, result)


def lane_with_partition_in(shard):
    return next(lane for lane in "abcdefgh" if shard_of(partition_name(lane, 0), 2) == shard)


@pytest.mark.parametrize(("node", "result"), [("n2", "not-exercised"), ("n3", "held")])
def test_a_record_is_in_the_shard_of_its_partition_and_not_of_its_group(node, result):
    history = placed(one_delivery(lane_with_partition_in(2), 1), f"5-6 kill {node}", "stream")
    assert results(history)["stream-durable"] == result


@pytest.mark.parametrize(("destroyed", "lost"), [(1, 0), (2, 1)])
def test_a_record_is_lost_only_with_the_shard_of_its_partition(destroyed, lost):
    history = placed(one_delivery(lane_with_partition_in(2), 1)[:1], f"5-6 wipe n{destroyed + 1}", "stream")
    history.faults.append(Event(0, 7 * SECOND_NS, "nemesis", "info", "destroyed", shard=destroyed))
    assert check_history(history, Path()).result.acknowledged_lost == lost


def test_a_record_that_the_final_reads_miss_is_lost_although_only_the_shard_of_its_group_was_destroyed():
    send, _, _, empty_poll = one_delivery(lane_with_partition_in(2), 1)
    history = placed([send, empty_poll], "5-6 wipe n2", "stream")
    history.faults.append(Event(0, 7 * SECOND_NS, "nemesis", "info", "destroyed", shard=1))
    assert check_history(history, Path()).result.acknowledged_lost == 1
    assert results(history)["stream-durable"] == "violated"


def test_an_unread_record_does_not_pass_because_only_the_shard_of_its_group_was_destroyed():
    history = placed(one_delivery(lane_with_partition_in(2), 1)[:1], "5-6 wipe n2", "stream")
    history.faults.append(Event(0, 7 * SECOND_NS, "nemesis", "info", "destroyed", shard=1))
    result = check_history(history, Path()).result
    assert (result.verdict, result.acknowledged_unverified) == ("unknown", 1)


@pytest.mark.parametrize(("node", "result"), [("n2", "held"), ("n3", "not-exercised")])
def test_replicas_agree_only_after_a_fault_of_the_compared_shard(node, result):
    history = placed(put_and_get(), f"5-6 kill {node}")
    history.cluster_events = [Event(0, 30 * SECOND_NS, "cluster", "ok", "compared", shard=1)]
    assert results(history)["replicas-agree"] == result


@pytest.mark.parametrize(("node", "trials", "calls"), [("n1", 0, 0), ("n2", 1, 5), ("n3", 0, 5)])
def test_scenarios_need_a_fault_that_hit_data(node, trials, calls):
    probe = next(probe for probe in scenarios_of(["kv"]) if isinstance(probe.trigger, InBackground))
    journey = next(scenario for scenario in scenarios_of(["kv"]) if scenario.is_journey)
    history = placed([], f"5-6 kill {node}")
    history.probes = [
        Event(0, 9 * SECOND_NS, "probe", "ok", probe.name, shard=1),
        Event(0, 9 * SECOND_NS, "probe", "ok", journey.name, result={"checked": {"get": 5}, "failed_calls": 0}),
    ]
    assert [check_scenario(history, scenario).row.occasions for scenario in (probe, journey)] == [trials, calls]


def test_the_evidence_names_only_the_faults_that_hit_data():
    history = placed([], "5-6 kill n1; 7-8 pause n2; 9-10 kill n1; 9-10 kill n3")
    for event in history.faults[-4:]:
        event.joint_fault = "power"
    history.faults.append(Event(0, 10 * SECOND_NS, "nemesis", "ok", "power"))
    faults = NodeFaults(history)
    assert str(faults) == "1 pause and 1 power cut"
    assert [faults.times_ns(shard) for shard in (1, 2)] == [[8 * SECOND_NS], [10 * SECOND_NS]]


@pytest.mark.parametrize(
    ("comparison", "verdict", "not_run"), [("fail", "violation", []), ("ok", "unknown", ["pause"])]
)
def test_fail_fast_excuses_missing_faults_only_beside_a_violation(comparison, verdict, not_run):
    history = placed(put_and_get(), "5-6 kill n2")
    history.header.options["faults"] = ["kill", "pause"]
    history.faults += [
        Event(0, 7 * SECOND_NS, "nemesis", "info", FAILED_FAST),
        Event(0, 8 * SECOND_NS, "nemesis", "ok", "healed"),
    ]
    history.cluster_events = [Event(0, 6 * SECOND_NS, "cluster", comparison, "compared", shard=1, note="")]
    check = check_history(history, Path())
    assert (check.result.verdict, list(check.faults_not_run)) == (verdict, not_run)
