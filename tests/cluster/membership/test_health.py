"""The rules of health, without a cluster."""

import pytest

from tenfold.cluster.membership.health import (
    Debounced,
    FlapBackoff,
    is_outlier,
    majority_round_trip_s,
    reaches_majority,
)


@pytest.mark.parametrize(
    ("delay_s", "peers_s", "node_count", "expected"),
    [
        (0.3, [0.001, 0.001], 3, True),
        (0.04, [0.001, 0.001], 3, False),  # too short to matter
        (0.3, [0.1, 0.1], 3, False),  # all are slow
        (0.3, [0.001, 0.3], 3, False),  # every majority includes a slow node
        (0.3, [0.001], 3, False),  # the third node is down
        (0.3, [0.001, 0.001, 0.001, 0.3], 5, True),
        (0.3, [], 1, False),
    ],
)
def test_a_delay_is_an_outlier_only_beside_a_much_faster_majority(delay_s, peers_s, node_count, expected):
    assert is_outlier(delay_s, 0.05, dict(zip("abcd", peers_s, strict=False)), node_count) == expected


def test_the_round_trip_to_a_majority_ignores_the_farthest_peers():
    assert majority_round_trip_s([0.4, 0.1, 0.3, 0.2]) == 0.2
    assert majority_round_trip_s([]) == 0


def test_a_majority_needs_contact_in_both_directions():
    assert reaches_majority("a", "abcde", {"a": "bc"})
    assert not reaches_majority("a", "abcde", {"a": "bcd"})
    assert not reaches_majority("a", "abcde", {"a": "bc", "d": "a"})


def test_a_debounced_flag_ignores_a_condition_that_is_interrupted():
    flag = Debounced(set_after_s=3, clear_after_s=1)
    states = []
    for now, condition in enumerate([1, 1, 1, 0, 1, 1, 1, 1, 0, 1, 0, 0]):
        flag.observe(bool(condition), now)
        states.append(int(flag.is_set))
    assert states == [0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 0]


def wait_after_failure(backoff, now, *, is_excused=False):
    backoff.observe(now - 1, is_failing=False, is_excused=False)
    backoff.observe(now, is_failing=True, is_excused=is_excused)
    return next(wait_s for wait_s in range(100) if backoff.is_over(now + wait_s))


def test_the_backoff_doubles_up_to_a_limit_and_is_forgotten():
    backoff = FlapBackoff(5)
    assert wait_after_failure(backoff, -20, is_excused=True) == 0
    assert [wait_after_failure(backoff, now) for now in range(0, 600, 100)] == [0, 10, 20, 40, 60, 60]
    assert wait_after_failure(backoff, 700) == 0
