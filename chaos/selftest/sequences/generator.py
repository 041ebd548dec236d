"""Draws the steps of a sequence, one at a time, so that each can follow from the faults that came before it.

A *round* is the steps between two waits for a fault. Each sequence enables a random subset of its table's operations,
and some rounds only drain. Otherwise objects would rarely be empty or large (Groce et al., "Swarm Testing", ISSTA
2012). Of a few candidates for each step, the one with the rarest order wins; see `orders.py`.

A node recognises a retry by state that no read returns. A sequence therefore retries its writes whenever that state may
have been lost: after a fault, and after steps that have removed data. Likewise, a read may return an object's settings
although the node no longer applies them. After a fault, a sequence therefore often takes its table's *routine* step.
"""

from collections.abc import Callable, Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

from tenfold.chaos.selftest.sequences.dice import Dice, Maybe
from tenfold.chaos.selftest.sequences.orders import FAULT, Order, OrderCounts, orders_of_repetition, orders_of_step
from tenfold.chaos.selftest.sequences.specified_table import SpecifiedTable
from tenfold.chaos.selftest.sequences.steps import RETRY, Loss, Step
from tenfold.chaos.selftest.sequences.table import Operation, Role, Table

ENABLED_SHARES = (0.25, 0.5, 1.0)
STEPS_PER_ROUND = (2, 12)
DRAINING_SHARE = 0.2
RESTING_SHARE = 0.1
"""The share of rounds without a step, so that a state meets several faults."""
CANDIDATES = 3
"""More would override the weights, which keep the operations rare that delete everything."""
REPEATED_SHARE = 0.1
"""The share of candidates that repeat an earlier write on both sides."""
LOSS_SHARE = 0.08
LOSS_IN_FAULT_SHARE = 0.4
"""The share of rounds whose last reply is held back until the next fault, so that a new leader gets the retry."""
RETRY_AFTER_DRAINING_SHARE = 0.3
EARLY_ENDING_SHARE = 0.5
ROUTINE_SHARE = 0.6
"""The share of faults that the routine step follows. It may store data again, which the other steps should not find."""


class BeforeFault(StrEnum):
    """What a sequence does just before a fault that is announced. The sequences of a table take these in turn."""

    EMPTIES = "empties"
    LOSES_REPLY = "loses a reply"
    RESTS = "rests"


class Candidate(NamedTuple):
    step: Step
    orders: list[Order]


