"""Thrifty replication: a quorum gets appends at once, and a slow or dead follower does not delay commits for long."""

import pytest

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import MessageKind
from tenfold.cluster.raft.thrift import LOST_MAX, RACE_EVERY, is_race_next, race_next
from tests.cluster.raft.network import entry
from tests.cluster.raft.solo import leading, of


def led(*order, voters=3, **settings):
    """Return a leader with up-to-date followers, after the tick on which it chose its front."""
    solo = leading(configuration=Configuration(tuple(range(1, voters + 1))), **settings)
    solo.core.set_follower_order(order)
    tick(solo)
    return solo


def immediate_receivers(solo, count=1):
    """Propose entries and return the followers that get an append at once."""
    solo.core.propose([entry(b"x") for _ in range(count)])
    return sorted(message.receiver for message in of(solo.sync(), MessageKind.APPEND))


def tick(solo):
    """Tick and return how many entries each follower is sent."""
    solo.core.tick()
    return {
        message.receiver: len(message.entries) for message in of(solo.sync(), MessageKind.APPEND) if message.entries
    }


def raced(solo, *answering):
    """Send appends up to and including a race, and deliver the replies in the given order."""
    while immediate_receivers(solo) == [3]:
        pass
    solo.acknowledge(*answering)


def test_quorum_gets_appends_at_once_and_the_rest_on_the_tick():
    solo = led(3, 2)
    assert immediate_receivers(solo) == immediate_receivers(solo) == [3]
    solo.acknowledge(3)
    assert solo.core.commit_index == solo.core.log.last_index, "no more is needed to commit"
    assert tick(solo) == {2: 2}, "in one message"


@pytest.mark.parametrize(
    ("order", "voters", "first"), [((), 3, [2, 3]), ((9, 3, 2), 3, [3]), ((5, 4, 3, 2), 5, [4, 5])]
)
def test_order_selects_the_front(order, voters, first):
    """Without an order, all followers are in the front. Unknown ids in it are ignored."""
    assert immediate_receivers(led(*order, voters=voters)) == first


def test_at_most_one_append_is_deferred():
    solo = led(3, 2, append_entries_max=4)
    assert immediate_receivers(solo, 3) == [3]
    assert immediate_receivers(solo, 3) == [2, 2, 3]


def test_races_go_to_all_followers():
    """A race ends before the next starts, or a slow follower would never lose one."""
    solo = led(3, 2)
    assert [immediate_receivers(solo) for _ in range(RACE_EVERY)] == [*(RACE_EVERY - 1) * [[3]], [2, 3]]
    race = solo.core.leadership.race_index
    assert [immediate_receivers(solo) for _ in range(RACE_EVERY - 1)] == (RACE_EVERY - 1) * [
        [3]
    ] and solo.core.leadership.race_index == race
    solo.acknowledge(2, index=race)
    assert solo.core.leadership.race_index == 0 and solo.core.leadership.progress[3].races_lost == 1


def test_slow_follower_moves_to_the_end():
    """It does so even if it always answers before the tick. The order survives a new shard map."""
    solo = led(3, 2)
    for _ in range(LOST_MAX):
        raced(solo, 2, 3)
    for order in ((3, 2), (4, 3, 2), (3, 2)):
        solo.core.set_follower_order(order)
        tick(solo)
        assert immediate_receivers(solo) == [2]


def test_occasional_winner_stays_in_front():
    solo = led(3, 2)
    for number in range(3 * LOST_MAX):
        raced(solo, *((3, 2) if number % LOST_MAX == 0 else (2, 3)))
    assert immediate_receivers(solo) == [3]


def test_a_learner_wins_no_race():
    solo = led(3, 2, 4)
    solo.core.propose_configuration(Configuration((1, 2, 3), (4,), (), 1))
    for peer in (2, 3, 4):
        solo.sync()
        solo.acknowledge(peer)
    tick(solo)
    for _ in range(LOST_MAX):
        raced(solo, 4, 3, 2)
    tick(solo)
    assert immediate_receivers(solo) == [3]


