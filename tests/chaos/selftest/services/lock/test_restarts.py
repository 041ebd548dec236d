"""Whether a holder lost its lock through a rolling restart, on scripted histories."""

import pytest

from tests.chaos.selftest.services.lock.script import Script

HELD = "leads n1 4; heard n1; holder 7; 100 take A 5; 200 fault invoke roll n2;"
"""The holder relies on its lease until 1000 ms."""
REFUSED = "400 renew A UNAVAILABLE; 700 renew A UNAVAILABLE;"
RENEWAL = "r:invoke renew lease/a lease=A ttl_ms=1000;"


@pytest.mark.parametrize(
    ("story", "violated"),
    [
        pytest.param(f"{REFUSED} 1200 free 7", "restart", id="every renewal is refused"),
        pytest.param(f"{REFUSED} 1010 release A 7; free 7", "restart", id="it releases the lock that it has lost"),
        pytest.param("400 renew A NOT_LEADER; 1200 free 7; renew A UNKNOWN_LEASE", "restart", id="a late retry"),
        pytest.param(f"400 {RENEWAL} 1200 free 7; done r info error=DEADLINE_EXCEEDED", "restart", id="no answer"),
        pytest.param(f"400 {RENEWAL} 1050 done r; 1500 free 7", "restart", id="the answer comes too late"),
        pytest.param(f"400 renew A; 700 {RENEWAL} 1500 free 7", "restart", id="a later renewal hangs"),
        pytest.param(f"{REFUSED} 900 renew A; 2000 free 7", "", id="a retry succeeds, then it is abandoned"),
        pytest.param(f"{REFUSED} 900 release A 7; free 7; 1200 lag 20", "", id="it is released in time"),
        pytest.param("1200 free 7; 1400 renew A UNKNOWN_LEASE", "", id="it is abandoned"),
        pytest.param("400 renew A UNAVAILABLE; 1200 free 7", "", id="it is abandoned after a refusal"),
        pytest.param("950 renew A UNAVAILABLE; 1200 free 7", "", id="the holder renews too late"),
        pytest.param("300 force 7; 400 renew A UNAVAILABLE; 1200 renew A UNKNOWN_LEASE", "", id="an operator takes it"),
    ],
)
def test_a_holder_that_renews_keeps_its_lock(story, violated):
    script = Script(faults=["rolling"]).play(f"{HELD} {story}")
    assert (script.violated_invariants(), script.check().evidence.undecided) == (violated, [])


def test_other_faults_may_cost_a_lock():
    assert Script(faults=["rolling", "kill"]).play(f"{HELD} {REFUSED} 1200 free 7").violated_invariants() == ""


@pytest.mark.parametrize(("lag", "is_decided"), [("500", False), ("500 holder-7", False), ("500 holder-8", True)])
def test_a_loss_during_a_stall_is_undecided(lag, is_decided):
    findings = Script(faults=["rolling"]).play(f"{HELD} {REFUSED} 1000 lag {lag}; 1200 free 7").check()
    assert (bool(findings.violations), bool(findings.evidence.undecided)) == (is_decided, not is_decided)


@pytest.mark.parametrize(
    ("before", "during", "is_decided"), [("lag 30 holder-8", "", True), ("", "lag 30 holder-8", False)]
)
def test_a_timeout_is_undecided_if_any_process_lagged_meanwhile(before, during, is_decided):
    story = f"500 {before}; 1000 take A 5; 1300 {RENEWAL} 1500 {during};"
    findings = Script(faults=["rolling"]).play(f"holder 7; {story} 2100 free 7; done r info").check()
    assert (bool(findings.violations), bool(findings.evidence.undecided)) == (is_decided, not is_decided)


SLOW_LEADER_CHANGE = f"400 {RENEWAL} 735 done r fail error=NOT_LEADER; {RENEWAL} 1070 done r info;"
"""Each renewal lasts for its whole deadline, a third of the TTL."""


def test_a_leader_change_that_outlasts_a_renewal_on_a_busy_machine_is_undecided():
    findings = Script(faults=["rolling"]).play(f"{HELD} 300 lag 30 holder-8; {SLOW_LEADER_CHANGE} 1200 free 7").check()
    assert (findings.violations, len(findings.evidence.undecided)) == ([], 1)


@pytest.mark.parametrize(
    "story",
    [
        pytest.param(SLOW_LEADER_CHANGE, id="the machine is idle"),
        pytest.param(f"300 lag 30 holder-8; {SLOW_LEADER_CHANGE.replace('735', '700')}", id="it fails early"),
        pytest.param(f"300 lag 30 holder-8; {SLOW_LEADER_CHANGE.replace('NOT_LEADER', 'OVERLOADED')}", id="a refusal"),
    ],
)
def test_any_other_failure_at_a_leader_change_costs_the_lock(story):
    assert Script(faults=["rolling"]).play(f"{HELD} {story} 1200 free 7").violated_invariants() == "restart"
