"""Counts the occasions that most workloads share: operations before, during and after the faults that hit a node.

Only a fault that stops a node, cuts it off or destroys its files counts. A delay or a clock jump puts no data at risk.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.nemesis.catalog import has_effect, step_named
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.injected_faults import injected_faults
from tenfold.chaos.selftest.history import NEVER_NS, History, Operation

ADD_KILLS = "add --faults kill, or raise --duration"
"""The advice for a guarantee that needs such a fault."""

RISKS = Effect.TAKES_DOWN | Effect.STOPS_CLEANLY | Effect.LOSES_DATA


class NodeFaults:
    """The faults of a history that put data at risk. As a string, it reads like `4 kills and 1 pause`."""

    def __init__(self, history: History) -> None:
        self._events = [event for event in injected_faults(history.faults) if has_effect(event.f, RISKS)]
        self.first_ns = self._events[0].time if self._events else NEVER_NS
        self.last_ns = self._events[-1].time if self._events else -1

    def __str__(self) -> str:
        counts = Counter(step_named(event.f).noun for event in self._events)
        *others, last = [format_count(count, noun) for noun, count in counts.items()] or ["no fault"]
        return f"{', '.join(others)} and {last}" if others else last

    def __len__(self) -> int:
        return len(self._events)

    def count_before(self, operations: Iterable[Operation]) -> int:
        """Count the operations that had succeeded before a fault, so that their effect had to survive it."""
        return sum(operation.type == "ok" and operation.done_ns <= self.last_ns for operation in operations)

    def count_after(self, operations: Iterable[Operation]) -> int:
        """Count the operations that succeeded during or after a fault, so that they could have shown its damage."""
        return sum(operation.type == "ok" and operation.done_ns >= self.first_ns for operation in operations)
