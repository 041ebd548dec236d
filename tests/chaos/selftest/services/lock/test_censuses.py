"""The checks of the lock tables, each on a correct history and on the nearest faulty one."""

import pytest

from tenfold.chaos.selftest.services.lock.checks.census_liveness import unfinished_shards
from tenfold.chaos.selftest.services.lock.guarantees import EXPIRES, count_occasions
from tests.chaos.selftest.services.lock.script import Script

HELD = "100 take A 5; 200 census A/5/900;"
READER = "100 take A 5 mode=shared; 200 census A/5/900;"
WAITING = f"{HELD} ask B; 300 census A/5/800 B/0/4900/200/6;"
PERMIT = "mode=semaphore capacity=2"
CANCELLED = "100 b:ask B; done b fail error=LEFT; 200 renew B; renew B; renew B;"
HANDOVER = """ask A delay_ms=500; record feed ok holder lease=A attempt=1 token=5 index=5 since_ms=100 remaining_ms=1000
    9000 record feed ok holder lease=B attempt=1 token=7 index=7 since_ms={}"""
CASES = {
    "a reader expires": (READER + "1100 censuses {} A/5/0", "3", "4", "late"),
    "a failover stops the clock": (HELD + "1100 censuses 6 A/5/0 time_ms={}", "1100", "0", "late"),
    "shard time advances": (HELD + "censuses {} A/5/900 time_ms=200", "5", "12", "late"),
    "all locks become free": (HELD + "censuses {} A/5/900 time_ms=200 final=yes", "63", "64", "late"),
    "a lease lasts in shard time": (READER + "2000 census time_ms={}", "1100", "1099", "early"),
    "a lease lasts in real time": (HELD + "{} free 1000", "1100", "1020", "early"),
    "a lease lasts in the feed": (HANDOVER, "1600", "1099", "early"),
    "a delay lasts in the feed": (HANDOVER, "1600", "1599", "delay"),
    "a lease has at most its TTL": ("100 take A 5; 101 census A/5/{}", "1000", "1001", "late"),
    "only a renewal extends": (HELD + "300 {}; 400 census A/5/900", "renew A", "", "late"),
    "a renewal extends": (
        HELD + "300 r:invoke renew lease=A ttl_ms=1000; done r index=300; 400 census A/5/{}",
        "900",
        "700",
        "renewal",
    ),
    "the time left is replicated": (HELD + "400 census A/5/{} leader=n2", "700", "1000", "failover"),
    "a waiter is replicated": (WAITING + "400 census A/5/700 {} leader=n2", "B/0/4800/200/6", "", "failover"),
    "the queue is in order": (HELD + "ask B; ask C; census A/5/900 B/0/9/0/7 C/0/9/0/{}", "8", "6", "fairness"),
    "readers share": (READER + "ask B mode={}; census A/5/900 B/0/900", "exclusive", "shared", "fairness"),
    "permits add up": (f"100 ask A {PERMIT}; ask B {PERMIT} permits={{}}; census A/5/9 B/6/9", "1", "2", "overlap"),
    "a forced release removes": (HELD + "300 force 300; 400 census {}", "", "A/5/700", "release"),
    "a holder learns of that": (
        HELD + "300 force 300; censuses {}; 15600 renew A; believe A 16000",
        "60",
        "61",
        "release",
    ),
    "a cancelled acquire leaves": (CANCELLED + "{}; 300 census B/7/900", "", "renew B", "leftover"),
    "a holder leaves a margin": (HELD + "400 renew A; 500 believe A {}", "1300", "1400", "trust"),
    "a holder renews": (
        "100 take A 5 ttl_ms=10000; 4200 censuses {} A/5/5000 time_ms=5100;"
        "9100 l:invoke lapse lease=A attempt=1; done l",
        "3",
        "4",
        "renewal",
    ),
}


def play(story):
    return Script(strict_timing=False, lying_clocks=False).play(story)


@pytest.mark.parametrize(("story", "correct", "faulty", "invariant"), CASES.values(), ids=CASES)
def test_only_the_faulty_history_is_a_violation(story, correct, faulty, invariant):
    assert play(story.format(correct)).violated_invariants() == ""
    assert play(story.format(faulty)).violated_invariants() == invariant


def test_strict_timing_allows_a_prompt_shard_only_half_a_second():
    assert Script().play(READER + "1100 censuses 3 A/5/0").violated_invariants() == "late"


@pytest.mark.parametrize(("freed_ms", "violated"), [(1600, ""), (1700, "late")])
def test_strict_timing_also_covers_a_holder_that_was_not_killed(freed_ms, violated):
    assert Script(strict_timing=True).play(f"{HELD} {freed_ms} free 1000").violated_invariants() == violated


@pytest.mark.parametrize(("ending", "shards"), [("", [1]), ("A/5/0 final=yes", [1]), ("final=yes", [])])
def test_expiry_is_undecided_until_a_final_census_is_empty(ending, shards):
    assert unfinished_shards(play(f"{HELD} 1200 census {ending}").check().evidence) == shards


def test_a_violation_is_dated_by_the_census_that_showed_it():
    (violation,) = play(HELD + "300 force 300; 900 census A/5/200").check().violations
    assert violation.seen_ns >= 900_000_000 > violation.operations[-1].done_ns


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        ("2100 leads n2 5 n1 650; heard n2", "", "; the slowest one's shard had lost its leader"),
        ("", "4100 leads n2 5 n1 3000; heard n2", ""),
    ],
    ids=["during the lease", "afterwards"],
)
def test_a_slow_expiry_names_only_its_own_time_without_a_leader(before, after, reason):
    findings = play(f"leads n1 4; heard n1; {HELD} {before}; 2600 free 1000; {after}").check()
    assert count_occasions(findings)[EXPIRES][1].endswith(f"at most 1500 ms after the TTL{reason}")
