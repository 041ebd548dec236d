"""Draws the steps of a sequence.

A *round* is the steps between two faults. Each sequence enables a random subset of its table's operations, and some
rounds only drain. Otherwise objects would rarely be empty or large (Groce et al., "Swarm Testing", ISSTA 2012).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tenfold.chaos.selftest.sequences.dice import Dice
from tenfold.chaos.selftest.sequences.steps import Loss, Step
from tenfold.chaos.selftest.sequences.table import Operation, Role, Table

ENABLED_SHARES = (0.25, 0.5, 1.0)
STEPS_PER_ROUND = (2, 12)
DRAINING_SHARE = 0.2
RESTING_SHARE = 0.1
"""The share of rounds without a step, so that a state meets several faults."""
REPEATED_SHARE = 0.1
"""The share of steps that repeat an earlier one on both sides."""
LOSS_SHARE = 0.08


def draw_rounds(table: type[Table], dice: Dice) -> Iterator[list[Step]]:
    """Yield the rounds of one sequence, without end."""
    by_name = table.operations()
    possible = [operation for operation in by_name.values() if operation.is_possible(dice.conditions)]
    draining = [operation for operation in possible if operation.role is Role.DRAINS]
    filler = _choose(dice, [operation for operation in possible if operation.role is Role.FILLS])
    share = dice.choice(ENABLED_SHARES)
    enabled = [operation for operation in possible if operation is filler or dice.random() < share]
    earlier: list[Step] = []

    def draw_step(operation: Operation, loss: Loss) -> Step:
        can_lose_reply = table.uses_native_requests and operation.role is not Role.READS
        loses_reply = can_lose_reply and dice.random() < LOSS_SHARE
        earlier.append(Step(operation.name, dice.arguments(operation.arguments)))
        return Step(operation.name, earlier[-1].arguments, loss if loses_reply else Loss.NONE)

    steps = [draw_step(operation, Loss.AT_ONCE) for operation in (*map(by_name.__getitem__, table.opening), filler)]
    while True:
        only_drains = dice.random() < DRAINING_SHARE
        for remaining in reversed(range(dice.randint(*STEPS_PER_ROUND))):
            if not only_drains and dice.random() < REPEATED_SHARE:
                steps.append(dice.choice(earlier))
            else:
                operation = _choose(dice, draining if only_drains else enabled)
                steps.append(draw_step(operation, Loss.AT_ONCE if remaining else Loss.IN_FAULT))
        yield steps
        steps = []
        if dice.random() < RESTING_SHARE:
            yield []


def _choose(dice: Dice, operations: Sequence[Operation]) -> Operation:
    return dice.choices(operations, [operation.weight for operation in operations])[0]
