"""Histories with the same indexes and terms are told apart, and a shorter or compacted log is no other history."""

import pytest

from tenfold.cluster.raft.contradictions import Contradiction
from tenfold.cluster.raft.fingerprints import ENTRIES_PER_FINGERPRINT, TERMS_KEPT, TERMS_SENT, Fingerprints, contradict
from tenfold.cluster.raft.log import RaftLog
from tenfold.cluster.raft.messages import Entry
from tenfold.cluster.raft.state import APPEND, HEARTBEAT, PRE_VOTE, PRE_VOTE_REPLY, SNAPSHOT, VOTE
from tenfold.cluster.types import EntryKind, Role
from tests.cluster.raft.solo import Solo, entries, leading, of

TERMS = (1, 1, 2, 2, 2, 2, 2, 2, 4, 4)


def fingerprints_of(history, applied=0):
    """Return the fingerprints of a replica that has restarted after applying and compacting the first entries."""
    before = Fingerprints(RaftLog(0, 0, history))
    for entry in history[:applied]:
        before.note_applied(entry)
    base_term = history[applied - 1].term if applied else 0
    return Fingerprints(RaftLog(applied, base_term, history[applied:]), before.encode_applied())


def rewritten(history, index):
    history[index - 1].payload = b"of another leader"
    return history


def test_no_two_parts_of_one_history_conflict():
    history = entries(*TERMS)
    replicas = [fingerprints_of(history[:end], applied) for end in range(len(TERMS) + 1) for applied in range(end + 1)]
    # A release that stored no fingerprints has compacted these logs.
    replicas += [Fingerprints(RaftLog(base, TERMS[base - 1], history[base:])) for base in range(1, len(TERMS))]
    replicas.append(fingerprints_of(entries(1, 1, 2, 2, 3, 3)))  # A deposed leader's entries were never committed.
    for encoded in {replica.encode_recent() for replica in replicas}:
        assert not any(replica.first_conflict(encoded) for replica in replicas)


@pytest.mark.parametrize("applied", [0, 3, 5, 10])
@pytest.mark.parametrize(
    "other",
    [rewritten(entries(*TERMS), 4), rewritten(entries(*TERMS), 6), entries(1, 1, 1, 2), entries(1, 2)],
    ids=["second entry", "fourth entry", "later start", "earlier start"],
)
def test_another_leadership_of_a_term_conflicts_also_after_compaction(other, applied):
    ours, theirs = fingerprints_of(entries(*TERMS), applied), fingerprints_of(other)
    assert ours.first_conflict(theirs.encode_recent()) == theirs.first_conflict(ours.encode_recent()) == 2


@pytest.mark.parametrize(
    ("other", "contradicts"),
    [(entries(*TERMS), False), (entries(1, 1, 2, 3), False), (rewritten(entries(*TERMS), 4), True)],
    ids=["same", "unknown term", "another history"],
)
def test_an_observer_tells_from_two_reports_whether_their_histories_differ(other, contradicts):
    reports = [fingerprints_of(history).encode_recent() for history in (entries(*TERMS), other)]
    assert contradict(*reports) is contradicts


def test_a_term_that_follows_another_term_conflicts():
    assert fingerprints_of(entries(1, 2, 3)).first_conflict(fingerprints_of(entries(1, 1, 3)).encode_recent()) == 3


def test_the_stored_and_the_sent_fingerprints_are_bounded():
    size = len(fingerprints_of(entries(1)).encode_recent())
    fingerprints = fingerprints_of(entries(*range(1, 200)), applied=150)
    assert len(fingerprints.encode_applied()) == TERMS_KEPT * size
    assert len(fingerprints.encode_recent()) == TERMS_SENT * size


def test_a_probe_has_the_fingerprint_of_its_own_term_however_old_that_is():
    leader = Solo(1, 1, *range(2, 30))
    (probe,) = of(leader.become_leader(), APPEND, receiver=2)
    leader.core.leadership.progress[2].record_rejection(probe.index, match_hint=2)
    leader.core.leadership.replicate_due = True
    (probe,) = of(leader.sync(), APPEND, receiver=2)
    assert fingerprints_of(rewritten(entries(1, 1), 2)).first_conflict(probe.fingerprints) == 1


