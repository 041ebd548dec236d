"""The judgement of health that `status` and the dashboard share."""

import pytest

from tenfold.client.cli.cluster.health import Evidence, judge_health
from tenfold.cluster.faults.handles import ActiveFault
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.handle import NodeStatus
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.releases import RELEASE
from tenfold.cluster.ring.shard_map import first_map
from tenfold.proto.gen import meta_pb2, node_pb2

DOWN, SILENT = Condition.DOWN, Condition.RUNNING
LED = "every shard has a leader"
NO_MAJORITY = "unavailable: 1 of 1 shard and the metadata shard have no majority"


def create_evidence(reports, *rules, leader="n1", progress=()):
    """`reports` has, for n1, n2 and so on, the numbers of its lost peers, or its condition if it does not reply."""
    names = [f"n{number}" for number in range(1, len(reports) + 1)]
    statuses = []
    for node, report in zip(names, reports, strict=True):
        if isinstance(report, Condition):
            statuses.append(NodeStatus(node, "", "", report, None, None))
            continue
        role = "leader" if node == leader else "follower"
        replicas = [node_pb2.ReplicaStatus(shard=shard, role=role, term=1, progress=progress) for shard in (0, 1)]
        reply = node_pb2.StatusReply(node=node, replicas=replicas, lost_peers=[f"n{number}" for number in report])
        reply.release = RELEASE
        statuses.append(NodeStatus(node, "", "", Condition.RUNNING, 1, reply))
    shard_map = first_map(bytes(16), [(node, f"{node}:1", "") for node in names], 1, len(names))
    return Evidence(statuses, shard_map, 1, True, [ActiveFault(rule, 0, 60) for rule in rules])


def describe(evidence):
    health = judge_health(evidence)
    return f"{health.level}: {health.summary}"


def partition(node, **arguments):
    return Rule.from_arguments(Kind.PARTITION, node, arguments)


@pytest.mark.parametrize(
    ("reports", "line"),
    [
        (["", "", ""], f"healthy: 3 nodes are running, and {LED}"),
        (["2", "", ""], f"healthy: 3 nodes are running, and {LED}"),  # n2 has just started.
        (["3", "3", "12"], f"degraded: n3 is cut off; {LED}"),
        (["2", "1", ""], f"degraded: the link between n1 and n2 is broken; {LED}"),
        (["", "3", "2"], f"degraded: the link between n2 and n3 is broken; {LED}"),  # also halfway through a heal
        (["23", "1", "1", "", ""], f"degraded: the links from n1 to n2 and n3 are broken; {LED}"),
        (["45", "45", "45", "123", "123"], f"degraded: n4 and n5 are cut off; {LED}"),
        (["23", "1", "1"], "unavailable: 1 of 1 shard and the metadata shard have no leader; n1 is cut off"),
        (["23", "13", DOWN], f"{NO_MAJORITY}; n3 is down; the link between n1 and n2 is broken"),
        (["23", "1", DOWN], f"{NO_MAJORITY}; n3 is down; the link between n1 and n2 is broken"),
        (
            ["45", "45", DOWN, "12", "12"],
            f"{NO_MAJORITY}; n3 is down; the links from n1 and n2 to n4 and n5 are broken",
        ),
        (["", DOWN, DOWN], f"{NO_MAJORITY}; n2 and n3 are down"),
        (["", SILENT, SILENT], f"degraded: n2 and n3 are unresponsive; {LED}"),
        (["23", SILENT, SILENT], f"{NO_MAJORITY}; n2 and n3 are unresponsive"),
        ([DOWN, DOWN, DOWN], "down: no node is running"),
    ],
)
def test_the_reports_of_the_nodes_decide(reports, line):
    assert describe(create_evidence(reports)) == line


@pytest.mark.parametrize(
    ("reports", "rules", "line"),
    [
        (["", "", ""], [partition("n3")], f"degraded: n3 is cut off; 1 fault is injected; {LED}"),
        (
            ["", "", ""],
            [partition("n2", peers="n3", direction="out")],
            f"degraded: the link between n2 and n3 is broken; 1 fault is injected; {LED}",
        ),
        (["23", DOWN, "12"], [partition("n3")], f"{NO_MAJORITY}; n2 is down; n3 is cut off; 1 fault is injected"),
        (
            ["23", "13", "12"],
            [partition("n2"), partition("n3")],
            f"{NO_MAJORITY}; n2 and n3 are cut off; 2 faults are injected",
        ),
        (
            ["2345", DOWN, DOWN, "123", "123"],
            [partition(("n4", "n5"))],
            f"{NO_MAJORITY}; n2 and n3 are down; n4 and n5 are cut off; 1 fault is injected",
        ),
    ],
)
def test_a_rule_shows_a_partition_at_once_and_spares_the_untouched_side(reports, rules, line):
    assert describe(create_evidence(reports, *rules)) == line


def test_what_one_end_of_a_broken_link_thinks_of_the_other_is_no_further_trouble():
    progress = [node_pb2.PeerProgress(node="n2", catch_up="stuck")]
    evidence = create_evidence(["2", "1", ""], progress=progress)
    evidence.shard_map.members[1].state = meta_pb2.Member.SUSPECT
    assert judge_health(evidence).unusual_states == {}

    connected = create_evidence(["", "", ""], progress=progress)
    connected.shard_map.members[2].state = meta_pb2.Member.SUSPECT
    assert judge_health(connected).unusual_states == {"n2": "catching up", "n3": "suspect"}
