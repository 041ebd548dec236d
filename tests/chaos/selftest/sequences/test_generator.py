"""Generation prefers new orders and retries at the right moments, and turns bound the load."""

import asyncio

import pytest

from tenfold.chaos.selftest.sequences import generator, turns
from tenfold.chaos.selftest.sequences.dice import Conditions, Dice
from tenfold.chaos.selftest.sequences.orders import AGAIN, FAULT, OrderCounts, orders_of_repetition
from tenfold.chaos.selftest.sequences.steps import RETRY, Loss
from tenfold.chaos.selftest.sequences.turns import Turns
from tenfold.chaos.selftest.services.blob.operations import Buckets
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
    monkeypatch.setattr(generator, "ROUTINE_SHARE", 0)  # The routine step is fixed, so no candidates compete for it.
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
    assert ending[::2] == ["receive", "ack", "take_deliveries", "ack_all", "drain", "purge", "drop"]
    assert set(ending[1::2]) == {RETRY}


async def test_a_step_that_hangs_passes_its_turn_on_once(monkeypatch):
    monkeypatch.setattr(turns, "TURN_S_MAX", 0)
    one_turn = Turns(1)
    async with asyncio.timeout(30), one_turn.take(), one_turn.take():
        pass
    async with one_turn.take():
        assert one_turn._free.locked()


def test_the_routine_step_follows_a_fault_and_its_retry_without_optional_arguments(monkeypatch):
    monkeypatch.setattr(generator, "RESTING_SHARE", 0)
    monkeypatch.setattr(generator, "ROUTINE_SHARE", 1)
    for seed in range(5):
        steps = generator.StepGenerator(Buckets, Dice(str(seed), Conditions()), OrderCounts(), lambda: True)
        list(steps.draw_round())
        steps.note_fault()
        retry, routine, *_ = steps.draw_round()
        assert (retry.operation, routine.operation) == (RETRY, "put")
        assert routine.arguments.keys() == {"bucket", "key", "data", "form"}


def test_before_a_fault_one_sequence_is_emptied_one_loses_a_reply_and_one_rests():
    counts = OrderCounts()
    generators = [new_generator(seed, counts, can_retry=True) for seed in range(3)]
    assert generators[0].draw_before_fault() is None, "it has no objects yet"
    for steps in generators:
        list(steps.draw_round())
    emptying, losing, resting = (steps.draw_before_fault() for steps in generators)
    assert (emptying.operation, losing.loss, resting) == ("drain", Loss.IN_FAULT, None)
