"""A partition `with_clients` puts each client that declares a zone on that zone's side."""

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.faults.client_cuts import find_cut_links, require_whole_zones
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule

ZONES = {"n1": "a", "n2": "b", "n3": "c", "n4": "a"}


@pytest.mark.parametrize(
    ("settings", "zone", "to_nodes", "from_nodes"),
    [
        ({}, "a", "n2 n3", "n2 n3"),
        ({}, "b", "n1 n4", "n1 n4"),
        ({}, "only-clients", "n1 n4", "n1 n4"),
        ({"peers": ("n2",)}, "a", "n2", "n2"),
        ({"peers": ("n2",)}, "c", "", ""),
        ({"direction": "out"}, "a", "n2 n3", ""),
        ({"direction": "out"}, "b", "", "n1 n4"),
        ({"with_clients": False}, "a", "", ""),
        pytest.param({"nodes": ("n4",)}, "a", "n2 n3", "n2 n3", id="n1 has joined the zone since"),
    ],
)
def test_a_client_loses_the_links_of_its_zone(settings, zone, to_nodes, from_nodes):
    rule = Rule(Kind.PARTITION, **{"nodes": ("n1", "n4"), "with_clients": True, **settings})
    cut = find_cut_links([Rule.from_message(rule.to_message())], zone, ZONES)
    assert (cut.to_nodes, cut.from_nodes) == (to_nodes.split(), from_nodes.split())


def test_only_whole_zones_have_clients():
    require_whole_zones(["n1", "n4", "n3"], ZONES)
    with pytest.raises(InvalidArgument, match="n4 is left out; name zone:a"):
        require_whole_zones(["n1"], ZONES)
    with pytest.raises(InvalidArgument, match="n1 is in no zone"):
        require_whole_zones(["n1"], {})
    with pytest.raises(InvalidArgument, match="with_clients: 'no', must be true or false"):
        Rule(Kind.PARTITION, ("n1",), with_clients="no")
