"""When it is certain that a shard will never have a leader again."""

import pytest

from tenfold.cluster.local.lost_shards import LostShard, awaits_witness, find_lost_shards
from tenfold.cluster.local.shard_survey import LOG_MISSING
from tenfold.cluster.raft.fingerprints import Fingerprint
from tenfold.cluster.raft.mismatch import describe_mismatch
from tenfold.proto.gen.node_pb2 import ReplicaStatus, StatusReply


def node_with(**replica):
    return StatusReply(node=f"n{replica['replica']}", replicas=[ReplicaStatus(shard=0, **replica)])


FIRST, SECOND = (node_with(replica=number, voters=[1, 2, 3], last_index=9) for number in (1, 2))
WIPED = node_with(replica=3, quarantine=LOG_MISSING)
CORRUPT = node_with(replica=3, quarantine="a mark is damaged")
EMPTY_LEARNER = node_with(replica=4)
WIPED_WITHOUT_MAP = StatusReply(lost=True)
ONE_HISTORY, ONE_HISTORY_TOO, OTHER_HISTORY = (
    node_with(replica=number, voters=[1, 2, 3], last_index=9, fingerprints=Fingerprint(2, 5, (checksum,)).encode())
    for number, checksum in ((1, 7), (3, 7), (2, 8))
)
JOINT = node_with(replica=1, voters=[1], outgoing=[1, 2, 3], last_index=9)
DESTROYED = [LostShard(0, is_destroyed=True)]
WITHOUT_MAJORITY = [LostShard(0, is_destroyed=False)]


@pytest.mark.parametrize(
    ("replies", "expected"),
    [
        pytest.param([FIRST, SECOND, WIPED], [], id="a minority is wiped"),
        pytest.param([FIRST, None, WIPED], [], id="a silent node may be intact"),
        pytest.param([FIRST, SECOND, WIPED_WITHOUT_MAP], [], id="a node is rejoining"),
        pytest.param([EMPTY_LEARNER], [], id="no node reports a loss"),
        pytest.param([FIRST, WIPED, WIPED, EMPTY_LEARNER], WITHOUT_MAJORITY, id="a majority is wiped"),
        pytest.param([ONE_HISTORY, OTHER_HISTORY, WIPED], WITHOUT_MAJORITY, id="two histories"),
        pytest.param([ONE_HISTORY, OTHER_HISTORY, ONE_HISTORY_TOO], [], id="a majority shares a history"),
        pytest.param([JOINT, WIPED, WIPED], WITHOUT_MAJORITY, id="the outgoing voters are wiped"),
        pytest.param([CORRUPT], WITHOUT_MAJORITY, id="the only replica is corrupt"),
        pytest.param([WIPED, EMPTY_LEARNER], DESTROYED, id="the only replica is wiped"),
        pytest.param([WIPED_WITHOUT_MAP], DESTROYED, id="the map is gone too"),
    ],
)
def test_a_shard_is_lost_only_if_no_intact_majority_can_exist(replies, expected):
    assert find_lost_shards(replies, data_shards=0) == expected


def test_a_start_waits_for_the_witness_of_a_disputed_entry():
    def node(number, index=0, quarantine=""):
        status = ReplicaStatus(
            replica=number, applied_index=index, last_index=index, voters=[1, 2, 3], quarantine=quarantine
        )
        return StatusReply(node=f"n{number}", replicas=[status])

    leader, disputer = node(1, 9), node(2, quarantine=describe_mismatch(9, Exception("a page differs")))
    assert awaits_witness([leader, disputer, node(3, 8)])
    assert not awaits_witness([leader, disputer, node(3, 9)])
    assert not awaits_witness([leader, disputer, None])
    assert not awaits_witness([leader, node(2, 8), node(3, 8)])
