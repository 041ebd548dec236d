"""The checker of the `memcached` workload: items are linearizable, and are lost only through a fault.

An item is only in the memory of its shard's leader. It survives a planned change of leader, as in a rolling restart,
but not a crash, a pause or a partition. The workload stores too little for anything to be evicted.
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.excuses import Excuses, blame_machine
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.leaders import clip_intervals, lag_intervals
from tenfold.chaos.selftest.checkers.register import LINEARIZABLE, check_registers
from tenfold.chaos.selftest.checkers.register_model import group_by_key
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness, breaking
from tenfold.chaos.selftest.history import History, Operation
from tenfold.cluster.errors import Code

MISS = Code.CONDITION_FAILED
"""The error that the history records for an operation that did not find its item."""
STALL_NS = 500_000_000
"""If the test process stood still for this long, the nodes may have too, which has the effect of a pause."""

RETAINED = Guarantee(
    "retained",
    "An item is lost only through a kill, a pause or a partition.",
    "An item is found again after it was stored.",
)
GUARANTEES = (RETAINED, LINEARIZABLE)


def check_history(history: History, path: Path) -> CheckResult:
    """Check the items of a history, which was read from `path`. Raises HistoryError for another workload's."""
    misses = [operation for operation in history.operations if operation.error == MISS.name]
    written = {operation.key for operation in history.operations if operation.type == "ok" and operation.is_write}
    unwritten = {operation.key for operation in history.operations} - written
    check = check_registers(history, path, missing_keys=unwritten | {miss.key for miss in misses})
    excuses = Excuses(history)
    stalls = [lag for lag in lag_intervals(history) if lag.end_ns - lag.start_ns >= STALL_NS]
    losses = []
    undecided = []
    for last_seen, miss in _find_losses(history):
        if excuses.has_node_fault(Effect.STOPS | Effect.PARTITIONS, last_seen.invoked_ns, miss.done_ns):
            continue
        period = f"between {format_instant(last_seen.invoked_ns, 2)} and {format_instant(miss.done_ns, 2)}"
        text = f"item {miss.key} was lost {period}"
        span_ns = (last_seen.invoked_ns, miss.done_ns)
        if clip_intervals(stalls, *span_ns) or excuses.with_all_lag.has_node_fault(
            Effect.STOPS | Effect.PARTITIONS, *span_ns
        ):
            undecided.append(blame_machine(text))
        else:
            losses.append(Witness(f"{text}, although no node was killed, paused or partitioned", [last_seen, miss]))
    hits = sum(operation.type == "ok" and not operation.is_write for operation in history.operations)
    retained = RETAINED.assess(hits, f"{hits:,} reads found their item", breaking(RETAINED, losses), undecided)
    _, linearizable = check.guarantees  # A cache promises no durability.
    return replace(check.with_findings(losses, undecided, lost=len(losses)), guarantees=[retained, linearizable])


def _find_losses(history: History) -> Iterator[tuple[Operation, Operation]]:
    """Yield each item's first miss, after the last operation that had found the item or else the one that added it."""
    for operations in group_by_key(history.operations).values():
        misses = [operation for operation in operations if operation.error == MISS.name]
        if misses:
            miss = min(misses, key=lambda operation: operation.done_ns)
            hits = [op for op in operations if (op.type == "ok" or op.is_mismatch) and op.invoked_ns <= miss.done_ns]
            yield hits[-1] if hits else operations[0], miss
