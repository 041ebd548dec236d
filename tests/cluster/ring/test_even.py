"""The first map of a new cluster is even, and that of an existing cluster never changes."""

from collections import Counter
from itertools import product
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.cluster.ring.leaders import preferred_voters
from tenfold.cluster.ring.placement import Planner
from tenfold.cluster.ring.shard_map import first_map
from tenfold.cluster.types import META_SHARD, PLACEMENT_EVEN, PLACEMENT_RING
from tests.cluster.ring.map_helpers import CLUSTER, leader_counts, loads


def create(nodes, shards, replicas, zones="", leader_zone="", placement=PLACEMENT_EVEN):
    members = [(f"n{i + 1}", f"h:{i}", zones[i % len(zones)] if zones else "") for i in range(nodes)]
    shard_map = first_map(CLUSTER, members, shards, replicas, placement=placement, leader_zone=leader_zone)
    shard_map.leader_zone = leader_zone
    return shard_map


def imbalance(counts):
    return max(counts.values()) - min(counts.values())


@pytest.mark.parametrize(("nodes", "zones"), [(4, ""), (6, ""), (12, ""), (6, "ab"), (6, "abc"), (12, "abcd")])
def test_all_nodes_hold_and_lead_as_many_shards(nodes, zones):
    shard_map = create(nodes, 12, 3, zones)
    assert imbalance(loads(shard_map)) == imbalance(leader_counts(shard_map)) == 0


def test_zones_come_before_even_loads():
    shard_map = create(6, 12, 3, "aaabbc")
    assert loads(shard_map) == {"n1": 4, "n2": 4, "n3": 4, "n4": 6, "n5": 6, "n6": 12}
    assert imbalance(leader_counts(shard_map)) == 0


@pytest.mark.parametrize(("nodes", "replicas", "zones"), [(6, 3, "abc"), (4, 3, "ab"), (6, 3, "ab"), (9, 5, "abc")])
def test_the_leaders_are_even_within_their_zone_and_without_it(nodes, replicas, zones):
    shard_map = create(nodes, 12, replicas, zones, leader_zone="a")
    leaders = Counter(preferred_voters(shard_map, row)[0].node for row in shard_map.shards[1:])
    assert leaders == {member.node: 12 * len(zones) // nodes for member in shard_map.members if member.zone == "a"}
    assert imbalance(leader_counts(shard_map)) <= 1


@given(st.integers(1, 20), st.integers(1, 40), st.integers(1, 7), st.lists(st.sampled_from(["", *"abcd"]), max_size=8))
def test_a_rebalance_finds_nothing_to_do(nodes, shards, replicas, zones):
    shard_map = create(nodes, shards, min(replicas, nodes), zones)
    plan = Planner().plan(shard_map, rebalance=True)
    assert [move for move in plan.moves if move.shard != META_SHARD] == [] and not plan.orders
    if not any(zones):
        assert imbalance(loads(shard_map)) <= 1 and imbalance(leader_counts(shard_map)) <= 1


@pytest.mark.long
@pytest.mark.parametrize(("placement", "checksum"), [(PLACEMENT_RING, 69824956), (PLACEMENT_EVEN, 640767989)])
def test_the_rules_of_a_version_never_change(placement, checksum):
    """Nodes would refuse to start on their own data. Add a version instead of updating a checksum."""
    settings = product((5, 6, 13), (4, 12, 31), (1, 3, 5), ("", "ab", "abc", "aabcd"), ("", "a"))
    maps = [create(*setting, placement) for setting in settings]
    rows = [[(replica.id, replica.node) for replica in row.replicas] for shard_map in maps for row in shard_map.shards]
    assert crc32(repr(rows).encode()) == checksum
