"""The sequences spend a budget after each fault, and hold before the next."""

import asyncio
from collections import Counter

from tenfold.chaos.selftest.sequences.pacing import ARRIVAL_TIMEOUT_S, Pacing
from tests.client import virtual_time


def new_pacing(budget=2):
    steps, faults = Counter(), []
    return Pacing(["kv", "queue"], budget, steps, lambda: len(faults)), steps, faults


def test_a_service_that_has_spent_its_budget_waits_for_the_next_fault():
    pacing, steps, faults = new_pacing()
    steps["kv"] = 3
    assert not pacing.may_step("kv") and pacing.may_step("queue")
    faults.append("kill")
    assert pacing.may_step("kv")
    steps["kv"] += 2
    assert not pacing.may_step("kv")


def test_a_run_without_a_budget_never_waits():
    pacing, steps, _ = new_pacing(budget=0)
    steps["kv"] = 1000
    assert pacing.may_step("kv")


def test_a_sprint_lasts_until_the_slowest_service_is_done_or_the_time_is_up():
    async def main():
        loop = asyncio.get_running_loop()
        pacing, steps, faults = new_pacing()
        began = loop.time()
        loop.call_later(1, steps.update, {"kv": 2})
        loop.call_later(3, steps.update, {"queue": 2})
        await pacing.sprint(10, lambda: False)
        assert 3 <= loop.time() - began < 4
        faults.append("kill")
        await pacing.sprint(10, lambda: False)
        assert 13 <= loop.time() - began < 14 and not pacing.is_sprinting

    virtual_time.run(main())


def test_a_fault_waits_for_the_last_steps_and_then_releases_the_lanes():
    async def main():
        loop = asyncio.get_running_loop()
        pacing, _, faults = new_pacing()
        for outlasts_fault in (False, True):
            began = loop.time()
            loop.call_later(1, pacing.note_arrival, "lane")
            async with pacing.holding(["lane"], outlasts_fault=outlasts_fault):
                assert 1 <= loop.time() - began < ARRIVAL_TIMEOUT_S and not pacing.may_step("kv")
                faults.append("pause")
                assert pacing.may_step("kv") != outlasts_fault
            assert pacing.may_step("kv")

    virtual_time.run(main())
