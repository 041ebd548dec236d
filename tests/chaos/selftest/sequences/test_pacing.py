"""The sequences spend a budget after each fault, and hold before the next."""

import asyncio
import io
from collections import Counter
from unittest.mock import AsyncMock

from tenfold.chaos.selftest.history import Recorder, make_header
from tenfold.chaos.selftest.sequences.dice import Conditions
from tenfold.chaos.selftest.sequences.pacing import ARRIVAL_TIMEOUT_S, Pacing
from tenfold.chaos.selftest.sequences.runner import ROUNDS_AGE_S_MAX, Access, Plan, SequenceRunner
from tenfold.chaos.selftest.sequences.steps import CONTENTS, REMOVE
from tenfold.chaos.selftest.sequences.table import Role, Table, operation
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


class Pile(Table):
    """Needs no cluster."""

    name = service = "kv"
    sequences = 2
    emptying = "empty"
    uses_native_requests = False

    async def contents(self):
        await asyncio.sleep(0.01)

    remove = contents

    @operation(Role.FILLS)
    async def add(self):
        await self.idempotent(self.contents)

    @operation(Role.DRAINS)
    async def empty(self):
        await self.contents()


def run_lanes(script):
    """Call `script` with a running runner, the operations of its steps so far, and the list of faults."""

    async def main():
        loop = asyncio.get_running_loop()
        recorder = Recorder(io.BytesIO(), make_header(1, {}, {}), lambda: int(loop.time() * 1e9))
        steps, faults = [], []
        recorder.listeners.append(lambda event: event.result and steps.append(event.result.step.operation))
        plan = Plan([Pile], 1, Conditions(), turns=1, steps=6)
        runner = SequenceRunner(recorder, plan, Access(AsyncMock), Access(AsyncMock), lambda: len(faults))
        await runner.open()
        running = asyncio.create_task(runner.run())
        await script(runner, steps, faults)
        runner.stop()
        await running
        await runner.close()

    virtual_time.run(main())


def test_the_lanes_spend_their_budget_take_a_last_step_and_compare_their_contents_after_the_fault():
    async def script(runner, steps, faults):
        await runner.sprint(10)
        await virtual_time.advance_time(3)
        assert len(steps) == 6
        async with runner.expecting_fault():
            assert steps[6:] == ["empty"]
            faults.append("kill")
        await runner.sprint(10)
        assert len(steps) == 13 and steps[7:].count(CONTENTS) == 2

    run_lanes(script)


def test_a_sequence_that_waits_for_a_budget_still_ends_before_it_is_too_old(monkeypatch):
    monkeypatch.setattr("tenfold.chaos.selftest.sequences.runner.FAULT_POLL_S", 5)

    async def script(runner, steps, faults):
        await virtual_time.advance_time(ROUNDS_AGE_S_MAX + 20)
        assert steps.count(REMOVE) == 2

    run_lanes(script)
