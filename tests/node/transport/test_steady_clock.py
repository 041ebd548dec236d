"""The steady clock follows a majority, and mistakes no delay for a wrong clock."""

from types import SimpleNamespace

import pytest

from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.node.transport.cluster_clock import ClusterClock
from tenfold.node.transport.steady_clock import SteadyClock


class Host:
    def __init__(self):
        self.time = SimpleNamespace(now=0.0)
        self.own, self.true = HostClock(self.time), HostClock(self.time)
        self.cluster = ClusterClock(self.own, lambda: True)
        self.steady = SteadyClock(self.own, self.cluster)

    def hear(self, **leads_ms):
        """Receive heartbeats for a second, and return the steady clock's lead over true time and its doubt."""
        for _ in range(4):
            self.time.now += 0.25
            for peer, lead_ms in leads_ms.items():
                self.cluster.observe(peer, self.true.wall_ms() + lead_ms, self.time.now)
            self.steady.synchronize()
        return self.steady.wall_ms() - self.true.wall_ms(), self.steady.doubt_ms


@pytest.mark.parametrize("lead_ms", [-60_000, 60_000])
def test_a_start_in_a_tie_spans_both_clocks_until_a_third_decides(lead_ms):
    host = Host()
    assert host.hear(n2=lead_ms) == (min(0, lead_ms), 60_000)
    assert host.hear(n2=lead_ms, n3=0) == (0, 0)
    assert host.hear(n2=lead_ms, n3=lead_ms) == (lead_ms, 0)


def test_delayed_heartbeats_do_not_set_the_clock_back():
    host = Host()
    assert host.hear(n2=-1000, n3=-1000) == host.hear(n2=0, n3=0) == host.hear(n2=-1000, n3=-1000) == (0, 0)


def test_a_small_correction_of_the_wall_clock_is_followed_and_a_jump_is_not():
    host = Host()
    host.own.wall_offset_ms = 100
    assert host.hear(n2=0, n3=0) == (100, 0)
    host.own.wall_offset_ms = 1100
    assert host.hear(n2=0, n3=0) == (100, 0)
