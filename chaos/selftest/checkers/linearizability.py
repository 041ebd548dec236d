"""Decide linearizability: is there one order of the operations that respects real time and explains every response?

The algorithm is Wing and Gong's backtracking search ("Testing and Verifying Concurrent Objects", 1993) with Lowe's
improvements ("Testing for Linearizability", 2017): the history is a doubly linked list of call and return entries, and
a cache skips every configuration (set of linearized operations, state) that was already tried.

An operation of unknown outcome is *optional*, and stays a candidate for the rest of the history. Each one could double
the search, so they are tried last, and a configuration is also skipped if it was tried with a subset of its optional
operations: that attempt had all the same choices left.

The object under test is given as a step function. Linearizability is local (Herlihy and Wing, 1990), so callers check
each key separately. The search is iterative and has a step limit. Beyond it the verdict is `unknown`, never a pass.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from tenfold.chaos.base.verdicts import Verdict

STEPS_MAX = 3_000_000
"""The number of candidate operations that the search tries for one object before it gives up."""
COMPARISONS_PER_STEP = 16
"""Comparing this many sets of optional operations counts as a step, so that the limit also bounds the time."""


class Interval(NamedTuple):
    """When an operation was called and when it returned, as positions in the total order of events."""

    called: int
    returned: int | None
    """None for an unknown outcome: the operation may take effect at any time after its call, or never."""
    follows: int | None = None
    """For an optional operation: an earlier one with the same effect, which might as well be used first."""
    is_repeatable: bool = False
    """Whether this optional operation stays a candidate after its use. That is cheaper if `step` rules out a repeat."""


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
    operation; no state may be None. After `steps_max` steps, the search gives up with the verdict `unknown`.
    """
    entries = _EntryList(intervals)
    tried: dict[tuple[int, Hashable], list[int]] = {}  # the sets of optional operations of each configuration
    stack: list[tuple[int, _Configuration, Iterator[int]]] = []  # each linearized operation, and what preceded it
    current = _Configuration(required=0, optional=0, state=initial)
    candidates = entries.candidates(current.optional)
    steps = 0
    while entries.returns_left:
        operation = next(candidates, None)
        if operation is None:
            if not stack:
                return SearchResult(Verdict.VIOLATION, steps, entries.furthest_blocked)
            undone, current, candidates = stack.pop()
            entries.restore(undone)
            continue
        steps += 1
        if steps > steps_max:
            return SearchResult(Verdict.UNKNOWN, steps, None)
        state = step(current.state, operation)
        if state is None:
            continue
        following = current.after(operation, intervals[operation], state)
        optional_sets = tried.setdefault((following.required, state), [])
        steps += len(optional_sets) // COMPARISONS_PER_STEP
        if any(used & following.optional == used for used in optional_sets):
            continue
        optional_sets.append(following.optional)
        stack.append((operation, current, candidates))
        entries.lift(operation)
        current = following
        candidates = entries.candidates(current.optional)
    return SearchResult(Verdict.OK, steps, None)


class _Configuration(NamedTuple):
    """The linearized operations that returned and those that are optional, as bit sets, and the state after them."""

    required: int
    optional: int
    state: Hashable

    def after(self, operation: int, interval: Interval, state: Hashable) -> _Configuration:
        if interval.returned is not None:
            return _Configuration(self.required | 1 << operation, self.optional, state)
        optional = self.optional if interval.is_repeatable else self.optional | 1 << operation
        return _Configuration(self.required, optional, state)


class _EntryList:
    """The calls and returns of the operations not yet linearized, as a doubly linked list in the order of time.

    Entry 2i is the call of operation i, and 2i + 1 is its return. Two more entries are sentinels at the ends of the
    list. Optional operations are kept apart. `returns_left` counts the returns that are still in the list, and
    `furthest_blocked` is the operation with the latest return that the search has run into.
    """

    def __init__(self, intervals: Sequence[Interval]) -> None:
        self._intervals = intervals
        self._optional: list[int] = []
        self._times: dict[int, int] = {}  # by entry
        for operation, interval in enumerate(intervals):
            if interval.returned is None:
                self._optional.append(operation)
            else:
                assert interval.called < interval.returned, "an operation returns after its call"
                self._times |= {2 * operation: interval.called, 2 * operation + 1: interval.returned}
        # A repeatable operation uses nothing up, so its configurations make the most others unnecessary.
        self._optional.sort(key=lambda operation: not intervals[operation].is_repeatable)
        self.returns_left = len(intervals) - len(self._optional)
        self.furthest_blocked: int | None = None
        self._head = 2 * len(intervals)
        tail = self._head + 1
        self._next = [-1] * (tail + 1)  # -1 stays only in links that are never followed
        self._previous = [-1] * (tail + 1)
        for before, after in pairwise([self._head, *sorted(self._times, key=self._times.__getitem__), tail]):
            self._next[before] = after
            self._previous[after] = before

    def candidates(self, used_optional: int) -> Iterator[int]:
        """Yield the operations that may come next: those that were called before the first return in the list.

        Whatever is lifted after a yield must be restored before the next.
        """
        entry = self._next[self._head]
        while entry % 2 == 0:
            yield entry // 2
            entry = self._next[entry]
        first_return = self._times[entry]
        if self.furthest_blocked is None or first_return > self._times[2 * self.furthest_blocked + 1]:
            self.furthest_blocked = entry // 2
        for operation in self._optional:
            interval = self._intervals[operation]
            is_available = interval.called <= first_return and not used_optional >> operation & 1
            if is_available and (interval.follows is None or used_optional >> interval.follows & 1):
                yield operation

    def lift(self, operation: int) -> None:
        """Remove the entries of an operation. They keep their own links, so that they can be restored."""
        if self._intervals[operation].returned is not None:
            for entry in (2 * operation, 2 * operation + 1):
                self._next[self._previous[entry]] = self._next[entry]
                self._previous[self._next[entry]] = self._previous[entry]
            self.returns_left -= 1

    def restore(self, operation: int) -> None:
        """Put back the entries of `operation`, which must be the most recently lifted one that is still out."""
        if self._intervals[operation].returned is not None:
            for entry in (2 * operation + 1, 2 * operation):
                self._next[self._previous[entry]] = entry
                self._previous[self._next[entry]] = entry
            self.returns_left += 1
