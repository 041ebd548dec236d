"""Subscribers that do not read are disconnected at their own limit, and at the node's total."""

from unittest.mock import Mock

from tenfold.cluster.limits import MIB
from tenfold.node.protocols.redis.slow_subscribers import SlowSubscribers


def fall_behind(subscribers, mib):
    transport = Mock(**{"get_write_buffer_size.return_value": mib * MIB})
    transport.is_closing = lambda: transport.abort.called
    subscribers.note_unsent(transport, mib * MIB)
    return transport


def test_the_slowest_subscribers_go_first_and_those_that_have_caught_up_do_not_count():
    subscribers = SlowSubscribers()
    assert fall_behind(subscribers, 33).abort.called
    caught_up = fall_behind(subscribers, 32)
    caught_up.get_write_buffer_size.return_value = 0
    slowest = fall_behind(subscribers, 31)
    others = [fall_behind(subscribers, 25) for _ in range(9)]
    assert not slowest.abort.called and subscribers.usage().used == 256 * MIB
    others.append(fall_behind(subscribers, 1))
    assert slowest.abort.called and not any(transport.abort.called for transport in (caught_up, *others))
    subscribers.note_unsent(slowest, 31 * MIB)  # The same message is still offered to it.
    assert slowest.abort.call_count == 1 and subscribers.usage().used == 226 * MIB
