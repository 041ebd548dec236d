"""Compaction and snapshots (paper, section 7; thesis, chapter 5). The normal case is in golden/raft_snapshot.txt."""

import pytest

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import MessageKind
from tenfold.cluster.raft.progress import ProgressState
from tests.cluster.raft.network import Cluster, entry
from tests.cluster.raft.solo import Solo, entries, leading, of


def test_one_snapshot_at_a_time_and_only_to_a_responsive_follower():
    """Nothing else is sent until the transfer ends."""
    solo = Solo(*[1] * 6, commit=6, applied=6)
    solo.core.compact(4)
    solo.become_leader()
    solo.acknowledge(2)
    core = solo.core
    core.applied(7)
    core.compact(7)
    for _ in range(9):
        core.tick()
        assert not of(solo.sync(), MessageKind.SNAPSHOT), "replica 3 never answered"
        solo.answer(2)
    sent = solo.step(MessageKind.HEARTBEAT_REPLY, 3, context=core.leadership.progress[3].sent_stamp)
    (snapshot,) = of(sent, MessageKind.SNAPSHOT, 3)
    assert (snapshot.index, snapshot.log_term) == (7, 2)
    core.propose([entry()])
    for _ in range(6):
        core.tick()
        sent = solo.sync()
        assert not of(sent, MessageKind.APPEND, 3) and not of(sent, MessageKind.SNAPSHOT)
        solo.answer(2, 3)


def test_a_failed_snapshot_is_tried_again_later():
    """The retry waits for a heartbeat, so that a full disk on the follower does not cause a busy loop."""
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.isolate(3)
    assert leader.propose(b"a", b"b")
    cluster.settle()
    leader.compact(leader.core.applied_index)
    tried = []
    cluster.heal()
    cluster.lose = lambda message: message.kind == MessageKind.SNAPSHOT and not tried.append(cluster.rounds)
    cluster.run(12)
    assert 2 <= len(tried) == len(set(tried)) <= 7, tried
    cluster.heal()
    cluster.run(5)
    assert cluster[3].commit_index == cluster[3].log.base_index == 3


def test_accepting_a_snapshot():
    """Paper 7: log and state are replaced; the answer leaves after the Ready that installs it."""
    solo = Solo(1, 1, commit=1, applied=1)
    message = solo.message(MessageKind.SNAPSHOT, term=3, index=9, log_term=2)
    assert solo.core.wants_snapshot(message) and solo.core.term == 1
    solo.core.step(message)
    ready = solo.ready()
    assert ready.snapshot is not None and (ready.snapshot.index, ready.snapshot.term) == (9, 2)
    assert ready.must_sync and ready.hard_state is not None
    assert (ready.hard_state.term, ready.hard_state.commit) == (3, 9)
    assert not ready.messages_now
    assert [(m.kind, m.index) for m in ready.messages_after] == [(MessageKind.APPEND_REPLY, 9)]
    log = solo.core.log
    assert (log.base_index, log.base_term, log.last_index, log.bytes) == (9, 2, 9, 0)
    solo.core.applied(1)
    assert solo.core.commit_index == solo.core.applied_index == 9, "a report from before it changes nothing"


@pytest.mark.parametrize(
    ("term", "index", "log_term", "accepted"),
    [
        (1, 9, 1, False),
        (2, 3, 1, False),
        (2, 2, 1, False),
        (2, 4, 2, False),
        (2, 4, 1, True),
        (2, 9, 2, True),
        (7, 9, 2, True),
    ],
)
def test_which_snapshots_are_wanted(term, index, log_term, accepted):
    """Not a stale leader's, nothing below the commit, nothing the log holds already (paper 7: a prefix of the log)."""
    solo = Solo(1, 1, 1, 2, 2, commit=3)
    message = solo.message(MessageKind.SNAPSHOT, term=term, index=index, log_term=log_term)
    assert solo.core.wants_snapshot(message) is accepted
    solo.core.step(message)
    assert (solo.ready().snapshot is not None) is accepted
    assert (solo.core.log.last_index == index) is accepted


def test_snapshot_already_in_the_log_only_advances_the_commit_index():
    """Paper 7: later entries are kept. A late copy below the base covers entries that are already applied."""
    solo = Solo(1, 1, 1, 1, commit=1)
    (reply,) = solo.step(MessageKind.SNAPSHOT, index=3, log_term=1)
    assert (reply.kind, reply.index) == (MessageKind.APPEND_REPLY, 3)
    assert solo.core.commit_index == 3 and solo.terms() == [1, 1, 1, 1]
    solo = Solo(1, 1, 1, 1, commit=4, applied=4)
    solo.core.compact(3)
    assert not solo.core.wants_snapshot(solo.message(MessageKind.SNAPSHOT, index=2, log_term=1))
    (reply,) = solo.step(MessageKind.SNAPSHOT, index=2, log_term=1)
    assert reply.index == 4 and solo.core.log.base_index == 3 and solo.core.applied_index == 4


