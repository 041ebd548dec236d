"""A fault touches the shards that have a replica on its node."""

import pytest

from tenfold.chaos.selftest.checkers.fault_periods import find_reported_faults
from tenfold.chaos.selftest.checkers.fault_reach import FaultReach
from tenfold.chaos.selftest.history import Event
from tests.chaos.selftest.checkers.fault_stories import SECOND_NS, history_with_faults

REPLICAS = {"0": ["n1"], "1": ["n2", "n3"], "2": ["n3", "n4"]}


def history_of(story, replicas=REPLICAS):
    history = history_with_faults([], story)
    history.header.cluster.update({"shards": 2} | ({"replicas": replicas} if replicas else {}))
    return history


def touched(history):
    reach, faults = FaultReach(history), find_reported_faults(history)
    return [[shard for shard in reach.shards if reach.may_have_touched(fault, shard)] for fault in faults]


@pytest.mark.parametrize(
    ("story", "shards"),
    [
        ("5-6 kill n1", [0]),
        ("5-6 pause n3", [1, 2]),
        ("5-6 wipe n5", []),
        ("5-6 kill-holder holder-1", []),
        ("5-6 blob-file-deletion n3", []),
    ],
)
def test_a_fault_touches_the_replicas_of_its_node(story, shards):
    assert touched(history_of(story)) == [shards]


def test_a_cut_link_touches_the_shards_at_both_of_its_ends():
    history = history_of("5-6 partition-pair n3")
    history.faults[0].links = [("n3", "n4")]
    assert touched(history) == [[2]]


def test_a_joint_fault_touches_the_replicas_of_all_its_nodes():
    history = history_of("5-6 kill n1; 5-6 kill n4")
    for event in history.faults:
        event.joint_fault = "power"
    assert touched(history) == [[0, 2]]


def test_replicas_are_followed_when_they_move():
    history = history_of("5-6 kill n5; 7-8 restart n5; 25-26 kill n5; 27-28 restart n5; 40-41 kill n2")
    for second, nodes in [(10, ["n2", "n3"]), (20, ["n3", "n5"])]:
        history.cluster_events.append(Event(0, second * SECOND_NS, "cluster", "ok", "canary", shard=1, voters=[nodes]))
    assert touched(history) == [[], [1], []]


def test_without_known_replicas_a_fault_of_a_node_touches_every_shard():
    assert touched(history_of("5-6 kill n1; 7-8 kill-holder holder-1", replicas=None)) == [[0, 1, 2], []]
    assert touched(history_of("1-2 rebalance n5; 5-6 kill n5")) == [[0, 1, 2], [0, 1, 2]]


def test_the_faults_of_a_shard_last_until_their_nodes_have_caught_up():
    reach = FaultReach(history_of("5-6 kill n2; 7-8 restart n2; 9 recovered n2; 10-11 kill n4; 20-21 pause n3"))

    def labels(shard, first_s, last_s):
        return [fault.label for fault in reach.faults_touching(shard, first_s * SECOND_NS, last_s * SECOND_NS)]

    assert labels(1, 9, 30) == ["kill n2", "pause n3"]
    assert labels(1, 10, 19) == []
    assert labels(None, 10, 19) == ["kill n4"]
