"""The failures of a simulated run. Whatever finds a failure also states its kind.

The shrinker, which removes faults from a failing run, compares kinds to see whether two runs fail in the same way.
"""

from collections.abc import Callable, Iterable
from enum import StrEnum
from typing import NamedTuple


class FailureKind(StrEnum):
    """The rule that a run broke. `tenfold sim bugs --json` prints the values as `oracle`, so they do not change."""

    # Found by the oracles, which look inside the nodes.
    TWO_VOTES = "one vote a term"
    TWO_LEADERS = "one leader a term"
    TWO_LEASES = "one lease at a time"
    BROKEN_ACKNOWLEDGEMENT = "acknowledgements are kept"
    UNSAFE_COMMIT = "commits are safe"
    COMMIT_INDEX_DECREASED = "commit never goes back"
    INCOMPLETE_LEADER = "leader completeness"
    LOG_MISMATCH = "log matching"
    WRONG_ENTRY_APPLIED = "one entry an index"
    STATE_MISMATCH = "one digest at one index"
    OUTDATED_READ = "reads are recent"
    FALSE_REFUSAL = "definite failures are true"
    LOST_DURABLE_STATE = "durable is durable"
    FALSE_QUARANTINE = "no false alarm"
    ELECTED_WITHOUT_MAJORITY = "majorities of both lists"
    DISJOINT_MAJORITIES = "majorities meet"
    TOO_FEW_VOTERS = "enough voters"
    MEMBERSHIP_MISMATCH = "one membership"
    TOO_FEW_CURRENT_COPIES = "good copies"
    LOWERED_REDUNDANCY = "housekeeping keeps redundancy"
    DISRUPTIVE_REPLICA = "no disturbance"
    DIVERGED_STANDBY = "standbys have a prefix"
    UNAVAILABLE = "a majority answers"
    DEPOSED_LEADER = "healthy leaders stay"

    # Found in what the clients observed.
    LOST_WRITE = "durability"
    NOT_LINEARIZABLE = "linearizability"
    WRONG_COUNTER = "counters"
    WRONG_EXPIRY = "expiry"
    PARTIAL_WRITE = "whole commands"
    WRONG_WATCH = "watch"
    WRONG_STALENESS = "age of stale reads"
    TWO_ANSWERS = "one answer a sequence"
    WRONG_BALANCE = "sums of accounts"
    NOT_ISOLATED = "isolation"
    BROKEN_LOCK = "laws of locks"
    WRONG_DELIVERY = "handing over"
    NOT_EXACTLY_ONCE = "exactly once"
    DIFFERS_FROM_TWIN = "fault transparency"
    BROKEN_SCENARIO = "scenarios"
    FAILED_ASSERTION = "assertions of the workload"
    WORKLOAD_ERROR = "errors of the workload"
    """A workload file raised an unexpected exception. The verdict is unknown."""
    UNDECIDED = "undecided"
    """A question that the history cannot answer."""

    # Found in the run as a whole.
    NO_CONVERGENCE = "convergence"
    STANDSTILL = "time passes"
    NODE_EXITED = "assertions of the product"
    NODE_EXCEPTION = "no unexpected exception"
    HARNESS = "errors of the simulator"
    """A task or a callback of the simulator itself raised an exception. The verdict is crash."""
    INVARIANT = "invariants"
    """An assertion of `check_invariants` failed, a task raised an exception, or no other kind applies."""

    def failures(self, texts: Iterable[str]) -> list[Failure]:
        """Return a failure of this kind for each description."""
        return [Failure(self, text) for text in texts]


class Failure(NamedTuple):
    kind: FailureKind
    text: str
    line: str = ""
    """The line of a workload file at which it occurred."""
    guarantee: str = ""
    """The guarantee of the scenario that found it."""


ReportViolation = Callable[[FailureKind, str], None]
"""Records a violated invariant with its description."""


def deciding_kind(failures: Iterable[Failure]) -> FailureKind | None:
    """Return the kind of the first failure that is more than an open question, if there is one."""
    return next((failure.kind for failure in failures if failure.kind is not FailureKind.UNDECIDED), None)
