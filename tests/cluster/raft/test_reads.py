"""Linearizable reads and the leader lease (thesis, sections 6.4 and 6.4.1).

The normal case is in golden/raft_read_index.txt.
"""

import pytest

from tenfold.cluster.raft.messages import MessageKind, NotLeader, ReadState
from tenfold.cluster.types import Role
from tests.cluster.raft.network import Cluster, entry
from tests.cluster.raft.solo import Solo, leading, of


def test_confirmations_of_earlier_rounds_do_not_count():
    """Thesis 6.4, step 3: a reply to a message sent before the read arrived does not confirm it."""
    solo = leading(2)
    for _ in range(solo.core.settings.heartbeat_ticks):
        solo.core.tick()
    (early, _) = of(solo.ready().messages_now, MessageKind.HEARTBEAT)
    solo.core.read_index(7)
    for peer in (2, 3):
        solo.core.step(solo.message(MessageKind.HEARTBEAT_REPLY, peer, context=early.context))
    ready = solo.ready()
    assert not ready.read_states
    assert [m.receiver for m in ready.messages_now] == [3, 2], "a probe and a heartbeat: both leave now"


@pytest.mark.parametrize("reject", [False, True])
def test_append_reply_confirms_a_read(reject):
    """A rejection counts too, because a follower that lacks entries still follows the leader."""
    solo = leading(2)
    solo.core.peer_reconnected(3)
    solo.core.read_index(1)
    solo.core.propose([entry()])
    (append,) = of(solo.ready().messages_now, MessageKind.APPEND, 3)
    solo.persist()
    fields = {"index": append.index, "context": append.context, "reject": reject}
    solo.core.step(solo.message(MessageKind.APPEND_REPLY, 3, **fields))
    assert solo.ready().read_states == [ReadState(1, 1)]


def test_a_deposed_leader_refuses_its_reads():
    """Pending reads get index -1, never the old index (compare etcd issue 20418)."""
    solo = leading()
    solo.core.read_index(5)
    solo.sync()
    solo.core.read_index(6)
    solo.core.step(solo.message(MessageKind.APPEND, 3, term=9))
    assert solo.ready().read_states == [ReadState(5, -1), ReadState(6, -1)]
    with pytest.raises(NotLeader):
        solo.core.read_index(7)


def test_one_voter_leads_and_reads_at_once():
    """A single voter is its own quorum, but still fsyncs before it commits."""
    solo = Solo(voters=1)
    solo.core.campaign()
    assert solo.core.role is Role.LEADER
    solo.core.read_index(1)
    ready = solo.ready()
    assert ready.must_sync and ready.hard_state is not None and not ready.committed and not ready.read_states
    solo.persist()
    solo.core.read_index(2)
    assert solo.ready().read_states == [ReadState(1, 1), ReadState(2, 1)]
    assert solo.lease() == 1


def test_a_lease_counts_from_sending():
    """Thesis 6.4.1: from when the heartbeat left, not from when the answer came; less than the voters' promise."""
    solo = leading()
    settings = solo.core.settings
    for _ in range(settings.heartbeat_ticks):
        solo.core.tick()
    (beat, _) = of(solo.sync(), MessageKind.HEARTBEAT)
    for _ in range(settings.lease_ticks - 1):
        solo.core.tick()
    solo.core.step(solo.message(MessageKind.HEARTBEAT_REPLY, 2, context=beat.context))
    assert solo.lease() == 1
    solo.core.tick()
    assert solo.lease() is None
    assert settings.lease_ticks < settings.election_ticks_min - 1


def test_a_held_lease_ends_with_the_lease_and_keeps_the_leader_awake():
    solo = leading(2)
    promised_until = []
    while solo.lease() is not None:
        promised_until.append(solo.core.clock + solo.core.hold_lease())
        assert solo.core.leadership.idle_elapsed == 0
        solo.core.tick()
    assert max(promised_until) == solo.core.clock - 1


