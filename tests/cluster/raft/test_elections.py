"""Leader election: Raft paper, sections 5.1, 5.2 and 5.4.1; thesis, sections 3.10, 4.2.3, 6.4.1 and 9.6.

The normal cases are the golden transcripts raft_election, raft_pre_vote and raft_transfer.
"""

import itertools

import pytest

from tenfold.cluster.raft.election import FAST_RETRIES_MAX
from tenfold.cluster.raft.messages import MessageKind, NotLeader
from tenfold.cluster.raft.state import CONGESTED_TIMEOUTS, NEVER, REPLIES
from tenfold.cluster.types import Role
from tests.cluster.raft.network import LEADER_KINDS, Cluster, entry, small_settings
from tests.cluster.raft.solo import Solo, entries, leading


def test_follower_draws_a_new_timeout_on_each_message_from_the_leader():
    """Paper 5.2: a fixed timeout could split the vote forever."""
    solo = Solo(term=3)
    assert solo.core.role is Role.FOLLOWER and solo.core.leader == 0
    drawn = set()
    for _ in range(200):
        solo.core.tick()
        solo.step(MessageKind.HEARTBEAT)
        drawn.add(solo.core.election_timeout)
    assert solo.core.role is Role.FOLLOWER and solo.core.leader == 2
    assert drawn == set(range(solo.core.settings.election_ticks_min, solo.core.settings.election_ticks_max))


def test_one_vote_per_term():
    """Paper 5.1 and 5.2: first come, first served.

    The same candidate may ask again, and the vote survives a restart.
    """
    solo = Solo()
    for candidate, term, granted in ((2, 1, True), (3, 1, False), (2, 1, True), (3, 2, True)):
        assert solo.step(MessageKind.VOTE, candidate, term=term)[0].reject is not granted
    for candidate in (2, 3):
        assert Solo(term=4, vote=2).step(MessageKind.VOTE, candidate, term=4)[0].reject is (candidate == 3)


@pytest.mark.parametrize("kind", [MessageKind.VOTE, MessageKind.PRE_VOTE])
@pytest.mark.parametrize(
    ("index", "log_term", "granted"),
    [(3, 2, True), (4, 2, True), (1, 3, True), (2, 2, False), (9, 1, False), (0, 0, False)],
)
def test_votes_go_to_logs_that_are_up_to_date(kind, index, log_term, granted):
    """Paper 5.4.1: the later last term wins, then the longer log. A pre-vote moves no term (thesis 9.6)."""
    solo = Solo(1, 2, 2)
    solo.core.heard_elapsed = 99
    (reply,) = solo.step(kind, term=5, index=index, log_term=log_term)
    assert reply.reject is not granted
    assert solo.core.term == (5 if kind == MessageKind.VOTE else 2)


def test_a_vote_in_a_known_term_is_durable_before_it_is_sent():
    """Paper, figure 2. The term is stored already, so the vote alone must cause the write."""
    solo = Solo(term=4)
    solo.core.step(solo.message(MessageKind.VOTE, 3))
    ready = solo.ready()
    assert ready.must_sync and (ready.hard_state.term, ready.hard_state.vote) == (4, 3)
    assert not ready.messages_now and [reply.reject for reply in ready.messages_after] == [False]


def test_a_follower_that_knows_the_leader_of_a_term_votes_for_no_other_in_it():
    solo = Solo(1)
    solo.step(MessageKind.HEARTBEAT, 2)
    assert solo.step(MessageKind.VOTE, 3, index=9, log_term=1)[0].reject


def test_a_pre_vote_for_the_current_term_is_refused():
    solo = Solo(1, 2)
    solo.time_out()
    assert solo.step(MessageKind.PRE_VOTE, term=2, index=9, log_term=2)[0].reject


def test_granting_a_vote_restarts_the_election_timer():
    """Paper, figure 2: the candidate gets a whole timeout before this voter competes with it."""
    solo = Solo(1)
    for _ in range(3):
        solo.run(solo.core.settings.election_ticks_min - 1)
        assert solo.core.role is Role.FOLLOWER
        assert not solo.step(MessageKind.VOTE, index=1, log_term=1)[0].reject


