"""The role `leader` prefers a node with data."""

from types import SimpleNamespace

import pytest

from tenfold.chaos.nemesis.aiming import NodeChooser
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.schedules.random import PlannedFault, choose_victim
from tenfold.client.node_roles import find_node


@pytest.mark.parametrize(
    ("leaders", "expected"),
    [({0: "n1", 1: "n2", 2: "n3"}, "n2"), ({0: "n3", 1: "n2", 2: "n3"}, "n3"), ({0: "n1"}, "n1")],
)
async def test_the_leader_leads_a_data_shard_if_any_node_does(leaders, expected):
    async def read_leaders():
        return leaders

    cluster = SimpleNamespace(nodes=["n1", "n2", "n3"], leaders=read_leaders, expand=list)
    assert await NodeChooser(cluster, seed=1).choose(Entry("wipe", "leader")) == [expected]
    assert await find_node(cluster, "leader") == expected


def test_a_random_schedule_aims_at_a_leader_with_data():
    replicas = {0: ["n1", "n2", "n3"], 1: ["n3", "n4", "n5"]}
    planned = PlannedFault(0, "leader", victim_draw=0.0, down_s=0)
    assert choose_victim(planned, replicas, {0: "n1", 1: "n4"}, ()) == "n4"
    assert choose_victim(planned, replicas, {0: "n3", 1: "n4"}, ()) == "n3"
    assert choose_victim(planned, replicas, {0: "n1"}, ()) == "n1"
