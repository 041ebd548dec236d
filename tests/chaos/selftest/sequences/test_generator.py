"""Generation prefers new orders and retries at the right moments, and turns bound the load."""

import asyncio

import pytest

from tenfold.chaos.selftest.sequences import generator, turns
from tenfold.chaos.selftest.sequences.dice import Conditions, Dice
from tenfold.chaos.selftest.sequences.orders import AGAIN, FAULT, OrderCounts, orders_of_repetition
from tenfold.chaos.selftest.sequences.steps import RETRY
from tenfold.chaos.selftest.sequences.turns import Turns
from tenfold.chaos.selftest.services.queue.operations import Queues


def new_generator(seed, counts, *, can_retry):
    return generator.StepGenerator(Queues, Dice(str(seed), Conditions()), counts, lambda: can_retry)


def count_orders():
    counts = OrderCounts()
    for seed in range(16):
        steps = new_generator(seed, counts, can_retry=False)
        for _ in range(5):
            assert RETRY not in [step.operation for step in steps.draw_round()]
            steps.note_fault()
    return len(counts)


@pytest.mark.long
def test_a_run_has_more_orders_than_with_independent_steps(monkeypatch):
    guided = count_orders()
    monkeypatch.setattr(generator, "CANDIDATES", 1)
    assert guided > 1.25 * count_orders()


def test_a_repetition_tells_a_fault_before_a_removal_from_one_after_it():
    assert ("send", "ack", FAULT, AGAIN) in orders_of_repetition(["create", "send", "ack", FAULT], 1)
    assert ("send", FAULT, "ack", AGAIN) in orders_of_repetition(["create", "send", FAULT, "ack"], 1)


def test_writes_are_retried_after_each_fault_and_after_the_last_removals(monkeypatch):
    monkeypatch.setattr(generator, "RESTING_SHARE", 0)
    monkeypatch.setattr(generator, "RETRY_AFTER_DRAINING_SHARE", 0)
    steps = new_generator(1, OrderCounts(), can_retry=True)
    assert RETRY not in [step.operation for step in steps.draw_round()]
    steps.note_fault()
    assert next(steps.draw_round()).operation == RETRY
    ending = [step.operation for step in steps.draw_ending()]
    assert ending[::2] == ["receive", "ack", "drain", "purge", "drop"] and set(ending[1::2]) == {RETRY}


async def test_a_step_that_hangs_passes_its_turn_on_once(monkeypatch):
    monkeypatch.setattr(turns, "TURN_S_MAX", 0)
    one_turn = Turns(1)
    async with asyncio.timeout(30), one_turn.take(), one_turn.take():
        pass
    async with one_turn.take():
        assert one_turn._free.locked()
