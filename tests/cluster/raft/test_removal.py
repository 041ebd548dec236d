"""Removing replicas: the leader (thesis, section 4.2.2), and preventing disruption (section 4.2.3).

The normal cases are in golden/raft_membership.txt.
"""

import pytest

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import MessageKind
from tenfold.cluster.raft.progress import ProgressState
from tenfold.cluster.types import Role
from tests.cluster.raft.network import Cluster, entry
from tests.cluster.raft.solo import Solo, config, entries, leading, of

JOINT = Configuration((2, 3, 4), (), (1, 2, 3), 2)


def leaving(**settings):
    """Replica 1 leads and has left the joint configuration, at index 3, for one without itself."""
    solo = leading(configuration=Configuration((1, 2, 3), (4,), (), 1), **settings)
    solo.core.propose_configuration(JOINT)
    solo.sync()
    solo.acknowledge(2, 3, index=2)
    assert solo.core.configuration == JOINT.left() and solo.core.configuration_index == 3
    return solo


def test_a_leader_that_leaves_does_not_count_itself():
    """Thesis 4.2.2: it manages a cluster that does not include itself; it replicates, but does not count itself in
    majorities."""
    solo = leaving()
    core = solo.core
    assert core.role is Role.LEADER and 1 not in core._progress and core.peers == (2, 3, 4)
    solo.acknowledge(2)
    assert core.commit_index == 2 and core.role is Role.LEADER, "two of 1, 2, 3 and 4, but one of 2, 3 and 4"
    core.read_index(3)
    solo.sync()
    solo.answer(2)
    assert len(core.leadership.reads) == 1


def test_removed_leader_steps_down_once_its_removal_commits():
    """Thesis 4.2.2. It first sends the commit index, and tells the most up-to-date voter to campaign (3.10)."""
    solo = leaving()
    core = solo.core
    core.read_index(8)
    core.propose([entry(b"not committed")])
    solo.acknowledge(2, index=3)
    core.propose([entry(b"not even sent")])
    core.step(solo.message(MessageKind.APPEND_REPLY, 4, index=3, context=core.leadership.progress[4].sent_stamp))
    assert core.role is Role.FOLLOWER and core.commit_index == 3 and core.leader == 0
    ready = solo.ready()
    assert [(read.context, read.index) for read in ready.read_states] == [(8, -1)]
    sent = ready.messages_now
    assert {message.receiver for message in of(sent, MessageKind.APPEND) if message.commit == 3} >= {2, 4}
    (now,) = of(sent, MessageKind.TIMEOUT_NOW)
    assert now.receiver in (2, 4) and sent[-1] is now
    solo.persist()
    assert not core.has_ready()


def test_leader_that_stepped_down_sends_nothing_more():
    """This holds even if more entries are pending than its last append could carry."""
    solo = leaving(append_entries_max=1, inflight_messages_max=1)
    solo.core.propose([entry(b"one"), entry(b"two")])
    for peer in (2, 4):
        solo.core.step(
            solo.message(
                MessageKind.APPEND_REPLY, peer, index=3, context=solo.core.leadership.progress[peer].sent_stamp
            )
        )
    assert solo.core.role is Role.FOLLOWER
    solo.sync()
    assert not solo.core.has_ready()


def test_deposed_leader_forgets_departed_members():
    solo = leading(configuration=Configuration((1, 2, 3), (4,), (), 1))
    solo.core.propose_configuration(Configuration((1, 2, 3), (), (), 2))
    assert [member for member, _ in solo.core.leadership.departed] == [4]
    solo.step(MessageKind.HEARTBEAT, 2, term=9)
    solo.core.check_invariants()


def test_removed_replica_wakes_a_shard_without_causing_an_election():
    """It contacts only the replicas it knows. They must wake the leader, or they would elect one of themselves."""
    follower = Solo(1, commit=1)
    follower.step(MessageKind.HEARTBEAT, 2, commit=1, flag=True)
    assert follower.core.quiescent
    sent = follower.step(MessageKind.PRE_VOTE, 9, term=2, index=9, log_term=1)
    assert [message.receiver for message in of(sent, MessageKind.HEARTBEAT_REPLY)] == [2]
    for kind, sender in ((MessageKind.HEARTBEAT_REPLY, 2), (MessageKind.PRE_VOTE, 9)):
        leader = leading(idle_ticks=2)
        leader.run(5)
        assert leader.core.quiescent
        sent = leader.step(kind, sender)
        assert [message.receiver for message in of(sent, MessageKind.HEARTBEAT)] == [2, 3]
        assert not of(sent, MessageKind.HEARTBEAT_REPLY), "a leader has no other leader to ask"


@pytest.mark.parametrize(
    ("before", "commit", "campaigns"),
    [(JOINT, 2, True), (JOINT, 3, False), (Configuration((2, 3, 4), (1,), (), 2), 2, False)],
)
def test_committed_removal_and_learner_removal_start_no_campaign(before, commit, campaigns):
    solo = Solo(configuration=before, log=[*entries(1, 1), config(3, 1, JOINT.left())], commit=commit)
    for _ in range(3 * solo.core.settings.election_ticks_max):
        solo.core.tick()
    assert bool(of(solo.sync(), MessageKind.PRE_VOTE)) is campaigns
    if campaigns:
        for voter in (2, 3):
            assert solo.core.role is Role.PRE_CANDIDATE, "it does not count itself"
            solo.step(MessageKind.PRE_VOTE_REPLY, voter, term=2)
        assert solo.core.role is Role.CANDIDATE


@pytest.mark.parametrize("probing", [True, False])
def test_departed_member_gets_no_probe_or_snapshot(probing):
    """It may no longer exist."""
    cluster = Cluster(3, inflight_messages_max=1)
    leader = cluster.elect(1)
    (learner,) = cluster.grow()
    cluster.run(3)
    cluster.isolate(learner)
    for number in range(9):
        assert leader.propose(bytes([number]))
        cluster.settle()
    if probing:
        leader.core.peer_reconnected(learner)
    assert (leader.core.leadership.progress[learner].state is ProgressState.PROBE) is probing
    leader.compact(leader.core.applied_index)
    cluster.heal()
    sent = []
    cluster.lose = lambda message: bool(message.receiver == learner and sent.append(message))
    cluster.change(Configuration((1, 2, 3), (), (), 2))
    cluster.run(30)
    assert not sent and leader.core.quiescent


def test_a_removed_follower_that_is_being_probed_gets_no_last_append():
    solo = leading(2)
    solo.core.propose_configuration(Configuration((1, 2), (), (1, 2, 3), 1))
    sent = solo.sync() + solo.acknowledge(2) + solo.acknowledge(2)
    assert solo.core.commit_index == 3 and not of(sent, MessageKind.APPEND, 3)
