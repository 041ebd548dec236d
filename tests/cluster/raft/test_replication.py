"""Log replication: Raft paper, sections 5.3, 5.4.2 and 5.5; thesis, section 10.2.1 for sending during the sync.

The normal cases are the golden transcripts raft_replication, raft_conflict and raft_lost_append.
"""

import pytest

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import MessageKind, NotLeader
from tenfold.cluster.raft.progress import ProgressState
from tenfold.cluster.types import Role
from tests.cluster.raft.network import entry
from tests.cluster.raft.solo import Solo, config, entries, leading, of


def test_only_a_leader_takes_proposals():
    """Paper 8: other replicas name the leader, and a transferring leader names its successor (thesis, 3.10)."""
    follower = Solo(1)
    leaving = leading()
    follower.step(MessageKind.HEARTBEAT, 3)
    leaving.core.transfer_leadership(3)
    for solo in (follower, leaving):
        with pytest.raises(NotLeader) as refused:
            solo.core.propose([entry()])
        assert refused.value.leader == 3 and solo.terms() == [1]


def test_appends_leave_before_the_sync_and_the_leader_counts_itself_after_it():
    """Thesis 10.2.1. Two followers may even commit without it; it may not apply before its own write is durable."""
    solo = leading()
    solo.core.propose([entry()])
    ready = solo.ready()
    assert of(ready.messages_now, MessageKind.APPEND) and not ready.messages_after
    for peer, commit in ((2, 1), (3, 2)):
        solo.core.step(solo.message(MessageKind.APPEND_REPLY, peer, index=2))
        assert solo.core.commit_index == commit
    assert not solo.core.has_ready() and not solo.ready().committed
    solo.core.persisted(2, 1)
    assert [e.index for e in solo.ready().committed] == [2]


def test_nothing_is_sent_early_until_the_term_is_durable():
    """Thesis 10.2.1 assumes a durable term and vote. After a crash the leader could otherwise vote again."""
    solo = Solo()
    solo.time_out()
    solo.core.step(solo.message(MessageKind.PRE_VOTE_REPLY, 2, term=1))
    solo.ready()  # votes for itself in term 1; the sync is under way
    solo.core.step(solo.message(MessageKind.VOTE_REPLY, 2, term=1))
    assert solo.core.role is Role.LEADER
    ready = solo.ready()
    assert not ready.messages_now and len(of(ready.messages_after, MessageKind.APPEND)) == 2


def test_an_acknowledgement_does_not_outlive_its_term():
    """The entries it speaks of may be replaced before they are ever written."""
    solo = Solo()
    solo.core.step(solo.message(MessageKind.APPEND, 2, term=1, entries=entries(1, 1)))
    solo.core.step(solo.message(MessageKind.APPEND, 3, term=2, entries=entries(2)))
    ready = solo.ready()
    assert [(m.receiver, m.term, m.index) for m in ready.messages_after] == [(3, 2, 1)]
    assert ready.entries == entries(2)


@pytest.mark.parametrize(
    ("index", "log_term", "accepted"),
    [(0, 0, True), (1, 1, True), (3, 2, True), (3, 3, False), (2, 1, False), (4, 2, False)],
)
def test_the_consistency_check(index, log_term, accepted):
    """Paper 5.3: an append is taken only where the preceding entry matches."""
    solo = Solo(1, 2, 2, term=3)
    (reply,) = solo.step(MessageKind.APPEND, index=index, log_term=log_term)
    assert reply.reject is not accepted
    assert reply.index == index and solo.terms() == [1, 2, 2]


def test_late_and_short_appends_remove_nothing():
    """Paper 5.3: only a conflict deletes. Here entries 3 and 4 may be acknowledged already."""
    solo = Solo(1, 1, 1, 1)
    for count in (0, 1, 2):
        (reply,) = solo.step(MessageKind.APPEND, index=1, log_term=1, entries=entries(1, 1, first=2)[:count])
        assert reply.index == 1 + count, "it says only what this append proves"
        assert solo.terms() == [1, 1, 1, 1]
        assert solo.core.log.handed_index == 4, "and nothing is written again"


def test_commit_is_bounded_by_what_is_known_to_match():
    """Paper, figure 2: min(leaderCommit, index of last new entry). Later entries may be another leader's.

    A heartbeat has no consistency check, so its commit index never exceeds what the follower has.
    """
    solo = Solo(1, 1, 1, 1)
    solo.step(MessageKind.APPEND, term=2, index=1, log_term=1, commit=4, entries=entries(1, first=2))
    assert solo.core.commit_index == 2
    leader = leading(2)
    for _ in range(leader.core.settings.heartbeat_ticks):
        leader.core.tick()
    assert {m.receiver: m.commit for m in of(leader.sync(), MessageKind.HEARTBEAT)} == {2: 1, 3: 0}


def test_committed_entries_are_never_replaced():
    """Paper, figure 3, state machine safety: a message that would do that shows a bug, and the replica stops."""
    solo = Solo(1, 1, 1, 1, commit=2)
    message = solo.message(MessageKind.APPEND, term=9, index=2, log_term=1, entries=entries(9, first=2))
    with pytest.raises(AssertionError, match="committed"):
        solo.core.step(message)


