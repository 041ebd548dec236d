"""Learners (thesis, section 4.2.1) receive all entries but count toward no quorum. See also test_quorums.py."""

import pytest

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import MessageKind
from tenfold.cluster.raft.state import STAMP_SHIFT
from tenfold.cluster.types import Role
from tests.cluster.raft.network import Cluster, entry
from tests.cluster.raft.solo import Solo, leading, of

WITH_LEARNER = Configuration((1, 2, 3), (4,), (), 1)
OUTSIDERS = [Configuration((2, 3, 4), (1,)), Configuration((2, 3)), Configuration(())]


@pytest.mark.parametrize("configuration", OUTSIDERS)
def test_learner_does_not_campaign(configuration):
    """It also forgets an unresponsive leader, or it would redirect clients there forever."""
    solo = Solo(1, configuration=configuration)
    core = solo.core
    solo.step(MessageKind.HEARTBEAT, 2)
    assert core.leader == 2
    core.peer_disconnected(2)
    core.tick(core.settings.election_ticks_max)
    for _ in range(5 * core.settings.election_ticks_max):
        core.tick()
        assert core.role is Role.FOLLOWER and not of(solo.sync(), MessageKind.PRE_VOTE)
    assert core.leader == 0
    for force in (False, True):
        core.campaign(force=force)
    core.step(solo.message(MessageKind.TIMEOUT_NOW, 2))
    assert core.role is Role.FOLLOWER and core.term == 1 and not core.has_ready()


@pytest.mark.parametrize("configuration", OUTSIDERS[::2])
@pytest.mark.parametrize("kind", [MessageKind.VOTE, MessageKind.PRE_VOTE])
def test_learner_answers_vote_requests(configuration, kind):
    """Thesis 4.1: also by a candidate that is not in its configuration. The usual rules decide (paper, 5.4.1)."""
    fresh = Solo(configuration=configuration)
    assert not fresh.step(kind, 9, term=2, index=1, log_term=1)[0].reject
    behind = Solo(2, 2, configuration=configuration)
    behind.core.heard_elapsed = 99
    assert behind.step(kind, 9, term=3, index=9, log_term=1)[0].reject
    hears = Solo(configuration=configuration)
    hears.step(MessageKind.HEARTBEAT, 2, term=1)
    assert all(reply.reject for reply in hears.step(kind, 9, term=2, index=1, log_term=1))
    assert hears.core.term == 1


def test_follower_within_one_append_is_caught_up():
    """Thesis 4.2.1: a lagging voter would delay commits."""
    solo = leading(2, configuration=WITH_LEARNER, append_entries_max=4)
    core = solo.core
    assert core.caught_up(1) and not core.caught_up(4) and not core.caught_up(9)
    solo.acknowledge(4)
    core.propose([entry() for _ in range(4)])
    assert core.caught_up(4)
    core.propose([entry()])
    assert not core.caught_up(4)
    solo.sync()
    solo.acknowledge(4, index=2)
    assert core.caught_up(4)
    core.peer_reconnected(4)
    assert not core.caught_up(4), "what was on its way may be lost"
    assert not Solo(1, configuration=WITH_LEARNER).core.caught_up(2), "who does not lead does not know"


def test_answered_lately():
    solo = leading(2, configuration=WITH_LEARNER)
    core = solo.core
    assert core.answered_lately(1) and not core.answered_lately(4) and not core.answered_lately(9)
    solo.acknowledge(2, 4)
    solo.run(core.settings.election_ticks_min - 1, 2)
    assert core.answered_lately(4)
    core.tick(2)
    assert core.answered_lately(2) and not core.answered_lately(4)


def test_late_reply_from_a_removed_replica_is_ignored():
    """Its term is ignored too, or it could depose the leader."""
    solo = leading()
    for kind in (MessageKind.APPEND_REPLY, MessageKind.HEARTBEAT_REPLY, MessageKind.VOTE_REPLY):
        for term in (1, 6):
            assert not solo.step(kind, 4, term=term, index=2, context=1 << STAMP_SHIFT)
    solo.core.snapshot_finished(4, 2, True)
    solo.core.peer_reconnected(4)
    assert solo.core.role is Role.LEADER and solo.core.term == 1


def test_learner_campaigns_when_no_voter_can_win():
    """A former leader of a joint configuration needs the learner's vote, but lacks the learner's entries."""
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.grow()
    cluster.isolate(1)
    assert leader.reconfigure(Configuration((1, 2, 4), (), (1, 2, 3), 2))
    cluster.settle()
    cluster.expire_promises()
    cluster.lose = lambda message: bool(message.entries) and message.receiver == 3
    cluster.elect(2)
    del cluster.replicas[2]  # gone for good, with its disk
    cluster.heal()
    cluster.run(60)
    assert cluster.leader().propose(b"x")
    cluster.run(5)
    assert cluster.invariants.commit == cluster.leader().core.log.last_index


def test_a_learner_that_campaigns_does_not_start_again_for_each_request():
    solo = Solo(1, 1, configuration=Configuration((2, 3), (1,)))
    solo.run(solo.core.settings.election_ticks_min)
    requests = [
        of(solo.step(MessageKind.PRE_VOTE, term=2, index=1, log_term=1), MessageKind.PRE_VOTE) for _ in range(2)
    ]
    assert list(map(len, requests)) == [2, 0]
