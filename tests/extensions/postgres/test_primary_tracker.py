"""What the polls of the nodes show about the Postgres primary."""

import pytest

from tenfold.extensions.postgres.telemetry import PrimaryTracker
from tenfold.proto.gen.telemetry_pb2 import TelemetryReply

LOST = "Postgres lost its primary on n1, which broke 5 connections (open at the last poll)"
FAILED_OVER = "Postgres failed over from n1 to n2"
SILENT = "silent"
STANDBY = {"has_lease": True}
PRIMARY = {"tenure": 1, "has_lease": True}
WITHOUT_LEASE = {"tenure": 1}


def follow(*polls):
    """Return the sample and the sentences of each poll. A poll has the status of each node that is not down."""
    tracker = PrimaryTracker()
    results = []
    for poll in ({"n1": PRIMARY | {"connections": 4}, "n2": STANDBY | {"connections": 1}}, *polls):
        unresponsive = [node for node, status in poll.items() if status == SILENT]
        replies = {
            node: TelemetryReply(status={"node": node}, postgres=status)
            for node, status in poll.items()
            if status != SILENT
        }
        sample, events = tracker.update(0, replies, unresponsive)
        results.append((sample.primary, sample.has_lost_primary, sample.broken_connections, [e.text for e in events]))
    assert results[0] == ("n1", False, 0, []), "the first primary is no failover"
    return results[1:]


def test_a_killed_primary_breaks_the_connections_of_its_last_poll():
    assert follow({"n2": {}}, {"n2": {}}, {"n2": PRIMARY}, {"n1": STANDBY, "n2": PRIMARY}) == [
        ("", True, 5, [LOST]),
        ("", True, 0, []),
        ("n2", False, 0, [FAILED_OVER]),
        ("n2", False, 0, []),
    ]


@pytest.mark.parametrize("n1", [SILENT, WITHOUT_LEASE], ids=["paused", "partitioned"])
def test_a_primary_that_may_only_be_slow_is_lost_once_another_serves(n1):
    assert follow({"n1": n1, "n2": {}}, {"n1": PRIMARY, "n2": STANDBY}) == [("n1", False, 0, [])] * 2
    assert follow({"n1": n1, "n2": {}}, {"n1": n1, "n2": PRIMARY})[1] == ("n2", False, 5, [LOST, FAILED_OVER])


def test_a_server_that_restarts_between_two_polls_has_broken_its_connections():
    (result,) = follow({"n1": PRIMARY | {"tenure": 2}})
    assert result == ("n1", False, 5, [LOST, "n1 is the Postgres primary again"])
