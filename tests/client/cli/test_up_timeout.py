"""After a timeout, `up` says which nodes still run."""

from unittest.mock import Mock

import pytest

from tenfold.client.cli.cluster.lifecycle import _describe_running


@pytest.mark.parametrize(
    ("running", "start"),
    [([], "no node is running;"), (["n2"], "still running: n2;"), (["n1", "n2"], "the nodes are still running;")],
)
def test_an_exited_node_is_not_reported_as_running(running, start):
    cluster = Mock(nodes=["n1", "n2"])
    cluster.launcher.processes.return_value = dict.fromkeys(running)
    assert _describe_running(cluster).startswith(start)
