"""The fault schedule is deterministic for a seed, and never takes down a majority."""

from itertools import pairwise

from hypothesis import given, settings
from hypothesis import strategies as st

from tenfold.chaos.nemesis.catalog import FAULTS
from tenfold.chaos.nemesis.schedules.random import (
    DOWN_S,
    INTERVAL_S,
    PlannedFault,
    choose_victim,
    keeps_majorities,
    plan_faults,
)
from tenfold.cluster.ring.shard_map import first_map

NODES = ["n1", "n2", "n3", "n4", "n5"]


def initial_replica_sets(replicas=3, shards=12):
    shard_map = first_map(b"0" * 16, [(node, f"{node}:1", "") for node in NODES], shards, replicas)
    return {
        shard: frozenset(replica.node for replica in shard_map.shards[shard].replicas) for shard in range(shards + 1)
    }


REPLICA_SETS = {replicas: initial_replica_sets(replicas) for replicas in (1, 3, 5)}


@given(
    st.integers(0, 10_000),
    st.sets(st.sampled_from([name for name, fault in FAULTS.items() if fault.forms()]), min_size=1),
)
def test_a_minute_has_twenty_faults_and_each_comes_once_before_any_repeats(seed, kinds):
    planned = list(plan_faults(seed, 60, kinds))
    assert planned == list(plan_faults(seed, 60, kinds)) != list(plan_faults(seed + 1, 60, kinds))
    assert len(planned) >= 20 and planned[-1].at_s < 60
    aims_only_at_leaders = all(form.aims_at_leader for kind in kinds for form in FAULTS[kind].forms())
    assert {entry.target for entry in planned} == ({"leader"} if aims_only_at_leaders else {"leader", "node"})
    assert all(DOWN_S[0] <= entry.down_s <= DOWN_S[1] and 0 <= entry.victim_draw < 1 for entry in planned)
    assert all(INTERVAL_S[0] <= b.at_s - a.at_s <= INTERVAL_S[1] for a, b in pairwise(planned))
    expected_faults = {form.name for kind in kinds for form in FAULTS[kind].forms()}
    assert {entry.form for entry in planned[: len(expected_faults)]} == expected_faults
    assert all(entry.target == "leader" for entry in planned if entry.form == "pause-both")


def test_killing_only_holders_plans_no_fault_for_nodes():
    assert not list(plan_faults(1, 60, ["holder"]))


PLANNED = st.builds(
    PlannedFault, st.just(0.0), st.sampled_from(["leader", "node"]), st.floats(0, 1, exclude_max=True), st.just(0.0)
)


@settings(max_examples=50)
@given(
    st.lists(PLANNED, min_size=1, max_size=6),
    st.sampled_from([1, 3, 5]),
    st.dictionaries(st.integers(0, 12), st.sampled_from(NODES)),
)
def test_no_schedule_takes_down_a_majority(planned, replicas, leaders):
    sets, down = REPLICA_SETS[replicas], set()
    for entry in planned:
        victim = choose_victim(entry, sets, leaders, down)
        if victim is None:
            assert all(not keeps_majorities(sets, {*down, node}) for node in NODES if node not in down)
        else:
            assert victim not in down
            down.add(victim)
        assert all(2 * len(nodes & down) < len(nodes) for nodes in sets.values())


def test_a_fault_aimed_at_a_leader_hits_one_if_there_is_any():
    def victims(target, leaders):
        return {
            choose_victim(PlannedFault(0, target, draw / 10, 0), REPLICA_SETS[3], leaders, set()) for draw in range(10)
        }

    assert victims("leader", {1: "n2", 5: "n4"}) == {"n2", "n4"}
    assert victims("node", {1: "n2", 5: "n4"}) == victims("leader", {}) == set(NODES)
