"""Decides whether a fault explains a failure that a client saw.

A fault excuses a failure only if it has the right target and kind, and only from its injection until shortly after its
target has recovered. A grace time does not run while the test process lags, so a busy machine raises no false alarm.
That extension is limited. A failure that only more lag would excuse proves nothing either way, and is undecided.
"""

from __future__ import annotations

from collections.abc import Collection
from fnmatch import fnmatchcase
from functools import cached_property

from tenfold.chaos.nemesis.schedules.random import FAULTS_BY_KIND
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_fault_periods
from tenfold.chaos.selftest.checkers.leaders import DELAYING_FAULTS, lag_intervals
from tenfold.chaos.selftest.history import NEVER_NS, History
from tenfold.cluster.renamed import standard_fault_name

SECOND_NS = 1_000_000_000
LAG_ALLOWED_NS = 5 * SECOND_NS
"""How much lag may extend a grace time. The nodes may have kept running, and would have recovered in that time."""

# Faults of nodes, by their effect. The others, such as a clock jump or a damaged object file, excuse nothing.
CRASHES = frozenset({"kill", "refill", "pause", "pause-both"})
"""The node stops without notice. `refill` is its recovery from the loss of its disk."""
CLEAN_STOPS = frozenset({"roll", "remove"})
PARTITIONS = frozenset(map(standard_fault_name, FAULTS_BY_KIND["cut"]))
SLOWDOWNS = frozenset(map(standard_fault_name, (*DELAYING_FAULTS, "full", "lag")))
MOVES = frozenset({"add", "rebalance", "drain", "replicas"})
DISRUPTIONS = CRASHES | CLEAN_STOPS | PARTITIONS | SLOWDOWNS | MOVES


def blame_machine(problem: str) -> str:
    """Return the line for a problem that is undecided because the test process lagged."""
    return f"{problem}, but this machine was too busy to determine why"


class Excuses:
    """The faults of a history. Each may still be noticed for `grace_ns` after its target has recovered."""

    def __init__(self, history: History, grace_ns: int = SECOND_NS, lag_allowed_ns: int = LAG_ALLOWED_NS) -> None:
        self._history = history
        self._grace_ns = grace_ns
        self._lag_allowed_ns = lag_allowed_ns
        self._lags = lag_intervals(history)
        self._periods = [
            (period, self.deadline_ns(max(period.end_ns, period.recovered_ns), grace_ns))
            for period in find_fault_periods(history)
        ]

    @cached_property
    def with_all_lag(self) -> Excuses:
        """The same faults without the limit on lag. What only these excuse is undecided."""
        return Excuses(self._history, self._grace_ns, NEVER_NS)

    def deadline_ns(self, start_ns: int, duration_ns: int) -> int:
        """Return when the test process had run for `duration_ns` since `start_ns`, not counting the allowed lag."""
        deadline_ns = start_ns + duration_ns
        for lag in self._lags:
            if lag.start_ns >= deadline_ns:
                break
            deadline_ns += max(0, lag.end_ns - max(lag.start_ns, start_ns))
        return min(deadline_ns, start_ns + duration_ns + self._lag_allowed_ns)

    def has_node_fault(self, kinds: Collection[str], first_ns: int, last_ns: int, node: str | None = None) -> bool:
        """Return whether a fault of these kinds affected `node`, by default any node, within the interval."""
        return any(period.kind in kinds and node in (None, period.target) for period in self._during(first_ns, last_ns))

    def has_worker_fault(self, name_pattern: str, first_ns: int, last_ns: int) -> bool:
        """Return whether a fault affected a worker process, such as `holder-3` or `service-*`, within the interval."""
        return any(fnmatchcase(period.target, name_pattern) for period in self._during(first_ns, last_ns))

    def _during(self, first_ns: int, last_ns: int) -> list[FaultPeriod]:
        return [period for period, end_ns in self._periods if period.start_ns <= last_ns and first_ns <= end_ns]