class StepGenerator:
    """The steps of one sequence. `can_retry` returns whether it has a write that `Table.retry` would repeat."""

    def __init__(self, table: type[Table], dice: Dice, counts: OrderCounts, can_retry: Callable[[], bool]) -> None:
        self._table = table
        self._dice = dice
        self._counts = counts
        self._can_retry = can_retry
        self._operations = table.operations()
        possible = [operation for operation in self._operations.values() if operation.is_possible(dice.conditions)]
        self._draining = [operation for operation in possible if operation.role is Role.DRAINS]
        filler = self._choose([operation for operation in possible if operation.role is Role.FILLS])
        share = dice.choice(ENABLED_SHARES)
        self._enabled = [operation for operation in possible if operation is filler or dice.random() < share]
        self._opening = [*(self._operations[name] for name in table.opening), filler]
        self._trail: list[str] = []
        self._writes: dict[int, Step] = {}  # by their position in the trail
        self._is_retry_due = False
        self._routine = self._operations.get(table.routine)
        self._is_routine_due = False

    def note_fault(self) -> None:
        self._is_retry_due = True
        self._is_routine_due = self._routine is not None and self._dice.random() < ROUTINE_SHARE
        if FAULT not in self._trail[-1:]:
            self._trail.append(FAULT)

    def draw_round(self) -> Iterator[Step]:
        """Yield the steps of the next round. Each must have run before the next is drawn."""
        dice = self._dice
        if not self._opening and dice.random() < RESTING_SHARE:
            return
        while self._opening:
            yield self._draw([self._opening.pop(0)], self._draw_loss(is_last=False))
        only_drains = dice.random() < DRAINING_SHARE
        for remaining in reversed(range(dice.randint(*STEPS_PER_ROUND))):
            yield from self._retry_if_due()
            yield from self._take_routine_if_due()
            loss = self._draw_loss(is_last=not remaining)
            yield self._draw(self._draining if only_drains else self._enabled, loss, may_repeat=not only_drains)

    def draw_before_fault(self) -> Step | None:
        """Return the step, if any, for the moment before a fault. It may interrupt a round.

        One kind of step leaves a write that the client retries at the next leader. The other removes all data, so
        that the next leader has nothing by which it could recognise the retries that follow the fault.
        """
        if self._opening:
            return None
        is_possible = {
            BeforeFault.EMPTIES: bool(self._table.emptying) and self._can_retry(),
            BeforeFault.LOSES_REPLY: self._table.uses_native_requests,
            BeforeFault.RESTS: True,
        }
        orders = [(kind, FAULT) for kind in BeforeFault if is_possible[kind]]
        rarest = min(orders, key=lambda order: self._counts.of_rarest([order]))
        self._counts.add([rarest])
        match rarest[0]:
            case BeforeFault.EMPTIES:
                return self._draw([self._operations[self._table.emptying]], Loss.NONE)
            case BeforeFault.LOSES_REPLY:
                return self._draw([entry for entry in self._enabled if entry.role is not Role.READS], Loss.IN_FAULT)
        return None

    def draw_timer(self, seconds: float) -> Step | None:
        """Return a step that starts one of the table's timers, if it has any."""
        if self._opening or not issubclass(self._table, SpecifiedTable) or not self._table.timed:
            return None
        timed = self._operations[self._dice.choice(self._table.timed)]
        if not timed.is_possible(self._dice.conditions):
            return None
        return self._draw([timed._replace(arguments={**timed.arguments, "seconds": lambda dice: seconds})], Loss.NONE)

    def ends_early(self) -> bool:
        """Draw whether the ending directly follows the last fault. Further rounds may delete what it would retry."""
        return self._can_retry() and self._dice.random() < EARLY_ENDING_SHARE

    def draw_ending(self) -> Iterator[Step]:
        """Yield each operation that removes data, and then a retry of the writes that have stored it.

        The rare operations come last, because they delete everything, and may leave nothing to retry.
        """
        for operation in sorted(self._draining, key=lambda operation: -operation.weight):
            if self._can_retry():
                yield self._draw([operation], Loss.NONE)
                self._is_retry_due = True
                yield from self._retry_if_due()

    def _retry_if_due(self) -> Iterator[Step]:
        is_due, self._is_retry_due = self._is_retry_due, False
        if is_due and self._can_retry():
            yield Step(RETRY)

    def _take_routine_if_due(self) -> Iterator[Step]:
        """It gets no optional argument, since that would override a setting."""
        is_due, self._is_routine_due = self._is_routine_due, False
        if is_due and (routine := self._routine):
            required = {name: source for name, source in routine.arguments.items() if not isinstance(source, Maybe)}
            yield self._draw([routine._replace(arguments=required)], Loss.NONE)

    def _draw_loss(self, *, is_last: bool) -> Loss:
        loss, share = (Loss.IN_FAULT, LOSS_IN_FAULT_SHARE) if is_last else (Loss.AT_ONCE, LOSS_SHARE)
        return loss if self._table.uses_native_requests and self._dice.random() < share else Loss.NONE

    def _draw(self, operations: Sequence[Operation], loss: Loss, *, may_repeat: bool = False) -> Step:
        candidates = [self._draw_candidate(operations, loss, may_repeat) for _ in range(CANDIDATES)]
        step, orders = min(candidates, key=lambda candidate: self._counts.of_rarest(candidate.orders))
        self._counts.add(orders)
        role = self._operations[step.operation].role
        if role is not Role.READS:
            self._writes[len(self._trail)] = Step(step.operation, step.arguments)
            self._trail.append(step.operation)
        if role is Role.DRAINS and self._dice.random() < RETRY_AFTER_DRAINING_SHARE:
            self._is_retry_due = True
        return step

    def _draw_candidate(self, operations: Sequence[Operation], loss: Loss, may_repeat: bool) -> Candidate:
        dice = self._dice
        if may_repeat and loss is Loss.NONE and dice.random() < REPEATED_SHARE:
            position = dice.choice(list(self._writes))
            return Candidate(self._writes[position], list(orders_of_repetition(self._trail, position)))
        operation = self._choose(operations)
        arguments = dice.arguments(operation.arguments)
        step = Step(operation.name, arguments, Loss.NONE if operation.role is Role.READS else loss)
        return Candidate(step, list(orders_of_step(self._trail, step)))

    def _choose(self, operations: Sequence[Operation]) -> Operation:
        return self._dice.choices(operations, [operation.weight for operation in operations])[0]
