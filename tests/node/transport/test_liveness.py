"""When a peer is heard, suspect or gone, and what excuses its silence."""

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.topology import Topology
from tenfold.node.transport.liveness import Liveness


class Observer:
    """A node that has just heard its peer n2."""

    def __init__(self, election_timeout_ms=1000):
        self.limits = Topology(election_timeout_ms=election_timeout_ms).limits(DEFAULT)
        self.now = 0.0
        self.liveness = Liveness(lambda: self.now, self.limits)
        self.liveness.note_frame("n2")

    def run_until(self, condition, *, congested=()):
        """Return the time at which `condition` first holds."""
        while not condition():
            assert self.now < 10_000
            self.liveness.note_congestion(congested)
            self.now += self.limits.node_heartbeat_ms / 1000
            self.liveness.tick()
        return self.now

    def suspects(self):
        return not self.liveness.is_heard("n2")


@pytest.mark.parametrize(("timeout_ms", "expected_s"), [(200, [0.2, 1, 10]), (1000, [1, 1, 10]), (5000, [5, 5, 50])])
def test_a_long_election_timeout_delays_every_step_and_a_short_one_hastens_only_raft(timeout_ms, expected_s):
    node = Observer(timeout_ms)
    steps = [lambda: node.liveness.is_overdue("n2"), node.suspects, lambda: node.liveness.is_gone("n2", since_s=0)]
    assert [node.run_until(step) for step in steps] == pytest.approx(expected_s, rel=0.06)
    assert not node.liveness.is_gone("n2", since_s=1)


def test_an_own_pause_is_no_silence_even_before_the_timers_have_run_again():
    node = Observer()
    node.run_until(lambda: node.now == 0.5)  # The next heartbeat of an idle link is due.
    node.now += 3600
    assert not node.suspects()
    node.liveness.tick()
    assert not node.suspects() and node.run_until(node.suspects) <= 3601


def test_congestion_excuses_a_peer_for_as_long_as_raft_waits():
    node = Observer()
    assert node.run_until(node.suspects, congested=["n2", "never heard"]) == 5


def test_congestion_excuses_neither_a_broken_connection_nor_a_peer_that_is_suspect_already():
    node = Observer()
    node.liveness.note_disconnect("n2")
    assert node.run_until(node.suspects, congested=["n2"]) == 1
    node.liveness.note_frame("n2")
    node.run_until(node.suspects)
    node.liveness.note_congestion(["n2"])
    assert node.suspects()


def test_a_distant_peer_counts_as_heard_only_while_another_is_and_until_its_pause_ends():
    node = Observer()
    node.liveness.note_announced_pause("n2", 5000)
    node.run_until(lambda: node.now == 3)
    assert node.liveness.silent_s("n2") == 3
    node.liveness.note_frame("near")
    assert node.liveness.silent_s("n2") == 0
    node.run_until(lambda: node.now == 9)
    node.liveness.note_frame("near")
    assert node.liveness.silent_s("n2") == 4