def test_sync_in_progress_does_not_count_after_a_snapshot():
    """The entries being written are gone; the log's marks stand at the snapshot."""
    solo = Solo(1)
    solo.core.step(solo.message(MessageKind.APPEND, index=1, log_term=1, entries=entries(1, 1, first=2)))
    solo.ready()
    solo.core.step(solo.message(MessageKind.SNAPSHOT, term=2, index=2, log_term=2))
    solo.core.step(solo.message(MessageKind.APPEND, term=2, index=2, log_term=2, entries=entries(2, first=3)))
    solo.core.persisted(3, 1)
    assert solo.core.log.persisted_index == 2
    assert [e.index for e in solo.ready().entries] == [3]


def test_compaction_keeps_what_the_limits_allow():
    """Applied entries stay for followers that lag, bounded in number and bytes; what is not applied always stays."""
    solo = Solo(*[1] * 20, commit=12, log_entries_kept_max=8)
    core = solo.core
    core.applying_index = 12
    core.applied(8)
    assert core.compaction_point() == 0
    core.applied(12)
    assert core.compaction_point() == 6, "a quarter of the limit is free again"
    core.compact(6)
    assert core.log.base_index == 6 and core.compaction_point() == 6 and core.log.last_index == 20
    core.settings.log_bytes_kept_max = 4 * 36
    assert core.compaction_point() == 9
    with pytest.raises(AssertionError):
        core.compact(13)


def led(**settings):
    """Return a leader whose follower 3 is receiving a snapshot at index 7, and a function that adds entries.

    The function appends, commits and applies the given number of entries, and then compacts.
    """
    solo = Solo(*[1] * 6, commit=6, applied=6, log_entries_kept_max=4, append_entries_max=2, **settings)
    solo.become_leader()
    solo.acknowledge(2)
    core = solo.core
    core.compact(7)
    solo.step(MessageKind.APPEND_REPLY, 3, index=6, reject=True, context=core.leadership.progress[3].sent_stamp)
    assert core.leadership.progress[3].state is ProgressState.SNAPSHOT

    def load(count):
        for _ in range(count):
            core.propose([entry(b"x" * 100)])
            solo.sync()
            solo.acknowledge(2)
        core.compact(core.compaction_point())
        return core.log.base_index

    return solo, load


def test_entries_after_a_snapshot_are_kept_until_the_follower_catches_up():
    """Otherwise a busy leader would compact them during the transfer, and need one snapshot after another."""
    solo, load = led()
    core = solo.core
    assert load(20) == 7
    core.snapshot_finished(3, 7, True)
    assert load(20) == 7
    appends = solo.acknowledge(3, index=7)
    assert of(appends, MessageKind.APPEND, 3) and not of(appends, MessageKind.SNAPSHOT)
    while core.leadership.progress[3].match < core.log.last_index - 2:
        solo.acknowledge(3, index=core.leadership.progress[3].match + 2)
        assert load(1) <= core.leadership.progress[3].match
    assert load(4) > core.log.last_index - 6


def test_retention_for_a_snapshot_is_bounded():
    solo, load = led(log_bytes_retained_max=20 * 136)
    assert load(15) == 7
    assert load(10) > 20
    assert solo.core.kept_bytes <= 4 * 136


@pytest.mark.parametrize("ok", [False, True])
def test_no_retention_after_a_failed_snapshot_or_once_the_driver_gives_up(ok):
    solo, load = led()
    solo.core.snapshot_finished(3, 7, ok)
    if ok:
        solo.core.stop_retaining(3)
    assert load(20) > 20


def test_a_few_large_entries_are_kept_until_the_follower_has_them():
    """The follower is within one append by their count, but far beyond the log's limit by their size."""
    solo, load = led(log_bytes_kept_max=300)
    core = solo.core
    core.settings.append_entries_max = core.settings.log_entries_kept_max = 100
    load(20)
    core.snapshot_finished(3, 7, True)
    solo.acknowledge(3, index=7)
    solo.acknowledge(3, index=8)
    assert load(1) == 8


