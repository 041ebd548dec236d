"""A request that had no effect can still show a defect: a wrong refusal, a lost cache item, or a lasting outage."""

import pytest

from tests.chaos.selftest.checkers.refusal_stories import KILL, check, verdict_with_campaign


def test_redis_may_abort_a_compare_and_set_while_its_shard_returns_to_the_preferred_leader():
    assert verdict_with_campaign() == "ok"


@pytest.mark.parametrize("difference", [{"outcome": "fail"}, {"shard": 2}, {"began_s": 9}, {"began_s": 13}])
def test_no_other_campaign_excuses_an_aborted_compare_and_set(difference):
    assert verdict_with_campaign(**difference) == "violation"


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
