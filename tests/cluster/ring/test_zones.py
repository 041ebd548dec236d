"""No zone holds a majority that a better placement could avoid."""

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.ring.placement import Planner
from tenfold.cluster.ring.shard_map import first_map
from tenfold.cluster.ring.zones import critical_zones, expand_zones, is_majority
from tests.cluster.ring.map_helpers import CLUSTER, apply_moves, loads, new_map
from tests.cluster.ring.zone_layouts import LAYOUTS, named, survives_any_zone


@pytest.mark.parametrize("layout", LAYOUTS)
def test_one_plan_lets_the_metadata_shard_survive_any_zone(layout):
    zones = named(layout)
    shard_map = first_map(CLUSTER, [(node, f"{node}:1", zone) for node, zone in zones.items()], 2, 3)
    if layout.startswith("aaa"):
        assert critical_zones(shard_map) == {"a": 1}
    apply_moves(shard_map, Planner().plan(shard_map).moves)
    assert survives_any_zone([replica.node for replica in shard_map.shards[0].replicas], zones)
    assert not Planner().plan(shard_map).moves


def test_changing_the_replication_factor_keeps_the_zones_and_the_balance():
    shard_map = new_map(6, zones=3)
    for replicas in 5, 3:
        shard_map.replication_factor = replicas
        apply_moves(shard_map, Planner().plan(shard_map).moves)
        assert not critical_zones(shard_map)
        assert all(abs(load - 2 * replicas) <= 1 for load in loads(shard_map).values())


def test_a_zone_stands_for_its_nodes():
    assert expand_zones(["n3", "zone:a", "n2"], named("aba")) == ["n3", "n1", "n2"]
    for unknown in "zone:c", "zone:":
        with pytest.raises(InvalidArgument, match="known zones are: a, b"):
            expand_zones([unknown], named(["a", "b", ""]))


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_majority_is_on_the_side_of_a_partition_that_has_the_quorums(layout):
    zones = named(layout)
    shard_map = first_map(CLUSTER, [(node, f"{node}:1", zone) for node, zone in zones.items()], 2, 3)
    apply_moves(shard_map, Planner().plan(shard_map).moves)
    whole_zones = [{node for node in zones if zones[node] == zone} for zone in "abc"]
    for lost in (*whole_zones, *({node} for node in zones)):
        assert is_majority(zones.keys() - lost, zones, shard_map) and not is_majority(lost, zones, shard_map)


def test_a_zone_that_has_the_quorums_keeps_its_majority():
    zones = named("bcaaa")
    shard_map = first_map(CLUSTER, [(node, f"{node}:1", zone) for node, zone in zones.items()], 2, 5)
    assert is_majority(["n3", "n4", "n5"], zones, shard_map) and not is_majority(["n1", "n2"], zones, shard_map)