@pytest.mark.parametrize("kind", [APPEND, HEARTBEAT, SNAPSHOT])
def test_a_follower_with_another_history_neither_acknowledges_nor_commits(kind):
    fields = {"index": 3, "log_term": 1, "commit": 3, "fingerprints": fingerprints_of(entries(1, 1, 1)).encode_recent()}
    assert not Solo(1, 1, 1).step(kind, **fields)[0].reject
    solo = Solo(log=rewritten(entries(1, 1, 1), 2))
    with pytest.raises(Contradiction, match="its entries of term 1 differ"):
        solo.step(kind, **fields)
    assert solo.core.commit_index == 0


def test_a_snapshot_brings_its_fingerprints_and_replaces_no_other_history_silently():
    snapshot = {"index": 6, "log_term": 2, "term": 2}
    snapshot["fingerprints"] = fingerprints_of(entries(*TERMS), applied=6).encode_applied()
    other = Solo(log=rewritten(entries(1, 1), 2))
    assert not other.core.wants_snapshot(other.message(SNAPSHOT, **snapshot))
    solo = Solo(1)
    solo.step(SNAPSHOT, **snapshot)
    assert solo.core.fingerprints.first_conflict(other.core.fingerprints.encode_recent()) == 1


@pytest.mark.parametrize("kind", [PRE_VOTE, VOTE])
@pytest.mark.parametrize("is_same_history", [True, False])
def test_a_candidate_with_another_history_gets_no_vote_and_holds_up_no_election(kind, is_same_history):
    history = entries(1, 1, 1)
    candidate = Solo(log=history if is_same_history else rewritten(history, 2))
    request = of(candidate.time_out(), PRE_VOTE)[0]
    solo = Solo(1, 1)
    solo.core.peer_committed(3, 1)
    solo.time_out()
    (reply,) = solo.step(kind, term=2, index=3, log_term=1, fingerprints=request.fingerprints)
    assert reply.reject != is_same_history
    solo.time_out()
    solo.step(PRE_VOTE_REPLY, sender=3, term=solo.core.term + 1)
    assert (solo.core.role is Role.CANDIDATE) != is_same_history


def test_a_leader_sends_fingerprints_only_while_they_change_and_after_a_reconnection():
    leader = leading()

    def has_fingerprints():
        leader.core.propose([Entry(0, 0, EntryKind.NORMAL, b"")])
        messages = leader.sync() + leader.acknowledge(2, 3)
        return any(append.fingerprints for append in of(messages, APPEND, receiver=2))

    assert [has_fingerprints() for _ in range(10)] == [number < ENTRIES_PER_FINGERPRINT for number in range(10)]
    leader.core.peer_reconnected(2)
    leader.core.ping_followers()
    assert [heartbeat.receiver for heartbeat in of(leader.sync(), HEARTBEAT) if heartbeat.fingerprints] == [2]


def test_heartbeats_do_not_repeat_the_fingerprints():
    leader = leading()
    leader.core.ping_followers()
    leader.sync()
    leader.core.ping_followers()
    assert [heartbeat.fingerprints for heartbeat in of(leader.sync(), HEARTBEAT)] == [b"", b""]


def test_the_same_entries_at_other_indexes_conflict():
    ours, theirs = entries(1, 2), entries(1, 1, 2)
    theirs[-1].payload = ours[-1].payload
    assert fingerprints_of(ours).first_conflict(fingerprints_of(theirs).encode_recent()) == 2


def test_only_the_first_entries_of_a_term_change_what_is_stored():
    """A term whose beginning was compacted by an earlier release has no fingerprint."""
    history = entries(*TERMS)
    fingerprints = Fingerprints(RaftLog(1, 1, history[1:]))
    changes = [entry.index for entry in history[1:] if fingerprints.note_applied(entry)]
    assert changes == [*range(3, 3 + ENTRIES_PER_FINGERPRINT), 9, 10]


def test_a_fingerprint_that_an_earlier_release_left_unfinished_does_not_conflict():
    """That release has applied and compacted more of the term's entries without storing their checksums."""
    history = entries(*TERMS)
    stored = fingerprints_of(history, applied=3).encode_applied()
    for base in (4, 5):
        fingerprints = Fingerprints(RaftLog(base, 2, history[base:]), stored)
        assert not fingerprints.first_conflict(fingerprints_of(history).encode_recent())
