"""Counts the operations of a watcher. The same counts describe those in its history and those that it has dropped."""

from collections.abc import Iterator, Sequence

import msgspec

from tenfold.chaos.selftest.checkers.fault_periods import find_fault_periods
from tenfold.chaos.selftest.checkers.occasions import NodeFaults
from tenfold.chaos.selftest.history import History, Operation

PUT = "put"
GET = "get"
"""The write of an item, and a read of it. Each item is a register with one write, so its version is always 1."""
HOLD = "believe"
"""The time in which a worker relies on the lock. It is no request, but it counts as an acknowledged write."""
KILLED = "KILLED"
"""The `error` of a hold whose worker stopped without releasing the lock."""


class Totals(msgspec.Struct, frozen=True):
    """The counts of one service."""

    operations: int = 0
    acknowledged: int = 0
    failed: int = 0
    unknown: int = 0
    lost: int = 0
    survived: int = 0
    """The writes that were acknowledged before a fault hit a replica of their shard, and were read back after it."""
    killed_holders: int = 0

    def __add__(self, other: Totals) -> Totals:
        pairs = zip(msgspec.structs.astuple(self), msgspec.structs.astuple(other), strict=True)
        return Totals(*(own + others for own, others in pairs))


def count_totals(history: History) -> Totals:
    """Count the history of one service."""
    operations = history.operations
    faults = NodeFaults(history)
    earliest_start_ns = {fault.injected_ns: fault.start_ns for fault in find_fault_periods(history)}

    def has_met_fault(write: Operation, read: Operation) -> bool:
        """A fault began some time before the observer noticed it, and the write must be older than that."""
        return any(
            write.done_ns <= earliest_start_ns.get(noticed_ns, 0) and noticed_ns <= read.invoked_ns
            for noticed_ns in faults.times_ns(write.shard)
        )

    pairs = list(_pair_with_final_reads(operations))
    return Totals(
        operations=len(operations),
        acknowledged=sum(operation.f in (PUT, HOLD) and operation.type == "ok" for operation in operations),
        failed=sum(operation.type == "fail" for operation in operations),
        unknown=sum(operation.type == "info" for operation in operations),
        killed_holders=sum(operation.error == KILLED for operation in operations),
        lost=sum(read.value != write.value for write, read in pairs),
        survived=sum(read.value == write.value and has_met_fault(write, read) for write, read in pairs),
    )


def _pair_with_final_reads(operations: Sequence[Operation]) -> Iterator[tuple[Operation, Operation]]:
    reads = {read.key: read for read in operations if read.f == GET and read.final and read.type == "ok"}
    for write in operations:
        if write.f == PUT and write.type == "ok" and write.key in reads:
            yield write, reads[write.key]