@pytest.mark.parametrize(("dead", "others"), [([3], [2]), ([4, 5], [2, 3])])
def test_dead_follower_moves_to_the_end_after_a_few_ticks(dead, others):
    solo = led(*dead, *others, voters=1 + len(dead + others))
    for _ in range(LOST_MAX):
        assert immediate_receivers(solo) == dead
        assert tick(solo).keys() == {*others}
        solo.acknowledge(*others)
        assert solo.core.commit_index == solo.core.log.last_index, "the live followers form the quorum"
    tick(solo)
    assert immediate_receivers(solo) == others


def test_broken_connection_sends_to_all_followers_at_once():
    """This does not apply to the last follower in the order."""
    solo = led(3, 2)
    solo.core.peer_disconnected(2)
    assert immediate_receivers(solo) == [3]
    solo.core.peer_disconnected(3)
    assert [message.receiver for message in of(solo.sync(), MessageKind.APPEND)] == [2]
    solo.acknowledge(2)
    tick(solo)
    assert immediate_receivers(solo) == [2]


def test_nothing_is_deferred_during_reconfiguration_or_transfer():
    """A joint configuration commits by two quorums, and a learner must catch up."""
    solo = led(3, 2)
    immediate_receivers(solo)
    solo.core.transfer_leadership(2)
    assert [message.receiver for message in of(solo.sync(), MessageKind.APPEND)] == [2]
    solo = led(3, 2)
    solo.core.propose_configuration(Configuration((1, 2, 4), (), (1, 2, 3), 2))
    tick(solo)
    assert {2, 3} <= set(immediate_receivers(solo))


def report_overdue(solo):
    """Report that the last entry is overdue, and return the followers that get an append because of that."""
    solo.core.commit_overdue(solo.core.log.last_index)
    return [message.receiver for message in of(solo.sync(), MessageKind.APPEND)]


def test_suspect_that_is_overtaken_is_replaced_at_once():
    solo = led(3, 2)
    immediate_receivers(solo)
    assert report_overdue(solo) == [2]
    solo.acknowledge(2)
    assert immediate_receivers(solo) == [2]


@pytest.mark.parametrize(("races", "front"), [([(2, 3), (3, 2)], [3]), ([(2, 3)] * LOST_MAX, [2])])
def test_nothing_is_deferred_until_a_suspect_has_won_a_fair_race_or_lost_enough(races, front):
    solo = led(3, 2)
    immediate_receivers(solo)
    report_overdue(solo)
    solo.acknowledge(3, 2)
    for answering in races:
        assert immediate_receivers(solo) == [2, 3]
        solo.acknowledge(*answering)
    assert immediate_receivers(solo) == front


def test_follower_that_has_the_overdue_entry_is_not_suspected():
    solo = led(3, 2)
    immediate_receivers(solo)
    solo.acknowledge(3)
    assert report_overdue(solo) == [] and immediate_receivers(solo) == [3]


def test_a_follower_that_is_probed_is_not_in_the_front():
    solo = led(3, 2)
    solo.core.peer_reconnected(3)
    tick(solo)
    assert solo.core.front == (2,)


def test_a_follower_that_has_been_silent_for_an_election_timeout_is_not_in_the_front():
    solo = led(3, 2, idle_ticks=100)
    solo.run(solo.core.settings.election_ticks_min, 2)
    assert solo.core.front == (2,)


def test_a_deferred_follower_keeps_its_pipeline_and_its_replies_start_no_round():
    solo = led(3, 2)
    immediate_receivers(solo)
    solo.core.ping_followers()
    (heartbeat,) = of(solo.sync(), MessageKind.HEARTBEAT, 2)
    reply = solo.message(MessageKind.HEARTBEAT_REPLY, 2, context=heartbeat.context)
    assert solo.core.may_wait(reply)
    solo.core.step(reply)
    assert not solo.core.has_ready() and tick(solo) == {2: 1}


def test_an_unfinished_race_is_not_replaced_by_the_next():
    solo = led(3, 2)
    race_next(solo.core)
    assert is_race_next(solo.core) and immediate_receivers(solo) == [2, 3]
    assert all(immediate_receivers(solo) == [3] for _ in range(RACE_EVERY + 1))


def test_no_race_is_next_without_a_front():
    solo = led(3, 2)
    race_next(solo.core)
    solo.core.peer_disconnected(3)
    assert not is_race_next(solo.core)
