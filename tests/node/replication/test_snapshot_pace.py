"""The pace of snapshots, under scripted latencies of clients."""

import pytest

from tenfold.node.metrics.requests import RequestCounters
from tenfold.node.replication.snapshot_pace import INTERVAL_S, REST_MAX, REST_MIN, SnapshotPace
from tenfold.node.storage.snapshot import REST


class Transfer:
    """A transfer on a node whose operations have had the latencies `usual_s` so far."""

    def __init__(self, **usual_s):
        self.now = 0.0
        self.counters = RequestCounters()
        self.record(usual_s, count=1000)
        self.pace = SnapshotPace(self.counters, lambda: self.now)
        self.pace.rest()

    def record(self, latencies_s, count):
        for operation, seconds in latencies_s.items():
            self.counters["native"][operation].record(seconds, count)

    def rest_after(self, intervals, **latencies_s):
        for _ in range(intervals):
            self.record(latencies_s, count=10)
            self.now += 1.01 * INTERVAL_S
            rest = self.pace.rest()
        return rest


def test_a_node_without_requests_does_not_rest():
    assert Transfer(put=0.004).rest_after(1) == 0


@pytest.mark.parametrize("usual_s", [0.004, 0.15])
def test_the_rest_follows_the_latency_relative_to_the_usual_one(usual_s):
    transfer = Transfer(put=usual_s)
    assert transfer.rest_after(20, put=usual_s) == REST_MIN
    assert transfer.rest_after(1, put=3 * usual_s) == REST
    assert transfer.rest_after(20, put=3 * usual_s) == REST_MAX
    assert REST_MIN < transfer.rest_after(1, put=usual_s) < REST_MAX


def test_a_long_poll_neither_slows_the_transfer_nor_hides_slow_requests():
    transfer = Transfer(put=0.004, receive=2.0)
    assert transfer.rest_after(20, put=0.004, receive=20.0) == REST_MIN
    assert transfer.rest_after(3, put=0.02, receive=0.1) == REST_MAX


def test_requests_without_a_usual_latency_get_the_standard_rest():
    assert Transfer().rest_after(20, put=0.004) == REST
