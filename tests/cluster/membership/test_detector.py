"""The failure detector notices silent members and does not blame them for its own pauses."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.membership.detector import FailureDetector
from tenfold.cluster.membership.state import MemberState, can_transition
from tenfold.node.transport.liveness import PAUSED_AFTER_HEARTBEATS, Liveness

UP, JOINING, SUSPECT, DOWN, LEAVING, REMOVED = MemberState
INTERVAL_S = DEFAULT.node_heartbeat_ms / 1000
SUSPECT_S = DEFAULT.suspect_after_ms / 1000
DOWN_S = DEFAULT.down_after_ms / 1000
RECOVERY_S = DEFAULT.heard_again_ms / 1000


class DetectorHarness:
    """Runs a detector at its normal interval and applies the state changes that it reports."""

    def __init__(self, **states):
        self.detector = FailureDetector(DEFAULT)
        self.states = dict(states)
        self.now = 1000.0
        self.liveness = Liveness(lambda: self.now, DEFAULT)
        self.history = []
        self.check()

    def check(self):
        self.liveness.tick()
        for node, state in self.detector.check(self.liveness.running_s(), self.states):
            assert can_transition(self.states[node], state)
            self.states[node] = state
            self.history.append((self.now, node, state))

    def run(self, seconds, *reachable):
        """Advance the time. The `reachable` members are heard from just before each check."""
        end = self.now + seconds
        while self.now < end - 1e-9:
            self.now += INTERVAL_S
            for node in reachable:
                self.detector.record_contact(node, self.liveness.running_s() - 0.01)
            self.check()

    def pause(self, seconds):
        """Simulate a paused process, which runs a check before it reads the heartbeats that arrived meanwhile."""
        self.now += seconds
        self.check()

    def became(self, node, state):
        return next(at for at, name, new in self.history if (name, new) == (node, state))


def test_a_silent_member_becomes_suspect_then_down_and_recovers():
    harness = DetectorHarness(a=UP, b=UP)
    harness.run(10, "a", "b")
    assert not harness.history
    silent_from = harness.now
    harness.run(DOWN_S + 2, "a")
    assert harness.became("b", SUSPECT) - silent_from == pytest.approx(SUSPECT_S, abs=INTERVAL_S)
    assert harness.became("b", DOWN) - silent_from == pytest.approx(DOWN_S, abs=INTERVAL_S)
    heard_from = harness.now
    harness.run(RECOVERY_S + 1, "a", "b")
    assert harness.became("b", UP) - heard_from >= RECOVERY_S
    assert harness.states == {"a": UP, "b": UP} and len(harness.history) == 3


def test_a_joining_member_stays_joining_until_its_first_heartbeat():
    harness = DetectorHarness(a=JOINING)
    harness.run(3 * DOWN_S)
    assert harness.states["a"] is JOINING
    harness.run(INTERVAL_S, "a")
    assert harness.states["a"] is UP


def test_a_flapping_member_stays_suspect():
    """Neither up, since there are gaps, nor down, since it is heard."""
    harness = DetectorHarness(a=SUSPECT)
    for _ in range(40):
        harness.run(RECOVERY_S / 2, "a")
        harness.run(SUSPECT_S * 1.5)
    assert harness.states["a"] is SUSPECT and not harness.history


def test_a_pause_of_the_detector_does_not_count_as_silence():
    harness = DetectorHarness(a=UP, b=SUSPECT)
    harness.run(RECOVERY_S / 2, "a", "b")
    for _ in range(40):
        harness.pause(DOWN_S * 2)
        harness.run(1, "a")
    assert harness.states["a"] is UP
    awake_s = 40 * (1 + PAUSED_AFTER_HEARTBEATS * INTERVAL_S)
    assert harness.states["b"] is SUSPECT and awake_s < DOWN_S, "time counts only while it is awake"
    harness.run(DOWN_S - awake_s + 1, "a")
    assert harness.states["b"] is DOWN


def test_a_new_detector_starts_from_zero():
    harness = DetectorHarness(a=UP)
    harness.detector.record_contact("a", harness.liveness.running_s() - 3600)
    harness.run(SUSPECT_S - INTERVAL_S)
    assert harness.states["a"] is UP
    harness.run(2 * INTERVAL_S)
    assert harness.states["a"] is SUSPECT


def test_a_leaving_member_keeps_its_state_and_a_removed_one_is_forgotten():
    harness = DetectorHarness(a=LEAVING, b=UP)
    harness.run(2 * DOWN_S, "b")
    assert harness.states["a"] is LEAVING and harness.detector.silent_s("a") >= 2 * DOWN_S - INTERVAL_S
    del harness.states["a"]
    harness.run(INTERVAL_S, "b")
    with pytest.raises(KeyError):
        harness.detector.silent_s("a")
    harness.states["a"] = UP
    harness.run(SUSPECT_S / 2, "b")
    assert harness.states["a"] is UP, "its history starts again"


def test_a_clock_that_goes_backwards_fails_an_assertion():
    detector = FailureDetector(DEFAULT)
    detector.check(5.0, {})
    with pytest.raises(AssertionError, match="went back"):
        detector.check(4.0, {})


@settings(derandomize=True, deadline=None, max_examples=60)
@given(st.data())
def test_a_live_member_stays_up_under_random_delays_and_pauses(data):
    limits = replace(DEFAULT, node_heartbeat_ms=data.draw(st.sampled_from([50, 250])), suspect_after_ms=2000)
    detector = FailureDetector(limits)
    states = {"a": UP, "dead": UP}
    now, awake = 0.0, 0.0
    liveness = Liveness(lambda: now, limits)
    for _ in range(data.draw(st.integers(5, 60))):
        late = data.draw(st.integers(1, 3))  # The check is delayed by up to two intervals.
        paused = data.draw(st.sampled_from([0.0, 0.0, 1.0, 30.0, 3600.0]))
        now += late * detector.interval_s + paused
        awake += min(late * detector.interval_s + paused, 4 * detector.interval_s)
        liveness.tick()
        if not paused:
            detector.record_contact("a", liveness.running_s() - 0.001)
        for node, state in detector.check(liveness.running_s(), states):
            assert node == "dead", "the live member must not change state"
            assert awake >= limits.suspect_after_ms / 1000 - 1e-9
            assert state is not DOWN or awake >= limits.down_after_ms / 1000 - 1e-9
            states[node] = state
        if paused:
            now += 0.01
            detector.record_contact("a", liveness.running_s())  # The heartbeats from the pause are read now.
            assert not [node for node, _ in detector.check(liveness.running_s(), states) if node == "a"]
            awake += 0.01
