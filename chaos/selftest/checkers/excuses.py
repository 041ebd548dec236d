"""Decides whether a fault explains a failure that a client saw.

A fault excuses a failure only if it has the right target and effect, and only from its injection until shortly after
its target recovered. A grace time does not run while the test process lags, so a busy machine raises no false alarm.
That extension is limited. A failure that only more lag would excuse proves nothing either way, and is undecided.
"""

from fnmatch import fnmatchcase
from functools import cached_property

from tenfold.chaos.nemesis.catalog import has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_fault_periods
from tenfold.chaos.selftest.checkers.fault_reach import damages_only_blobs
from tenfold.chaos.selftest.checkers.leaders import lag_intervals
from tenfold.chaos.selftest.history import NEVER_NS, History

SECOND_NS = 1_000_000_000
LAG_ALLOWED_NS = 5 * SECOND_NS
"""How much lag may extend a grace time. The nodes may have kept running, and would have recovered in that time."""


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

    @cached_property
    def _faulty_nodes(self) -> set[str]:
        """The targets that are nodes. Their steps without an effect, such as the wait for a repair, prolong a fault."""
        return {period.target for period, _ in self._periods if period.step.effects}

    def has_any_node_fault(self, first_ns: int, last_ns: int) -> bool:
        """Return whether any fault affected a node within the interval."""
        return any(period.target in self._faulty_nodes for period in self._during(first_ns, last_ns))

    def has_any_worker_fault(self, first_ns: int, last_ns: int) -> bool:
        """Return whether any fault affected a worker process within the interval."""
        return any(period.target not in self._faulty_nodes for period in self._during(first_ns, last_ns))

    def has_node_fault(self, effects: Effect, first_ns: int, last_ns: int, node: str | None = None) -> bool:
        """Return whether a fault with any of these effects hit `node`, by default any node, within the interval."""
        return any(
            period.step.effects & effects and node in (None, period.target)
            for period in self._during(first_ns, last_ns)
        )

    def is_damaged(self, node: str, first_ns: int, last_ns: int, *, counts_blob_files: bool) -> bool:
        """Return whether a fault had damaged the node's files within the interval, and they were not yet repaired.

        Damage may be recorded after the kill with which it began, and a step without an effect waits for its repair.
        """
        began_ns, is_damage = 0, False
        for period, end_ns in self._periods:
            if period.target != node:
                continue
            step = period.step
            began_ns = period.start_ns if step.noun else began_ns
            if step.effects:
                is_damage = Effect.DAMAGES_FILES in step.effects and (counts_blob_files or not damages_only_blobs(step))
            if is_damage and began_ns <= last_ns and first_ns <= end_ns:
                return True
        return False

    def were_all_nodes_killed(self, time_ns: int) -> bool:
        """Return whether no node ran at that time, or at most the grace time earlier."""
        periods = [period for period, _ in self._periods if period.start_ns <= time_ns]
        # A node accepts connections as soon as it has restarted, so the time until it has caught up does not count.
        killed = {
            period.target
            for period in periods
            if period.step.effects & Effect.KILLS and time_ns <= self.deadline_ns(period.end_ns, self._grace_ns)
        }
        members = self._members_at(time_ns)
        return members is not None and killed >= members

    def _members_at(self, time_ns: int) -> set[str] | None:
        """Return the nodes of the cluster at that time, or None if the history does not name them all.

        The header names the first nodes. The nodes of an `add` step are named by the next step that moves replicas.
        """
        first_nodes = self._history.header.cluster.get("nodes")
        if not first_nodes or not isinstance(first_nodes, list):
            return None
        members = set(first_nodes)
        has_unnamed_nodes = False
        for event in self._history.faults:
            if event.time > time_ns or event.node is None:
                continue
            if event.f == "add":
                has_unnamed_nodes = True
            elif has_unnamed_nodes and has_effect(event.f, Effect.MOVES_REPLICAS):
                members.update(event.node.split(", "))
                has_unnamed_nodes = False
            elif event.f == "remove" and event.type == "ok":
                members.discard(event.node)
        return None if has_unnamed_nodes else members

    def has_worker_fault(self, name_pattern: str, first_ns: int, last_ns: int) -> bool:
        """Return whether a fault affected a worker process, such as `holder-3` or `service-*`, within the interval."""
        return any(fnmatchcase(period.target, name_pattern) for period in self._during(first_ns, last_ns))

    def _during(self, first_ns: int, last_ns: int) -> list[FaultPeriod]:
        return [period for period, end_ns in self._periods if period.start_ns <= last_ns and first_ns <= end_ns]