@pytest.mark.parametrize(
    ("follower", "probes"),
    [
        ([1, 1, 1, 4, 4, 5, 5, 6, 6], [10, 9]),
        ([1, 1, 1, 4], [10, 4]),
        ([1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6], [10]),
        ([1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7], [10]),
        ([1, 1, 1, 4, 4, 4, 4], [10, 5]),
        ([1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3], [10, 3]),
    ],
)
def test_backtracking_skips_whole_terms(follower, probes):
    """Paper 5.3 and figure 7: one rejection goes back a whole term, not one entry.

    The parameters are the terms of the follower's log, and the indexes probed until the logs match.
    """
    leader = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6]
    ahead, behind = Solo(*leader, term=7), Solo(*follower, term=7)
    sent = of(ahead.become_leader(), MessageKind.APPEND, 2)
    probed = []
    while sent:
        message = sent[0]
        probed.append(message.index)
        message.sender = 2
        message.receiver = 1
        behind.core.step(message)
        (reply,) = behind.sync()
        reply.sender = 2
        reply.receiver = 1
        ahead.core.step(reply)
        sent = of(ahead.sync(), MessageKind.APPEND, 2)
    assert probed == probes
    assert behind.terms() == [*leader, 8] == ahead.terms()


def test_entries_of_earlier_terms_are_not_committed_by_counting():
    """Paper 5.4.2, figure 8: 2/1 is on a majority but may still be replaced, until a current-term entry commits."""
    solo = Solo(1, 1, term=2)
    solo.become_leader()
    for index, commit in ((2, 0), (3, 3)):
        solo.acknowledge(2, index=index)
        assert solo.core.commit_index == commit


def test_a_window_bounds_what_is_in_flight():
    """Pipelining is bounded in messages and bytes; an answer opens the window."""
    solo = leading(append_entries_max=2, inflight_messages_max=3)
    solo.core.propose([entry(b"x") for _ in range(20)])
    assert [(m.index, len(m.entries)) for m in of(solo.sync(), MessageKind.APPEND, 2)] == [(1, 2), (3, 2), (5, 2)]
    assert solo.sync() == []
    assert [m.index for m in solo.acknowledge(2, index=3)] == [7]
    assert [m.index for m in solo.acknowledge(2, index=7)] == [9, 11]


def test_byte_limits_apply_to_messages_and_window():
    """At least one entry is always sent, or a large one never would be."""
    solo = leading(append_bytes_max=300, inflight_bytes_max=500)
    solo.core.propose([entry(b"x" * size) for size in (100, 100, 100, 4000, 100)])
    assert [len(m.entries) for m in of(solo.sync(), MessageKind.APPEND, 2)] == [2, 1, 1]
    assert [len(m.entries) for m in solo.acknowledge(2, index=5)] == [1]


def test_a_window_that_is_exactly_full_is_closed():
    solo = leading(append_entries_max=1, inflight_bytes_max=200)
    solo.core.propose([entry(b"x" * 100) for _ in range(3)])
    assert len(of(solo.sync(), MessageKind.APPEND, 2)) == 2


def appended_after(messages, receiver=2):
    """Return the index before each append to a follower."""
    return [message.index for message in of(messages, MessageKind.APPEND, receiver)]


def test_a_lost_append_is_sent_again_with_an_empty_window():
    """Paper 5.3: the follower rejects the next one, which shows the gap."""
    solo = leading(append_entries_max=1, inflight_messages_max=2)
    solo.core.propose([entry() for _ in range(5)])
    assert appended_after(solo.sync()) == [1, 2]
    assert appended_after(solo.step(MessageKind.APPEND_REPLY, reject=True, index=2, hint_index=1, hint_term=1)) == [1]
    assert appended_after(solo.acknowledge(2, index=2)) == [2, 3]


def test_a_late_rejection_does_not_disturb_a_probe_or_the_pipeline():
    solo = Solo(1, 1, 1)
    solo.become_leader()
    rejection = {"reject": True, "index": 3, "hint_index": 1, "hint_term": 1}
    assert appended_after(solo.step(MessageKind.APPEND_REPLY, **rejection)) == [1]
    assert appended_after(solo.step(MessageKind.APPEND_REPLY, **rejection)) == []
    solo.acknowledge(2, index=3)
    solo.step(MessageKind.APPEND_REPLY, **rejection)
    assert solo.core.member_status(2).state is ProgressState.REPLICATE


def test_an_append_counts_as_lost_only_once_a_later_heartbeat_is_answered():
    solo = leading()
    core = solo.core
    core.tick(core.settings.heartbeat_ticks)
    core.propose([entry()])
    (early,) = of(solo.sync(), MessageKind.HEARTBEAT, 2)
    assert solo.step(MessageKind.HEARTBEAT_REPLY, context=early.context) == []
    core.ping_followers()
    (late,) = of(solo.sync(), MessageKind.HEARTBEAT, 2)
    assert appended_after(solo.step(MessageKind.HEARTBEAT_REPLY, context=late.context)) == [1]