def test_entries_are_kept_for_a_follower_that_answers_but_lags():
    solo, load = led()
    core = solo.core
    core.snapshot_finished(3, 7, True)
    solo.acknowledge(3, index=7)
    assert not core.leadership.progress[3].retain_after
    load(4)
    solo.acknowledge(3, index=8)
    assert load(20) == 8


def test_the_driver_learns_who_is_catching_up_and_how_fast():
    solo, load = led()
    core = solo.core
    load(20)
    assert core.followers_catching_up().keys() == {3}
    core.snapshot_finished(3, 7, True)
    solo.acknowledge(3, index=7)
    solo.acknowledge(3, index=9)
    assert core.followers_catching_up()[3].acknowledged_bytes == core.log.size_of(8, 10)
    assert core.member_status(2).acknowledged_bytes == 0
    solo.acknowledge(3)
    assert not core.followers_catching_up() and not leading().core.followers_catching_up()


def test_a_follower_that_compaction_has_passed_retains_nothing():
    solo, load = led(log_bytes_retained_max=20 * 136)
    base = load(25)
    assert not solo.core.followers_catching_up()
    assert load(10) >= base + 8


def test_the_probe_after_a_snapshot_continues_at_its_index():
    """The follower's reply to the snapshot is lost, and it needs no second one."""
    solo, load = led()
    load(1)
    solo.core.snapshot_finished(3, 7, True)
    solo.core.tick(solo.core.settings.heartbeat_ticks)
    (heartbeat,) = of(solo.sync(), MessageKind.HEARTBEAT, 3)
    assert (heartbeat.log_term, heartbeat.commit) == (0, 0), "what it had before is compacted"
    (probe,) = solo.step(MessageKind.HEARTBEAT_REPLY, 3, context=heartbeat.context)
    assert (probe.kind, probe.index) == (MessageKind.APPEND, 7)


def test_an_acknowledged_snapshot_resumes_appends_whatever_the_driver_reports_later():
    solo, load = led()
    load(1)
    assert of(solo.acknowledge(3, index=7), MessageKind.APPEND, 3)
    solo.core.snapshot_finished(3, 7, False)
    assert solo.core.member_status(3).state is ProgressState.REPLICATE


def test_a_repeated_rejection_starts_no_second_snapshot():
    solo, _ = led()
    for index in range(7):
        solo.core.step(solo.message(MessageKind.APPEND_REPLY, 3, index=index, reject=True))
        assert not solo.core.has_ready()
    assert solo.core.member_status(3).is_receiving_snapshot


def compacted_past_a_full_window():
    """Return a leader that has sent entry 2 to follower 3, and has compacted the next one before any reply."""
    solo = leading(inflight_messages_max=1)
    for _ in range(2):
        solo.core.propose([entry()])
        solo.sync()
        solo.acknowledge(2)
    solo.core.compact(2)
    assert not solo.core.member_status(3).is_behind_log
    solo.core.compact(3)
    assert solo.core.member_status(3).is_behind_log
    return solo


def test_a_follower_whose_next_entry_is_compacted_gets_a_snapshot_and_retains_nothing_before():
    solo = compacted_past_a_full_window()
    solo.core.step(solo.message(MessageKind.APPEND_REPLY, 3, index=2))
    assert not solo.core.followers_catching_up()
    assert [message.kind for message in solo.sync()] == [MessageKind.SNAPSHOT]


def test_a_removed_follower_gets_no_snapshot():
    solo = compacted_past_a_full_window()
    solo.core.propose_configuration(Configuration((1, 2), (), (1, 2, 3), 1))
    sent = solo.sync() + solo.acknowledge(2) + solo.acknowledge(2)
    assert solo.core.commit_index == 5 and not of(sent, MessageKind.SNAPSHOT)


def test_a_silent_follower_whose_next_entry_is_compacted_is_probed_instead():
    solo = compacted_past_a_full_window()
    solo.run(solo.core.settings.election_ticks_min + 1, 2)
    assert solo.step(MessageKind.APPEND_REPLY, 3, index=2) == []
    assert solo.core.member_status(3).state is ProgressState.PROBE


def test_compacted_entries_that_are_in_flight_are_still_acknowledged():
    solo = leading()
    solo.core.propose([entry(), entry(), entry()])
    solo.sync()
    solo.acknowledge(2)
    for compacted, acknowledged in ((3, 2), (4, 4)):
        solo.core.compact(compacted)
        assert solo.acknowledge(3, index=acknowledged) == []
    assert solo.core.match_indexes()[3] == 4
