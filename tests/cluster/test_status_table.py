"""The result of `status()` in a REPL and in a notebook."""

from tenfold.cluster.handle import NodeStatus
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.status_table import StatusList
from tenfold.proto.gen.node_pb2 import ReplicaStatus, StatusReply

REPLY = StatusReply(replicas=[ReplicaStatus(shard=1, role="leader"), ReplicaStatus(shard=2, role="follower")])
STATUSES = StatusList(
    [
        NodeStatus("n1", "", "h:1", Condition.RUNNING, 7, REPLY),
        NodeStatus("n2", "", "h:2", Condition.DOWN, None, None, "<b>no state"),
    ]
)


def test_the_statuses_display_as_a_table():
    assert repr(STATUSES).splitlines() == [
        "node  address  state    leads  replicas  trouble",
        "n1    h:1      running  1      2",
        "n2    h:2      down     -      -         <b>no state",
    ]
    assert "follower" not in repr(STATUSES[0])


def test_a_notebook_gets_html_in_which_text_stays_text():
    html = STATUSES._repr_html_()
    assert html.count("<tr>") == 3 and "<td>&lt;b&gt;no state</td>" in html
