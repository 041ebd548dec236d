"""Whether a waiter that has to send its acquire again was kept waiting, on scripted histories."""

import pytest

from tests.chaos.selftest.services.lock.script import Script

GRANTED = "leads n1 4; heard n1; holder 7; 100 b:ask B ttl_ms=500 wait_ms=1500; 150 held B 5;"
"""With this TTL, the client relies on a reply only if it takes less than 367 ms."""
RESEND = "r:invoke resend lease=B attempt=1 ttl_ms=500;"


def violated_invariants(story):
    script = Script(faults=["rolling"]).play(f"{GRANTED} {story}")
    assert script.check().evidence.undecided == []
    return script.violated_invariants()


def test_a_waiter_that_gets_one_slow_reply_after_another_is_not_kept_waiting():
    replies = f"500 {RESEND} 900 done r index=6; {RESEND} 1300 done r index=7; {RESEND} 1700 done r index=8;"
    assert violated_invariants(f"{replies} {RESEND} 1900 done r index=9; granted b 5 until_ms=2150") == ""


@pytest.mark.parametrize(
    "replies",
    [
        pytest.param(f"500 {RESEND} 1700 done r index=6; {RESEND} 1900 done r index=7", id="the first is too late"),
        pytest.param(f"500 {RESEND} 900 done r index=6; {RESEND} 2450 done r index=7", id="the next is too late"),
        pytest.param(f"500 {RESEND} 860 done r index=6; 1700 {RESEND} 1900 done r index=7", id="a fast one is ignored"),
        pytest.param(f"500 {RESEND} 900 done r info; 1700 {RESEND} 1900 done r index=7", id="a resend fails"),
        pytest.param(f"500 {RESEND} 900 done r index=4; 1700 {RESEND} 1900 done r index=7", id="it predates the grant"),
    ],
)
def test_slow_replies_excuse_no_silence(replies):
    assert violated_invariants(f"{replies}; granted b 5 until_ms=2500") == "notice"


EXPIRED = "660 free 6; 670 take C 7;"
QUEUED_ANEW = f"{EXPIRED} 700 {RESEND} 900 done r index=8; 1000 renew C;"


def test_a_waiter_whose_grant_has_expired_may_be_queued_anew():
    assert violated_invariants(f"{QUEUED_ANEW} 1500 renew C; 1900 done b fail error=TIMED_OUT") == ""


@pytest.mark.parametrize(
    "story",
    [
        pytest.param(f"{EXPIRED} 1600 {RESEND} 1700 done r index=8; 1900", id="it is queued anew too late"),
        pytest.param(f"400 {RESEND} 500 done r index=6; 1100 free 7; 1900", id="it is answered before the expiry"),
        pytest.param(f"{QUEUED_ANEW} 1100 release C 9; held B 9; 2700", id="it never learns of its second grant"),
    ],
)
def test_a_new_place_in_the_queue_excuses_no_silence(story):
    assert violated_invariants(f"{story} done b fail error=TIMED_OUT") == "notice"


TWO_COMMITS = "leads n1 4; heard n1; 100 a:ask A; granted a 5; 200 release A 6;"


def test_a_feed_that_keeps_delivering_its_backlog_is_only_slow():
    story = f"{TWO_COMMITS} 8000 held A 5; 16000 free 6"
    assert Script(strict_timing=False).play(story).violated_invariants() == ""
    assert Script(strict_timing=True).play(story).violated_invariants() == "notice"


def test_a_feed_that_stays_silent_about_a_commit_is_a_violation_on_any_host():
    story = f"{TWO_COMMITS} 5000 held A 5; 16000 free 6"
    assert Script(strict_timing=False).play(story).violated_invariants() == "notice"
