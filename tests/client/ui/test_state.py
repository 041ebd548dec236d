"""The faults that the dashboard draws as bands."""

import msgspec
import pytest

from tenfold.client.ui.monitor import NO_SAMPLE
from tenfold.client.ui.state import NodeView, ProcessStatus, Snapshot, create_point
from tenfold.cluster.telemetry.samples import NodeSample, NodeState


@pytest.mark.parametrize(
    ("memberships", "faults"),
    [
        pytest.param({"n1": "suspect", "n4": ""}, ["n1 down"], id="n4 is being added"),
        pytest.param({"n1": "", "n2": ""}, ["n1 down", "n2 down"], id="no node has reported a shard map"),
    ],
)
def test_a_node_without_a_process_is_a_fault_unless_it_has_yet_to_join(memberships, faults):
    nodes = [NodeSample(name, "", NodeState.DOWN, membership) for name, membership in memberships.items()]
    views = [NodeView(node.node, ProcessStatus.DOWN, "", node, []) for node in nodes]
    assert create_point(msgspec.structs.replace(NO_SAMPLE, nodes=nodes), Snapshot(nodes=views)).faults == faults
