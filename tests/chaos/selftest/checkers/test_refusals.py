"""A request that had no effect can still show a defect: a wrong refusal, a lost cache item, or a lasting outage."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import CLUSTER, Event
from tenfold.chaos.selftest.verdict import check_history
from tenfold.chaos.selftest.workloads.registry import load_spec
from tests.chaos.selftest.checkers.fault_stories import history_with_faults, in_seconds
from tests.chaos.selftest.checkers.register_histories import parse_story

KILL = "10-10 kill n1; 11-12 restart n1; 13 recovered n1"


def check(workload, story, faults="", error="CONDITION_FAILED"):
    operations = in_seconds(parse_story(story))
    for operation in operations:
        operation.error = error if operation.type == "fail" else None
    return check_history(history_with_faults(operations, faults, loads=[workload]), Path()).result


@pytest.mark.parametrize(
    ("story", "verdict"),
    [
        ("0-1 put a 1 | 4-5 cas b 1 fail | 8-9 get a 1 final", "violation"),
        ("0-1 cas b 0 fail | 2-3 put a 1 | 8-9 get a 1 final", "violation"),
        ("0-1 put a 1 | 2- put c | 4-5 cas b 1 fail | 8-9 get a 1 final", "violation"),
        ("0-1 put a 1 | 4-5 cas b 1 fail | 6-7 put c 2 | 8-9 get c 2 final", "violation"),
        ("0-1 put a 1 | 4-6 cas b 1 fail | 5-7 put c 2 | 8-9 get c 2 final", "ok"),
        ("0-1 put a 1 | 2- put c | 4-5 cas b 1 fail | 6-7 put d 3 | 8-9 get d 3 final", "ok"),
        ("0-6 put a 1 | 4-5 cas b 1 fail | 8-9 get a 1 final", "ok"),
    ],
)
def test_a_compare_and_set_on_the_current_version_is_not_refused(story, verdict):
    assert check("mongodb", story).verdict == verdict


def test_only_redis_may_abort_a_compare_and_set_because_of_a_fault():
    story = "0-1 put a 1 | 10-11 cas b 1 fail | 20-21 get a 1 final"
    verdicts = [check(name, story, faults).verdict for name, faults in [("redis", KILL), ("redis", ""), ("s3", KILL)]]
    assert verdicts == ["ok", "violation", "violation"]
    assert check("redis", story, "1-1 kill n1; 2-2 restart n1; 2-12 stall").verdict == "unknown"


def verdict_with_campaign(workload="redis", outcome="ok", shard=1, began_s=10.5):
    operations = in_seconds(parse_story("0-1 put a 1 | 10-11 cas b 1 fail | 20-21 get a 1 final"))
    operations[1].error, operations[1].shard = "CONDITION_FAILED", 1
    history = history_with_faults(operations, "")
    history.cluster_events = [Event(0, 0, CLUSTER, outcome, "campaign", shard=shard, occurred_ns=int(began_s * 1e9))]
    return load_spec(workload).check(history.for_workload(""), Path()).result.verdict


def test_redis_may_abort_a_compare_and_set_while_its_shard_returns_to_the_preferred_leader():
    assert verdict_with_campaign() == "ok"


@pytest.mark.parametrize(
    "difference", [{"outcome": "fail"}, {"shard": 2}, {"began_s": 9}, {"began_s": 13}, {"workload": "mongodb"}]
)
def test_no_other_campaign_excuses_an_aborted_compare_and_set(difference):
    assert verdict_with_campaign(**difference) == "violation"


@pytest.mark.parametrize(
    ("faults", "verdict"),
    [
        (KILL, "ok"),
        ("10-10 cut-in n1; 11-12 join n1", "ok"),
        ("", "violation"),
        ("10-12 roll n1", "violation"),
        ("30-32 roll n1", "violation"),
        ("10-11 kill-holder holder-1", "violation"),
        ("1-1 kill n1; 2-3 restart n1", "violation"),
        ("30-30 kill n1; 31-32 restart n1", "violation"),
        ("10-12 stall", "unknown"),
    ],
)
def test_memcached_loses_an_item_only_through_a_fault_since_it_was_last_seen(faults, verdict):
    result = check("memcached", "0-1 put a 1 | 8-9 get a 1 | 20-21 get - fail | 50-51 get - fail final", faults)
    assert (result.verdict, result.acknowledged_lost) == (verdict, int(verdict == "violation"))
    assert result.failed == 2


def test_a_memcached_item_that_cannot_be_read_at_the_end_is_undecided():
    result = check("memcached", "0-1 put a 1 | 50-51 get - fail final", KILL, error="UNREACHABLE")
    assert (result.verdict, result.failed) == ("unknown", 1)


@pytest.mark.parametrize(("faults", "verdict"), [(KILL, "unknown"), ("10-10 kill n1; 49-50 restart n1", "ok")])
def test_requests_that_keep_failing_after_the_recovery_do_not_pass(faults, verdict):
    failures = " | ".join(f"{at_s}-{at_s + 1} put v{at_s} fail" for at_s in range(10, 50, 2))
    assert check("kv", f"0-1 put a 1 | {failures} | 58-59 get a 1 final", faults, "UNREACHABLE").verdict == verdict


@pytest.mark.parametrize(
    ("error", "ending", "faults", "verdict"),
    [
        ("UNREACHABLE", "get v19 19 final", KILL, "unknown"),
        ("PERMISSION_DENIED", "get v19 19 final", KILL, "unknown"),
        ("UNREACHABLE", "get v19 19 final", "40-40 kill n1; 52-53 restart n1", "ok"),
        ("UNREACHABLE", "put z 20 | 64-65 get z 20 final", KILL, "ok"),
    ],
)
def test_earlier_successes_do_not_hide_that_writes_stopped_working(error, ending, faults, verdict):
    successes = [f"{2 * version}-{2 * version + 1} put v{version} {version}" for version in range(1, 20)]
    failures = [f"{at_s}-{at_s + 1} put v{at_s} fail" for at_s in range(40, 60, 2)]
    assert check("kv", " | ".join([*successes, *failures, f"62-63 {ending}"]), faults, error).verdict == verdict
