"""The request counters, the recent events and the round trips."""

import pytest

from tenfold.node.metrics.events import EVENTS_MAX, RecentEvents
from tenfold.node.metrics.requests import OPERATIONS_MAX, RequestCounters
from tenfold.node.metrics.round_trips import RoundTrips
from tenfold.proto.gen.peer_pb2 import Frame, NodeHeartbeat


def test_invented_operations_take_bounded_memory():
    requests = RequestCounters()
    for name in ("x" * 65, "line\nfeed", "\ud800", *map(str, range(2 * OPERATIONS_MAX))):
        requests["redis"][name].record(0.001)
    messages = {message.operation: sum(message.latency.counts) for message in requests.to_messages()}
    assert len(messages) == OPERATIONS_MAX and all(name.isalnum() and len(name) < 6 for name in messages)
    assert sum(messages.values()) == 3 + 2 * OPERATIONS_MAX


def test_only_the_latest_lines_with_a_category_are_kept():
    events = RecentEvents()
    for number in range(EVENTS_MAX + 10):
        line = {"event": "snapshot sent", "category": "snapshot", "shard": number, "reason": "\ud800"}
        assert events.capture(None, "info", dict(line)) == line
        events.capture(None, "info", {"event": "peer up"})
    assert [event.number for event in events.after(0)] == list(range(11, EVENTS_MAX + 11))
    (last,) = events.after(EVENTS_MAX + 9)
    assert (last.name, dict(last.fields)) == ("snapshot sent", {"shard": str(EVENTS_MAX + 9), "reason": "?"})


def test_a_round_trip_excludes_the_hold_and_the_difference_of_the_clocks():
    now_s = 10.0
    near = RoundTrips(lambda: now_s)
    far = RoundTrips(lambda: now_s + 5000)
    heartbeat = Frame(heartbeat=NodeHeartbeat(incarnation=3))
    outbound = near.stamp("far", heartbeat)
    now_s += 0.03
    far.receive("near", outbound)
    now_s += 0.25
    inbound = far.stamp("near", heartbeat)
    now_s += 0.05
    near.receive("far", inbound)
    near.receive("far", far.stamp("near", heartbeat))  # A timestamp is echoed once.
    near.receive("far", heartbeat)  # An older release sends none.
    assert (near.by_peer["far"].count, near.by_peer["far"].total_s) == (1, pytest.approx(0.08, abs=1e-5))
    assert inbound.heartbeat == heartbeat.heartbeat
