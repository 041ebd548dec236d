"""The share of turns that a holder runs follows how busy the host is."""

import pytest

from tenfold.chaos.selftest.services.lock.clients.pacing import next_share


def rates_on_host(other_percent, percent_per_turn, turns_per_s=60):
    """Return the rates at which a holder settles if each turn per second takes `percent_per_turn` of the cores."""
    share = 0.0
    rates = []
    for _ in range(20):
        share = next_share(share, other_percent + share * turns_per_s * percent_per_turn, turns_per_s)
        rates.append(round(share * turns_per_s))
    return set(rates[4:])


@pytest.mark.parametrize(
    ("other_percent", "percent_per_turn", "rates"),
    [
        pytest.param(5, 0.5, {60}, id="a large host"),
        pytest.param(30, 3, {12, 24}, id="a small host"),
        pytest.param(100, 3, {6}, id="beside other work"),
    ],
)
def test_the_rate_settles_within_a_second(other_percent, percent_per_turn, rates):
    assert rates_on_host(other_percent, percent_per_turn) == rates


def test_a_rate_below_the_minimum_is_left_alone():
    assert rates_on_host(100, 3, turns_per_s=2) == {2}