def test_a_follower_that_has_everything_causes_no_work():
    solo = leading()
    core = solo.core
    core.peer_reconnected(2)
    assert not core.has_ready()
    core.ping_followers()
    for heartbeat in solo.sync():
        core.step(solo.message(MessageKind.HEARTBEAT_REPLY, heartbeat.receiver, context=heartbeat.context))
    assert not core.has_ready()


def test_a_reply_that_opens_the_window_or_answers_a_probe_is_not_deferred():
    solo = leading(2, append_entries_max=1, inflight_messages_max=1)
    reply = solo.message(MessageKind.APPEND_REPLY, 3, index=1)
    solo.core.peer_reconnected(2)
    assert not solo.core.may_wait(solo.message(MessageKind.APPEND_REPLY, 2, index=1))
    solo.core.step(reply)
    assert solo.core.may_wait(reply)
    assert not solo.core.may_wait(solo.message(MessageKind.PRE_VOTE, 3)), "a request is never deferred"
    solo.core.propose([entry(), entry()])
    solo.sync()
    assert not solo.core.may_wait(reply)


def test_an_unreachable_follower_gets_one_probe():
    """Nothing is queued for it, and a reconnection triggers a new probe."""
    solo = leading(2)
    for _ in range(5):
        solo.core.propose([entry()])
        assert not of(solo.sync(), MessageKind.APPEND, 3)
    solo.core.peer_reconnected(3)
    assert len(of(solo.sync(), MessageKind.APPEND, 3)) == 1
    assert solo.core.leadership.progress[3].state is ProgressState.PROBE


def test_acknowledgements_never_go_back():
    """Reordered answers: match only grows (paper, figure 2)."""
    solo = leading()
    solo.core.propose([entry(), entry()])
    solo.sync()
    for index in (3, 1):
        solo.acknowledge(2, index=index)
    solo.step(MessageKind.APPEND_REPLY, 2, reject=True, index=2, hint_index=1, hint_term=1)
    progress = solo.core.leadership.progress[2]
    assert (progress.match, progress.next, progress.state) == (3, 4, ProgressState.REPLICATE)


def test_append_replaces_a_heartbeat():
    """Paper 5.2: a heartbeat goes only to a follower that has been sent nothing recently."""
    solo = leading(heartbeat_ticks=2)
    for _ in range(6):
        solo.core.tick()
        solo.core.propose([entry()])
        sent = solo.sync()
        assert of(sent, MessageKind.APPEND, 2) and not of(sent, MessageKind.HEARTBEAT, 2)
        solo.acknowledge(2)
    assert not solo.core.tick() and not solo.core.has_ready()
    solo.core.tick()
    assert of(solo.sync(), MessageKind.HEARTBEAT, 2)


def test_reply_may_be_deferred_unless_something_waits_for_it():
    solo = leading(idle_ticks=2)
    core = solo.core
    core.propose([entry()])
    solo.sync()
    answers = [solo.message(MessageKind.APPEND_REPLY, peer, index=2, context=core.stamp - 1) for peer in (2, 3)]
    assert not core.may_wait(answers[0]), "it commits the entry"
    core.step(answers[0])
    assert core.commit_index == 2 and core.may_wait(answers[1])
    core.read_index(1)
    assert not core.may_wait(answers[1]), "a read waits"
    core.step(solo.message(MessageKind.HEARTBEAT_REPLY, 2, context=core.stamp))
    assert core.may_wait(answers[1])
    refusal = solo.message(MessageKind.APPEND_REPLY, 3, index=2, reject=True)
    assert not core.may_wait(refusal) and not core.may_wait(solo.message(MessageKind.APPEND_REPLY, 3, term=9))
    beat = solo.message(MessageKind.HEARTBEAT_REPLY, 3)
    core.propose([entry()])
    assert not core.may_wait(beat), "an append may have been lost"
    solo.sync()
    solo.acknowledge(2, 3)
    assert core.may_wait(beat)
    solo.run(5)
    assert core.quiescent and not core.may_wait(beat), "it wakes a silent leader"


def test_committed_entries_are_handed_out_in_slices():
    """So that applying can be bounded in time."""
    solo = Solo(*[1] * 20, commit=20, append_entries_max=3)
    sizes = []
    while solo.core.has_ready():
        sizes.append([e.index for e in solo.ready().committed])
    assert sizes == [[1, 2, 3, 4, 5, 6], [7, 8, 9, 10, 11, 12], [13, 14, 15, 16, 17, 18], [19, 20]]


def test_the_invariants_notice_a_follower_that_is_ahead_of_its_leader():
    core = leading().core
    core.leadership.progress[2].record_match(9)
    with pytest.raises(AssertionError, match="match=9"):
        core.check_invariants()


def test_the_invariants_notice_a_configuration_in_the_log_that_is_not_in_effect():
    core = Solo(1).core
    core.log.append([config(2, 1, Configuration((1, 2, 3), (4,)))])
    with pytest.raises(AssertionError):
        core.check_invariants()