def test_a_late_reply_to_a_pre_vote_counts_neither_in_a_later_pre_vote_nor_as_a_vote():
    solo = Solo(1)
    solo.time_out()
    solo.step(MessageKind.PRE_VOTE_REPLY, term=1)
    assert solo.core.role is Role.PRE_CANDIDATE
    solo.step(MessageKind.PRE_VOTE_REPLY, term=2)
    solo.step(MessageKind.PRE_VOTE_REPLY, 3, term=3)
    assert solo.core.role is Role.CANDIDATE


def test_a_candidate_yields_to_the_leader_of_its_term():
    """Paper 5.2: AppendEntries of a current leader turns a candidate back."""
    solo = Solo()
    solo.time_out()
    solo.step(MessageKind.PRE_VOTE_REPLY, 3, term=1)
    assert solo.core.role is Role.CANDIDATE
    solo.step(MessageKind.APPEND, 2, term=1, entries=entries(1))
    assert (solo.core.role, solo.core.leader, solo.core.vote) == (Role.FOLLOWER, 2, 1)


@pytest.mark.parametrize(
    ("kind", "answer"),
    [
        *((kind, MessageKind.APPEND_REPLY) for kind in LEADER_KINDS),
        (MessageKind.VOTE, MessageKind.VOTE_REPLY),
        (MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_REPLY),
    ],
)
def test_stale_request_is_rejected_with_the_current_term(kind, answer):
    """Paper 5.1: a stale request is refused with the current term, which makes its sender step down."""
    solo = Solo(1, 2)
    solo.core.heard_elapsed = 99
    (reply,) = solo.step(kind, term=2 if kind == MessageKind.PRE_VOTE else 1, index=9, log_term=1)
    assert (reply.kind, reply.term, reply.reject) == (answer, 2, True)
    assert solo.core.leader == 0 and solo.core.role is Role.FOLLOWER
    assert solo.terms() == [1, 2]


@pytest.mark.parametrize("kind", sorted(REPLIES))
def test_a_stale_reply_is_not_answered(kind):
    assert Solo(1, 2).step(kind, term=1) == []


def test_a_pre_vote_of_an_earlier_term_is_told_the_current_one():
    (reply,) = Solo(1, 3).step(MessageKind.PRE_VOTE, term=2, index=9, log_term=1)
    assert (reply.kind, reply.term, reply.reject) == (MessageKind.PRE_VOTE_REPLY, 3, True)


def test_a_deposed_leader_sends_nothing_more_in_its_term():
    solo = leading()
    solo.core.tick(solo.core.settings.heartbeat_ticks)
    assert solo.step(MessageKind.APPEND_REPLY, term=9, reject=True) == []


@pytest.mark.parametrize(("reject", "role"), [(False, Role.CANDIDATE), (True, Role.FOLLOWER)])
def test_a_change_of_role_restarts_the_election_timer(reject, role):
    """Paper 5.2: an election gets a whole timeout, however long the pre-vote took."""
    solo = Solo(1)
    almost_timeout = solo.core.settings.election_ticks_min - 1
    for _ in range(5):  # Each attempt draws other timeouts.
        while solo.core.role is not Role.PRE_CANDIDATE:
            solo.run(1)
        solo.run(almost_timeout)
        solo.step(MessageKind.PRE_VOTE_REPLY, term=solo.core.term + 1, reject=reject)
        solo.run(almost_timeout)
        assert solo.core.role is role


def test_rejected_pre_candidate_learns_the_term():
    """Thesis 9.6: otherwise it would ask for an outdated term forever."""
    solo = Solo(1)
    solo.time_out()
    solo.step(MessageKind.PRE_VOTE_REPLY, 2, term=7, reject=True)
    assert (solo.core.role, solo.core.term) == (Role.FOLLOWER, 7)


@pytest.mark.parametrize("kind", [MessageKind.APPEND_REPLY, MessageKind.HEARTBEAT_REPLY, MessageKind.VOTE_REPLY])
def test_a_later_term_ends_leadership(kind):
    """Paper 5.1: at once, and what belongs to the earlier term has no effect any more."""
    solo = Solo(1)
    solo.become_leader()
    late = solo.message(MessageKind.APPEND_REPLY, 2, index=2)
    solo.step(kind, term=9, reject=True)
    solo.core.step(late)
    assert (solo.core.role, solo.core.term, solo.core.leader, solo.core.commit_index) == (Role.FOLLOWER, 9, 0, 0)


