"""Quiescence: an idle shard stops ticking (docs/internals/raft.md). The normal case is golden/raft_silence.txt."""

import pytest

from tenfold.cluster.raft.messages import MessageKind
from tenfold.cluster.types import Role
from tests.cluster.raft.network import Cluster
from tests.cluster.raft.solo import Solo, entries, leading, of


def silent(cluster):
    return [replica.core.quiescent for replica in cluster.replicas.values()]


def quiet():
    cluster = Cluster(3)
    leader = cluster.elect(1)
    assert leader.propose(b"a")
    cluster.run(15)
    assert silent(cluster) == [True] * 3
    return cluster


@pytest.mark.parametrize(
    "cause",
    [
        lambda leader: leader.propose(b"b"),
        lambda leader: leader.read(),
        lambda leader: leader.core.wake(),
        lambda leader: leader.core.peer_reconnected(2),
        lambda leader: leader.core.transfer_leadership(2),
        lambda leader: leader.cluster.grow(),
    ],
)
def test_woken_leader_contacts_its_followers(cause):
    cluster = quiet()
    leader = cluster.replicas[1]
    requests = []
    cluster.lose = lambda message: message.sender == 1 and bool(requests.append(message.receiver))
    cause(leader)
    assert not leader.core.quiescent
    leader.begin()
    assert {2, 3} <= set(requests)
    cluster.settle()
    assert not any(silent(cluster))
    cluster.run(15)
    assert all(silent(cluster)), "and falls silent again"


@pytest.mark.parametrize("unreachable", ["follower that lags", "follower that holds everything", "learner that lags"])
def test_no_quiescence_while_a_follower_is_unreachable(unreachable):
    """The follower must be able to rejoin without anyone waking the leader, and check-quorum must keep running."""
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.run(1)
    cluster.isolate(cluster.grow()[0] if "learner" in unreachable else 3)
    if "lags" in unreachable:
        assert leader.propose(b"a")
    cluster.run(30)
    assert not leader.core.quiescent
    cluster.heal()
    cluster.run(30)
    assert all(silent(cluster))


def test_followers_ignore_requests_meant_for_a_leader():
    """A client that asks the wrong replica must not start its election timer."""
    follower = quiet().replicas[2]
    assert not follower.propose(b"x") and follower.read() is None
    assert follower.core.quiescent


def test_crash_of_a_quiescent_leader_is_survived():
    """The driver wakes the followers, which wait a full timeout and then elect a leader."""
    cluster = quiet()
    cluster.replicas[1].crash()
    core = cluster[2]
    core.wake()
    for _ in range(cluster.settings.election_ticks_min - 1):
        core.tick()
    assert core.role is Role.FOLLOWER
    cluster.run(80)
    assert len(cluster.leaders()) == 1 and cluster.leader().propose(b"b")
    cluster.settle()
    assert cluster.invariants.commit == 4


def test_follower_with_a_longer_log_replies_instead_of_quiescing():
    """It has the heartbeat's commit index, but also later entries."""
    solo = Solo(1, 1, 1, commit=1)
    (reply,) = solo.step(MessageKind.HEARTBEAT, commit=2, flag=True, context=5)
    assert (reply.kind, reply.context) == (MessageKind.HEARTBEAT_REPLY, 5)
    assert not solo.core.quiescent
    assert solo.step(MessageKind.HEARTBEAT, commit=3, flag=True) == []
    assert solo.core.quiescent


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (MessageKind.HEARTBEAT, {}),
        (MessageKind.APPEND, {"index": 1, "log_term": 1, "entries": entries(1, first=2)}),
        (MessageKind.PRE_VOTE, {"term": 2}),
    ],
)
def test_messages_wake_a_quiescent_follower_and_ticks_do_not(kind, fields):
    solo = Solo(1, commit=1)
    solo.step(MessageKind.HEARTBEAT, commit=1, flag=True)
    solo.core.tick(1000)
    assert solo.core.quiescent and not solo.core.has_ready()
    solo.step(kind, **fields)
    assert not solo.core.quiescent and solo.core.election_elapsed == 0


def test_leader_survives_lost_quiesce_heartbeats():
    """The followers time out and request pre-votes, which wakes the leader without deposing it."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.lose = lambda message: message.flag
    cluster.run(12)
    assert silent(cluster) == [True, False, False]
    cluster.heal()
    cluster.run(60)
    assert cluster[1].role is Role.LEADER and cluster[1].term == 1
    assert silent(cluster) == [True] * 3


def quiescent_follower(sender=2):
    solo = Solo(1, commit=1)
    solo.step(MessageKind.HEARTBEAT, sender, commit=1, flag=True)
    assert solo.core.quiescent
    return solo


def test_no_quiescence_while_a_follower_answers_but_lacks_entries():
    solo = leading(2)
    for _ in range(2 * solo.core.settings.idle_ticks):
        solo.answer(2, 3)
        solo.run(1)
        assert not solo.core.quiescent


@pytest.mark.parametrize(("leader", "candidate", "is_told"), [(2, 9, True), (2, 3, False), (9, 9, False)])
def test_a_follower_that_a_stranger_wakes_tells_its_leader(leader, candidate, is_told):
    """A member can reach the leader by itself. So can a leader that this replica's configuration does not list yet."""
    sent = quiescent_follower(leader).step(MessageKind.PRE_VOTE, candidate, term=2)
    assert bool(of(sent, MessageKind.HEARTBEAT_REPLY, leader)) is is_told


def test_a_dormant_replica_has_no_leader_to_tell():
    solo = Solo(1)
    solo.core.sleep_until_woken()
    assert [reply.receiver for reply in solo.step(MessageKind.PRE_VOTE, 9, term=2)] == [9]


def test_a_request_to_campaign_starts_the_timers():
    """It is refused because of the promise, which only ticks can end."""
    solo = quiescent_follower()
    solo.core.campaign()
    assert of(solo.time_out(), MessageKind.PRE_VOTE)
