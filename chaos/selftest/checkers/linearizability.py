"""Decide linearizability: is there one order of the operations that respects real time and explains every response?

The algorithm is Wing and Gong's backtracking search ("Testing and Verifying Concurrent Objects", 1993) with Lowe's
improvements ("Testing for Linearizability", 2017): the history is a doubly linked list of call and return entries, and
a cache skips every configuration (set of linearized operations, state) that was already tried.

The object under test is given as a step function. Linearizability is local (Herlihy and Wing, 1990), so callers check
each key separately. The search is iterative and has a step limit. Beyond it the verdict is `unknown`, never a pass.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from itertools import pairwise
from typing import NamedTuple

from tenfold.chaos.base.verdicts import Verdict

STEPS_MAX = 3_000_000
"""The number of candidate operations that the search tries for one object before it gives up."""


class Interval(NamedTuple):
    """When an operation was called and when it returned, as positions in the total order of events."""

    called: int
    returned: int | None
    """None for an unknown outcome: the operation may take effect at any time after its call, or never."""


class SearchResult(NamedTuple):
    """The verdict of a search and the number of steps that it took."""

    verdict: Verdict
    steps: int
    blocked: int | None
    """On a violation, the operation whose return no order got past. The history up to there is not linearizable."""


Step = Callable[[Hashable, int], Hashable | None]
"""Applies the operation with this index to a state. Returns the new state, or None if the response contradicts it."""


def find_linearization(
    intervals: Sequence[Interval], step: Step, initial: Hashable, steps_max: int = STEPS_MAX
) -> SearchResult:
    """Search for an order that `step` accepts. It must contain all operations that returned, and may contain others.

    Operations are identified by their index in `intervals`. `initial` is the state of the object before the first
    operation; no state may be None. After `steps_max` calls of `step`, the search gives up with the verdict `unknown`.

    The loop runs up to millions of times, so it stays in one function.
    """
    entries = _EntryList(intervals)
    next_entry = entries.next
    tried: set[tuple[int, Hashable]] = set()
    stack: list[tuple[int, Hashable]] = []  # the linearized operations, each with the state before it
    state = initial
    linearized = 0  # a bit set of operations
    steps = 0
    furthest_return = -1  # the position of the latest return that forced the search to backtrack
    blocked = None
    entry = next_entry[entries.head]
    while entries.returns_left:
        operation, is_return = divmod(entry, 2)  # `_EntryList` explains how entries are numbered
        if is_return:  # an operation returns before it was linearized, so backtrack
            returned = intervals[operation].returned
            assert returned is not None
            if returned > furthest_return:
                furthest_return = returned
                blocked = operation
            if not stack:
                return SearchResult(Verdict.VIOLATION, steps, blocked)
            undone, state = stack.pop()
            linearized ^= 1 << undone
            entries.restore(undone)
            call_of_undone = 2 * undone
            entry = next_entry[call_of_undone]
            continue
        steps += 1
        if steps > steps_max:
            return SearchResult(Verdict.UNKNOWN, steps, None)
        next_state = step(state, operation)
        if next_state is not None:
            configuration = (linearized | (1 << operation), next_state)
            if configuration not in tried:
                tried.add(configuration)
                stack.append((operation, state))
                linearized, state = configuration
                entries.lift(operation)
                entry = next_entry[entries.head]
                continue
        entry = next_entry[entry]
    return SearchResult(Verdict.OK, steps, None)


class _EntryList:
    """The calls and returns of the operations not yet linearized, as a doubly linked list in the order of time.

    Entry 2i is the call of operation i, and 2i + 1 is its return. An operation of unknown outcome has no return.
    Two more entries are sentinels at the ends of the list, of which `head` is the first. `next[entry]` is the entry
    that follows `entry`, and `returns_left` counts the returns that are still in the list.
    """

    def __init__(self, intervals: Sequence[Interval]) -> None:
        timed_entries = []
        for operation, (called, returned) in enumerate(intervals):
            timed_entries.append((called, 2 * operation))
            if returned is not None:
                assert called < returned, "an operation returns after its call"
                timed_entries.append((returned, 2 * operation + 1))
        timed_entries.sort()
        self._has_return = [interval.returned is not None for interval in intervals]
        self.returns_left = sum(self._has_return)
        self.head = 2 * len(intervals)
        tail = self.head + 1
        self.next = [-1] * (tail + 1)  # -1 stays only in links that are never followed
        self._previous = [-1] * (tail + 1)
        for before, after in pairwise([self.head, *(entry for _, entry in timed_entries), tail]):
            self.next[before] = after
            self._previous[after] = before

    def lift(self, operation: int) -> None:
        """Remove the entries of an operation."""
        self._unlink(2 * operation)
        if self._has_return[operation]:
            self._unlink(2 * operation + 1)
            self.returns_left -= 1

    def restore(self, operation: int) -> None:
        """Put back the entries of `operation`, which must be the most recently lifted one that is still out."""
        if self._has_return[operation]:
            self._relink(2 * operation + 1)
            self.returns_left += 1
        self._relink(2 * operation)

    def _unlink(self, entry: int) -> None:
        """Remove `entry` from the list. It keeps its own links, so that it can be restored."""
        before = self._previous[entry]
        after = self.next[entry]
        self.next[before] = after
        self._previous[after] = before

    def _relink(self, entry: int) -> None:
        """Put an entry back. It still points to its former neighbours."""
        self.next[self._previous[entry]] = entry
        self._previous[self.next[entry]] = entry