@pytest.mark.parametrize("kind", [MessageKind.VOTE, MessageKind.PRE_VOTE])
def test_follower_of_a_live_leader_refuses_votes(kind):
    """Thesis 4.2.3 and 6.4.1: within the minimum election timeout, vote requests are refused and change no term.

    The leader's own request is exempt, because it no longer leads.
    """
    solo = Solo(1)
    solo.step(MessageKind.HEARTBEAT, 2)
    assert not solo.step(MessageKind.PRE_VOTE, 2, term=2, index=1, log_term=1)[0].reject
    for _ in range(9):
        assert all(item.reject for item in solo.step(kind, 3, term=5, index=9, log_term=1))
        assert (solo.core.term, solo.core.leader) == (1, 2)
        solo.core.tick()
    solo.core.tick()
    assert not solo.step(kind, 3, term=5, index=9, log_term=1)[0].reject


def test_restarted_replica_keeps_its_promise():
    """Thesis 6.4.1: it may have just acknowledged a leader, so a vote could break a lease. A new replica is free."""
    solo = Solo(1)
    assert solo.step(MessageKind.VOTE, 3, term=2, index=9, log_term=1) == []
    for force in (False, True):
        solo.core.campaign(force=force)
        assert solo.core.role is Role.FOLLOWER
    assert not Solo().step(MessageKind.VOTE, 3, term=2, index=9, log_term=1)[0].reject
    fresh = Solo()
    fresh.core.campaign()
    assert fresh.core.role is Role.PRE_CANDIDATE


def test_a_leader_ignores_votes_while_it_leads():
    """Thesis 4.2.3: only check-quorum and replies with a later term depose a leader."""
    solo = Solo(1)
    solo.become_leader()
    assert solo.step(MessageKind.VOTE, 3, term=9, index=9, log_term=8) == []
    assert solo.step(MessageKind.PRE_VOTE, 3, term=9, index=9, log_term=8)[0].reject
    assert solo.core.role is Role.LEADER and solo.core.term == 2


