"""A Redis command is an occasion for `cache-applied-once` only if one leader ran it and the next one answered."""

import math

import pytest

from tenfold.chaos.selftest.services.cache.probes import was_repeated


def test_a_command_that_a_slow_leader_ran_before_its_kill_was_repeated():
    assert was_repeated(ran_within_s=0.38, fault_s=1.01, reply_s=1.64)


@pytest.mark.parametrize(
    "times",
    [
        pytest.param((1.02, 1.01, 1.64), id="ran after the fault"),
        pytest.param((0.98, 1.01, 1.05), id="ran at a successor just before the kill"),
        pytest.param((0.38, 1.01, 1.0), id="answered before the fault"),
        pytest.param((0.38, math.inf, 1.64), id="no fault yet"),
    ],
)
def test_a_command_that_may_have_met_only_one_leader_is_no_occasion(times):
    assert not was_repeated(*times)