def test_a_held_lease_ends_with_its_term_or_a_transfer():
    core = leading(2).core
    assert core.leads_undisturbed(core.term) and not core.leads_undisturbed(core.term - 1)
    core.transfer_leadership(3)
    assert not core.leads_undisturbed(core.term)
    core.step_down()
    assert not core.leads_undisturbed(core.term)


def test_no_lease_during_or_after_a_failed_transfer():
    """Thesis 6.4.1: the target's voters ignore their promises, and TIMEOUT_NOW may take effect much later."""
    solo = leading(2)
    assert solo.lease() == 1
    solo.core.transfer_leadership(3)
    assert solo.lease() is None and solo.core.transfer_sent is False
    solo.sync()
    solo.acknowledge(3)
    solo.run(solo.core.settings.election_ticks_min, 2)
    assert solo.core.role is Role.LEADER and not solo.core.transferring
    assert solo.lease() is None and solo.core.transfer_sent and not solo.core.leads_undisturbed(solo.core.term)
    solo.core.step_down()
    assert not solo.core.transfer_sent


def test_no_lease_from_before_quiescence():
    """The clock stops during quiescence, so only replies to later messages count."""
    cluster = Cluster(3)
    leader = cluster.elect(1).core
    cluster.run(20)
    assert leader.quiescent and leader.lease_read_index() is None
    leader.wake()
    assert leader.lease_read_index() is None
    cluster.settle()
    assert leader.lease_read_index() == 1


def test_late_transfer_vote_does_not_cancel_a_new_promise():
    """A duplicate of the transfer's vote request arrives when its sender is already the leader."""
    solo = Solo(1)
    vote = solo.message(MessageKind.VOTE, 2, term=2, index=1, log_term=1, flag=True)
    solo.core.step(vote)
    assert not solo.sync()[0].reject
    solo.step(MessageKind.HEARTBEAT, 2, term=2)
    solo.core.step(vote)
    solo.sync()
    assert solo.step(MessageKind.VOTE, 3, term=3, index=9, log_term=2) == []
    assert solo.core.term == 2


def test_no_lease_before_the_first_commit_of_the_term():
    """Thesis 6.4, step 1: the commit index of a new leader may be below that of its predecessor."""
    solo = Solo(1, 1)
    solo.keep_lease()
    solo.become_leader()
    solo.answer(2, 3)
    assert solo.lease() is None
    solo.acknowledge(2)
    assert solo.lease() == 3


def test_messages_ask_for_a_promise_exactly_while_the_leader_may_use_a_lease():
    solo = Solo(heartbeat_ticks=1, idle_ticks=100)
    solo.become_leader()
    solo.acknowledge(2, 3)
    solo.core.lease_read_index()
    held = []
    for _ in range(solo.core.settings.lease_ticks + 1):
        solo.core.tick()
        (heartbeat,) = of(solo.sync(), MessageKind.HEARTBEAT, 2)
        solo.answer(2)
        held.append(solo.lease() is not None)
        assert heartbeat.leaseless != held[-1]
    assert held[0] and not held[-1]


def test_a_ping_is_answered_only_by_a_reply_to_it():
    solo = leading()
    stamp = solo.core.ping_followers()
    solo.sync()
    solo.answer(2)
    assert [solo.core.answered_since(peer, stamp) for peer in (2, 3, 9)] == [True, False, False]


def test_a_follower_has_answered_lately_for_one_election_timeout():
    solo = leading(2)
    assert not solo.core.answered_lately(3)
    solo.answer(3)
    solo.run(solo.core.settings.election_ticks_min, 2)
    assert solo.core.answered_lately(3)
    solo.run(1, 2)
    assert not solo.core.answered_lately(3)


def test_a_new_shard_counts_no_follower_as_having_answered():
    solo = Solo()
    solo.core.campaign(force=True)
    solo.step(MessageKind.VOTE_REPLY)
    assert [solo.core.answered_lately(member) for member in (1, 2, 3)] == [True, False, False]
