"""Delta debugging returns only subsets that it has seen fail."""

import pytest

from tenfold.extensions.explorer.chaos_test.minimize import find_minimal_failure


def failing_with(culprits):
    async def fails(parts):
        return set(culprits) <= set(parts)

    return fails


@pytest.mark.parametrize("culprits", [[], [0], [7], [2, 6], [0, 1, 2]])
async def test_exactly_the_faults_that_matter_remain(culprits):
    reduction = await find_minimal_failure(range(8), failing_with(culprits))
    assert (reduction.parts, reduction.is_complete) == (culprits, True)


async def test_a_failure_that_does_not_repeat_has_no_result():
    assert (await find_minimal_failure(range(8), failing_with([99]))).parts is None


async def test_a_search_that_runs_out_returns_a_subset_that_fails():
    reduction = await find_minimal_failure(range(64), failing_with([3, 20, 60]), runs_max=12)
    assert (reduction.runs, reduction.is_complete) == (12, False)
    assert {3, 20, 60} <= set(reduction.parts) and len(reduction.parts) < 64


async def test_a_search_that_could_not_try_the_whole_is_incomplete():
    reduction = await find_minimal_failure(range(8), failing_with([3]), runs_max=1)
    assert reduction == (None, 1, False)


@pytest.mark.parametrize("culprits", [[7], [2, 6], [0, 1, 2], [99]])
async def test_a_search_is_complete_exactly_if_it_had_all_the_runs_that_it_needs(culprits):
    fails = failing_with(culprits)
    unlimited = await find_minimal_failure(range(8), fails, runs_max=1000)
    assert unlimited.is_complete
    assert await find_minimal_failure(range(8), fails, runs_max=unlimited.runs) == unlimited
    assert not (await find_minimal_failure(range(8), fails, runs_max=unlimited.runs - 1)).is_complete