@pytest.mark.parametrize("cut", list(itertools.permutations((1, 2, 3), 2)))
def test_one_way_partition_leaves_a_leader(cut):
    """Pre-vote and check-quorum together must not lock each other out when a link works in one direction only."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut.add(cut)
    cluster.run(150)
    leaders = [item for item in cluster.leaders() if item.propose(b"x")]
    cluster.run(30)
    assert leaders and cluster.invariants.commit >= cluster.leader().core.log.last_index


def test_a_broken_connection_shortens_the_wait_to_the_promise():
    """The leader may still hold a lease, so the wait ends just after the promise expires."""
    solo = Solo(1)
    for elapsed_ticks in (0, 5):
        solo.step(MessageKind.HEARTBEAT)
        solo.run(elapsed_ticks)
        solo.core.peer_disconnected(3)
        assert solo.core.election_elapsed == elapsed_ticks
        solo.core.peer_disconnected(2)
        wait = solo.core.election_timeout - solo.core.election_elapsed
        assert 10 - elapsed_ticks < wait <= 10 - elapsed_ticks + solo.core.settings.heartbeat_ticks


def test_congestion_extends_the_wait_for_replies_but_not_for_a_disconnected_leader():
    """The death of a node wakes many shards at once, which makes the survivors report congestion."""
    solo = Solo(1)
    core = solo.core
    solo.step(MessageKind.HEARTBEAT)
    core.peer_disconnected(2)
    core.note_congestion(1000)
    solo.run(core.settings.election_ticks_min + core.settings.heartbeat_ticks)
    assert core.role is Role.PRE_CANDIDATE
    solo.run(core.settings.election_ticks_max)
    assert core.election_elapsed >= core.settings.election_ticks_max


@pytest.mark.parametrize("refused", [MessageKind.PRE_VOTE_REPLY, MessageKind.VOTE_REPLY])
def test_rejected_candidate_retries_quickly_a_limited_number_of_times(refused):
    """The other survivor may campaign at the same moment, or keep its promise one tick longer."""
    solo = Solo(1)
    core = solo.core
    solo.step(MessageKind.HEARTBEAT)
    core.peer_disconnected(2)
    solo.time_out()
    waits = []
    for _ in range(FAST_RETRIES_MAX + 1):
        if refused == MessageKind.VOTE_REPLY:
            solo.step(MessageKind.PRE_VOTE_REPLY, 3, core.term + 1)
        solo.step(refused, 3, reject=True)
        waits.append(core.election_timeout - core.election_elapsed)
        solo.run(waits[-1])
        assert core.role is Role.PRE_CANDIDATE and core.election_elapsed == 0
    assert max(waits[:-1]) <= core.settings.heartbeat_ticks and waits[-1] >= core.settings.election_ticks_min


def test_process_stall_does_not_start_an_election():
    """Many ticks at once mean a pause, with heartbeats possibly waiting in the inbox. They do count against a lease."""
    solo = Solo(1)
    solo.step(MessageKind.HEARTBEAT)
    solo.core.tick(1000)
    assert solo.core.role is Role.FOLLOWER
    leader = leading()
    leader.core.tick(1000)
    assert leader.core.role is Role.LEADER and leader.lease() is None


@pytest.mark.parametrize("ticks", [small_settings().election_ticks_min, 1000])
def test_a_leader_that_was_stalled_does_not_claim_that_its_commit_index_is_recent(ticks):
    """Another leader may have been elected meanwhile, and followers compute the age of stale reads from this index."""
    leader = leading()
    leader.core.tick(ticks)
    assert {message.hint_index for message in leader.sync()} == {NEVER}


@pytest.mark.parametrize(("congested_ticks", "timeouts"), [(None, 1), (10, 2), (1000, CONGESTED_TIMEOUTS)])
def test_a_leader_without_a_quorum_steps_down_later_while_there_is_congestion(congested_ticks, timeouts):
    """Thesis 6.2. Followers wait as much longer, so they do not replace it meanwhile."""
    solo = leading()
    core = solo.core
    solo.run(1)
    if congested_ticks:
        core.note_congestion(congested_ticks)
    solo.run(timeouts * core.settings.election_ticks_min - 2)
    assert core.role is Role.LEADER
    solo.run(2)
    assert core.role is Role.FOLLOWER


def test_a_leader_steps_down_on_request_without_a_write():
    solo = leading()
    solo.core.step_down()
    assert (solo.core.role, solo.core.leader, solo.core.term) == (Role.FOLLOWER, 0, 1)
    assert not solo.core.accepts_proposals() and not solo.core.has_ready()


def test_misaddressed_messages_are_dropped():
    """Messages to another replica id, or from the replica itself, are dropped."""
    solo = Solo(1)
    for sender, receiver in ((2, 7), (1, 1)):
        message = solo.message(MessageKind.HEARTBEAT, sender, term=8)
        message.receiver = receiver
        solo.core.step(message)
    assert solo.core.term == 1 and not solo.core.has_ready()


# -- leadership is handed over -----------------------------------------------------------------------------------------


def test_failed_transfer_is_abandoned():
    """Thesis 3.10: after an election timeout the leader takes proposals again."""
    solo = leading()
    solo.core.transfer_leadership(3)
    solo.run(solo.core.settings.election_ticks_min - 1, 2)
    assert solo.core.transferring == 3 and not solo.core.accepts_proposals()
    solo.core.transfer_leadership(3)  # Asking again does not prolong it.
    solo.run(1, 2)
    assert solo.core.accepts_proposals()
    assert solo.core.transferring == 0 and solo.core.propose([entry()]) == 2


def test_only_a_leader_transfers_and_only_to_a_voter():
    solo = Solo(1)
    with pytest.raises(NotLeader):
        solo.core.transfer_leadership(2)
    solo.become_leader()
    solo.core.transfer_leadership(1)
    assert solo.core.transferring == 0
    with pytest.raises(AssertionError, match="no voter"):
        solo.core.transfer_leadership(9)


def test_a_transfer_frees_the_voters_from_their_promise():
    """Thesis 3.10: the leader has given up its lease, so a second election need not wait if the first one fails."""
    solo = Solo(1, voters=5)
    solo.step(MessageKind.HEARTBEAT, 2)
    solo.step(MessageKind.VOTE, 3, term=2, index=1, log_term=1, flag=True)
    assert not solo.step(MessageKind.PRE_VOTE, 4, term=3, index=1, log_term=1)[0].reject
