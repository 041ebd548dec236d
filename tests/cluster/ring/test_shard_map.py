"""The first map of a cluster, and the validation of maps."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ring import shard_map as maps
from tenfold.cluster.ring.ring import Ring
from tenfold.cluster.ring.shard_map import LEARNER, LEAVING, VOTER

CLUSTER = bytes(range(16))


def members(count, zones=0):
    return [(f"n{i}", f"127.0.0.1:{7000 + i}", f"z{i % zones}" if zones else "") for i in range(1, count + 1)]


@settings(derandomize=True, deadline=None, max_examples=60)
@given(st.integers(1, 12), st.integers(1, 40), st.integers(1, 5), st.integers(0, 4))
def test_the_first_map_is_valid_and_follows_the_ring(count, shards, replicas, zones):
    replicas = min(replicas, count)
    first = maps.first_map(CLUSTER, members(count, zones), shards, replicas)
    maps.validate(first)
    assert all(replica.epoch == 1 and replica.stage == VOTER for shard in first.shards for replica in shard.replicas)
    assert (first.epoch, first.replication_factor, first.cluster_id) == (1, replicas, CLUSTER)
    assert maps.data_shards(first) == shards
    assert [(m.node, m.address, m.zone) for m in first.members] == members(count, zones)
    lists = Ring({node: zone for node, _, zone in members(count, zones)}, shards).preference_lists(replicas)
    for number in range(1, shards + 1):
        shard = maps.get_shard(first, number)
        assert shard.version == 1
        assert [replica.id for replica in shard.replicas] == list(range(1, replicas + 1))
        assert shard.next_replica_id == replicas + 1
        assert [replica.node for replica in shard.replicas] == lists[number - 1]
    for node, _, _ in members(count):
        holds = [n for n in range(shards + 1) if maps.replica_on(first, n, node) is not None]
        assert maps.shards_on(first, node) == holds


def test_an_unknown_node_has_no_shards_and_an_unknown_shard_is_refused():
    first = maps.first_map(CLUSTER, members(3), 4, 3)
    assert maps.shards_on(first, "n9") == []
    for number in (-1, 5):
        with pytest.raises(ValueError, match=r"not in 0\.\.4"):
            maps.get_shard(first, number)


@pytest.mark.parametrize(
    ("count", "shards", "replicas", "problem"),
    [
        (3, 12, 4, "replicas: 4 is not in 1..3"),
        (3, 12, 0, "replicas: 0"),
        (3, 0, 3, "shards: 0"),
        (3, 1025, 3, "shards: 1025 is not in 1..1024"),
        (0, 12, 1, "nodes: 0"),
        (65, 12, 1, "nodes: 65 is not in 1..64"),
    ],
)
def test_invalid_settings_for_a_first_map_are_rejected(count, shards, replicas, problem):
    with pytest.raises(ValueError, match=problem):
        maps.first_map(CLUSTER, members(count), shards, replicas)
    with pytest.raises(ValueError, match="same name"):
        maps.first_map(CLUSTER, members(1) * 2, 1, 1)


def _modified_map(change):
    first = maps.first_map(CLUSTER, members(4), 4, 3)
    change(first)
    return first


def _set_stages(shard, *stages):
    for replica, stage in zip(shard.replicas, stages, strict=True):
        replica.stage = stage


def _add_learner(shard, node):
    shard.replicas.add(id=shard.next_replica_id, node=node, stage=LEARNER)
    shard.next_replica_id += 1


def _set_field(message, field, value):
    setattr(message, field, value)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda m: _set_field(m, "cluster_id", b"short"), "cluster_id"),
        (lambda m: _set_field(m, "epoch", 0), "epoch: must be positive"),
        (lambda m: _set_field(m.members[1], "node", "n1"), "same name"),
        (lambda m: _set_field(m.members[1], "node", "../n1"), "must match"),
        (lambda m: _set_field(m.members[1], "address", ""), "'n2' has no address"),
        (lambda m: _set_field(m.members[1], "state", 9), "'n2' has the unknown state 9"),
        (lambda m: m.removed.append("n2"), "removed: 'n2' is a member"),
        (lambda m: m.removed.extend(["n8", "n8"]), "removed: a name is listed twice"),
        (lambda m: m.removed.append("../n8"), "must match"),
        (lambda m: m.shards.pop(2), "number 2 has the id 3"),
        (lambda m: _set_field(m.shards[2], "version", 0), "shard 2: its version"),
        (lambda m: m.shards[2].ClearField("replicas"), "shard 2: has no replica"),
        (lambda m: _set_field(m.shards[2].replicas[0], "node", "n9"), "shard 2: 'n9' is not a member"),
        (
            lambda m: _set_field(m.shards[2].replicas[0], "node", m.shards[2].replicas[1].node),
            "two replicas are on one node",
        ),
        (lambda m: _add_learner(m.shards[2], m.shards[2].replicas[0].node), "two replicas are on one node"),
        (lambda m: _set_stages(m.shards[2], LEARNER, LEARNER, LEARNER), "shard 2: has no voter"),
        (lambda m: _set_stages(m.shards[2], LEAVING, LEAVING, LEAVING), "shard 2: has no voter"),
        (lambda m: _set_stages(m.shards[2], 7, VOTER, VOTER), "has the unknown stage 7"),
        (lambda m: _set_field(m.shards[2].replicas[0], "epoch", 2), "of epoch 2, above 1"),
        (lambda m: _set_field(m.shards[2].replicas[0], "id", 2), "replica ids"),
        (lambda m: _set_field(m.shards[2].replicas[0], "id", 0), "replica ids"),
        (lambda m: _set_field(m.shards[2].replicas[0], "id", 4), "below 4"),
        (lambda m: m.ClearField("shards"), "a metadata shard and at least one"),
    ],
)
def test_validation_names_the_violated_invariant(change, problem):
    with pytest.raises(ValueError, match=problem):
        maps.validate(_modified_map(change))


def test_members_may_share_an_address_except_in_the_first_map():
    swapping = _modified_map(lambda m: _set_field(m.members[1], "address", m.members[0].address))
    maps.validate(swapping)
    with pytest.raises(ValueError, match="address of its own"):
        maps.validate_first(swapping)


def test_the_number_of_removed_names_is_limited():
    last = _modified_map(lambda m: m.removed.extend(f"gone-{i}" for i in range(DEFAULT.removed_names_max)))
    maps.validate(last)
    last.removed.append("one-more")
    with pytest.raises(ValueError, match=f"at most {DEFAULT.removed_names_max}"):
        maps.validate(last)


def test_accessors_on_a_row_with_a_change_in_progress():
    first = maps.first_map(CLUSTER, members(4), 4, 3)
    row = first.shards[0]
    assert not maps.is_changing(row) and maps.voters(row) == maps.staying_replicas(row) == list(row.replicas)
    row.replicas[1].stage = LEAVING
    _add_learner(row, "n2")  # It replaces the leaving replica on the same node.
    maps.validate(first)
    assert maps.is_changing(row)
    assert [replica.id for replica in maps.voters(row)] == [1, 3]
    assert [replica.id for replica in maps.staying_replicas(row)] == [1, 3, 4]
    assert maps.replica_on(first, 0, "n2") == 4, "the newest"
    assert maps.find_replica(row, 2) == row.replicas[1] and maps.find_replica(row, 9) is None


def test_the_last_voter_may_leave_while_a_learner_takes_its_place():
    first = maps.first_map(CLUSTER, members(2), 2, 1)
    _set_stages(first.shards[1], LEAVING)
    _add_learner(first.shards[1], next(m.node for m in first.members if m.node != first.shards[1].replicas[0].node))
    maps.validate(first)
