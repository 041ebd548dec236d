"""Where the budget of a suite goes."""

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin.summary import _merge_route_pairs
from tests.extensions.explorer.pytest_explore.suite_world import Suite, http


def conflicting_tests(count, *, setup_s=0, request_s=0):
    """Return tests with one correct route each. All routes conflict, and each has three holds."""

    async def set_up(db):
        await db.pause(setup_s)

    def view(name):
        async def handle(db):
            await db.pause(request_s)
            await db.get("total")
            for key in ("total", f"{name}-calls", f"{name}-points"):
                await db.incr(key)

        return handle

    return {name: [set_up, http(f"POST /{name}", view(name))] for name in "abcdefgh"[:count]}


def met_count(suite):
    return sum(pair["judged"] > 0 for pair in _merge_route_pairs(list(suite.results.values())))


def test_all_pairs_meet_in_one_run_for_each_route_and_before_any_error(tmp_path):
    suite = Suite(conflicting_tests(3, setup_s=1)).explore(tmp_path, "double-submit,overlap,error", budget_s=60)
    faults = [plan[0] for plan in suite.pauses]
    first_error = next(position for position, fault in enumerate(faults) if fault.action.kind == "error")
    assert len({fault.pairing.routes for fault in faults[:first_error] if fault.action.kind == "overlap"}) == 3
    assert suite.whole_runs[3:].index(()) == 3  # The first error needs a clean run.


@pytest.mark.long
def test_a_budget_that_ends_early_has_gone_to_all_pairs(tmp_path):
    tests = conflicting_tests(6, setup_s=1, request_s=0.2)
    suite = Suite(tests).explore(tmp_path, "double-submit,overlap,error", budget_s=60)
    assert met_count(suite) == 15 and not any(result.complete for result in suite.results.values())


@pytest.mark.long
def test_a_slow_test_with_many_routes_leaves_time_for_the_others(tmp_path):
    async def count(db):
        await db.incr("visits")

    slow = [step for steps in conflicting_tests(8, setup_s=1).values() for step in steps]
    results = Suite({"slow": slow, "quick": [count]}).explore(tmp_path, "double-submit,error", budget_s=30).results
    assert results["quick"].complete and results["slow"].tried and not results["slow"].complete
