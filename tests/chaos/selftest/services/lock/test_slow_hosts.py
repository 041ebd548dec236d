"""A slow host decides a verdict only with strict timing. The nearest real fault is a violation without it."""

import pytest

from tests.chaos.selftest.services.lock.script import Script

START = "leads n1 4; heard n1; holder 7;"
KILLED = "100 take A 5; 200 injected kill-holder holder-7;"
RENEWAL = "r:invoke renew lease/a lease=A;"
GRANTED = "100 b:ask B wait_ms=30000; 200 held B 7;"


@pytest.mark.parametrize(
    ("slow", "faulty", "invariant"),
    [
        (f"{KILLED} 1200 census A/5/0; 3000 free 3000", f"{KILLED} 1200 censuses 4 A/5/0; 3000 free 3000", "late"),
        (
            f"100 take A 5; 400 {RENEWAL} 1200 free 7; done r info",
            f"100 take A 5 ttl_ms=10000; 3400 {RENEWAL} 3500 lag 30; 11000 free 7; done r info",
            "restart",
        ),
        (
            f"100 take A 5; 400 {RENEWAL} 1200 free 7; done r fail error=NOT_LEADER",
            f"100 take A 5; 400 {RENEWAL} 1200 free 7; done r fail error=OVERLOADED",
            "restart",
        ),
        (f"{GRANTED} 3000 granted b 7", f"{GRANTED} 11000 granted b 7", "notice"),
    ],
    ids=["expiry", "unanswered renewal", "refused renewal", "notice of a grant"],
)
def test_slowness_alone_is_no_violation(slow, faulty, invariant):
    def play(story, *, strict):
        return Script(faults=["rolling"], strict_timing=strict).play(START + story)

    assert play(slow, strict=True).violated_invariants() == invariant
    findings = play(slow, strict=False).check()
    assert (findings.violations, findings.evidence.undecided) == ([], [])
    assert play(faulty, strict=False).violated_invariants() == invariant
