"""The checker of register workloads: every key is linearizable, and no acknowledged write is lost.

In a register workload, clients run put, get, compare-and-set and delete on a set of keys under faults. After the
cluster is healed (all faults are undone), each key is read once more; this is its final read. `register_model` checks
the recorded operations of each key. This module turns its findings into the result and the sections of the report.

A counterexample is a small subset of a key's operations that is still not linearizable. A `Witness` is the form in
which every checker reports a violation: one line of text, and the operations that show it.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import cache
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers import register_model as model
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS, Excuses, blame_machine
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.losses import destroyed_shards, find_rolled_back_writes
from tenfold.chaos.selftest.checkers.occasions import ADD_KILLS, NodeFaults
from tenfold.chaos.selftest.checkers.register_proofs import shrink_violation
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness, breaking, build_result
from tenfold.chaos.selftest.checkers.stability import CAMPAIGN
from tenfold.chaos.selftest.history import History, HistoryError, Operation, line_of_event

COUNTEREXAMPLES_MAX = 10
"""The report has a counterexample for at most this many keys, because shrinking one is slow."""
DURABLE_CLAIM = "every key is linearizable, and no acknowledged write was lost"
CACHE_CLAIM = "every key is linearizable, and none was lost without a crash, a pause or a partition"

DURABLE = Guarantee(
    "durable",
    "An acknowledged write is never lost.",
    "A write is acknowledged before a fault, and its key is read back after healing.",
    ADD_KILLS,
)
LINEARIZABLE = Guarantee(
    "linearizable",
    "A read sees every write that was acknowledged before it began, and only one of two conditional writes wins.",
    "A key that several clients write is read during or after a fault.",
    ADD_KILLS,
)
REGISTER_GUARANTEES = (DURABLE, LINEARIZABLE)


def check_registers(
    history: History,
    path: Path,
    *,
    missing_keys: Collection[str] | None = None,
    faults_abort_cas: bool = False,
    destroyed_keys: Collection[str] = (),
    has_blob_files: bool = False,
) -> CheckResult:
    """Check linearizability and durability of every key. Raises HistoryError if it is not a register history.

    A key without a successful final read makes the verdict `unknown`, unless it is among `missing_keys`. Those are
    the keys that a cache no longer holds. `faults_abort_cas` allows a service to refuse any compare-and-set during a
    fault or a change of leader, as Redis aborts a transaction whose WATCH it can no longer vouch for.

    `destroyed_keys` are known to have no data left, so that their acknowledged writes are lost. `has_blob_files` says
    that values are stored in the files of blobs, so that damage to those is an occasion.

    `path` is the file of the history. It is only named in the result.
    """
    try:
        by_key = model.group_by_key(history.operations)
        order = _check_order(history, by_key, missing_keys or (), faults_abort_cas=faults_abort_cas)
    except model.UncheckableHistory as error:
        raise HistoryError(line_of_event(error.event), str(error)) from None
    durability = model.check_durability(by_key)
    lost = _with_rollbacks(history, durability.lost, [by_key[finding.key] for finding in order.violations])
    wiped, unverified = _split_unread(history, [by_key[key] for key in durability.unread], missing_keys, destroyed_keys)
    losses = _describe_losses(lost, wiped, [by_key[key] for key in destroyed_keys])
    witnesses = [*breaking(DURABLE, losses), *order.witnesses]
    unanswered = [f"{operations[0].key}: no final read was answered" for operations in unverified]

    faults = NodeFaults(history, has_blob_files=has_blob_files)

    @cache
    def counterexamples() -> list[model.KeyFinding]:
        """Shrink the first violations. This is slow, so it happens only if a report is written."""
        return [shrink_violation(by_key[finding.key], finding) for finding in order.violations[:COUNTEREXAMPLES_MAX]]

    check = build_result(
        history,
        path,
        DURABLE_CLAIM if missing_keys is None else CACHE_CLAIM,
        acknowledged=durability.acknowledged,
        lost=len(losses),
        unverified=sum(len(_writes_not_lost(operations, lost)) for operations in unverified),
        keys=len(by_key),
        linearizable=order.is_linearizable if by_key else None,
        violations=witnesses,
        undecided=[*order.undecided, *unanswered],
        guarantees=[
            _assess_durability(history, faults, set(durability.unread), witnesses, unanswered),
            _assess_linearizability(history, faults, witnesses, order.undecided),
        ],
    )
    return replace(
        check,
        witnesses=lambda: [
            *breaking(DURABLE, losses[:1]),
            *breaking(LINEARIZABLE, map(_to_witness, counterexamples())),
            *breaking(DURABLE, losses[1:]),
            *breaking(LINEARIZABLE, order.refusals),
        ],
        lost_writes=[loss.operations[0] for loss in losses],
    )


class _Order(NamedTuple):
    """What the search for a linearization of each key has found."""

    violations: list[model.KeyFinding]
    refusals: list[Witness]
    """The compare-and-sets that were wrongly refused."""
    undecided: list[str]

    @property
    def is_linearizable(self) -> bool | None:
        if self.violations or self.refusals:
            return False
        return None if self.undecided else True

    @property
    def witnesses(self) -> Iterable[Witness]:
        contradictions = [Witness(f"key {finding.key}: {finding.reason}") for finding in self.violations]
        return breaking(LINEARIZABLE, contradictions, self.refusals)


def _check_order(
    history: History, by_key: Mapping[str, list[Operation]], missing_keys: Collection[str], *, faults_abort_cas: bool
) -> _Order:
    """Check that each key is linearizable. Raises UncheckableHistory."""
    findings = [model.check_key(operations) for operations in by_key.values()]
    violations = [finding for finding in findings if finding.verdict is Verdict.VIOLATION]
    undecided = [f"{finding.key}: {finding.reason}" for finding in findings if finding.verdict is Verdict.UNKNOWN]
    present = (operations for key, operations in by_key.items() if key not in missing_keys)
    refusals, undecided_refusals = _check_refusals(history, present, faults_abort_cas=faults_abort_cas)
    return _Order(violations, refusals, [*undecided, *undecided_refusals])


def _with_rollbacks(
    history: History, lost: Iterable[model.LostWrite], broken_keys: Iterable[list[Operation]]
) -> dict[int, model.LostWrite]:
    """Add the rolled-back writes of keys that are not linearizable to those that the final reads missed.

    The result is indexed by the invocation of each write, so that it has a write only once.
    """
    rollbacks = (find_rolled_back_writes(history, model.acknowledged_writes(operations)) for operations in broken_keys)
    return {loss.write.invoked: loss for loss in chain(lost, *rollbacks)}


def _split_unread(
    history: History,
    unread: Iterable[list[Operation]],
    missing_keys: Collection[str] | None,
    destroyed_keys: Collection[str],
) -> tuple[list[list[Operation]], list[list[Operation]]]:
    """Of the keys without a final read, return those whose shard was destroyed, and those whose fate is unknown."""
    is_cache = missing_keys is not None
    wiped_shards = set() if is_cache else destroyed_shards(history)
    explained_keys = {*(missing_keys or ()), *destroyed_keys}
    unexplained = [operations for operations in unread if operations[0].key not in explained_keys]
    wiped = [operations for operations in unexplained if operations[0].shard in wiped_shards]
    unverified = [operations for operations in unexplained if operations[0].shard not in wiped_shards]
    return wiped, unverified


def _check_refusals(
    history: History, keys: Iterable[list[Operation]], *, faults_abort_cas: bool
) -> tuple[list[Witness], list[str]]:
    """Return the compare-and-sets that were wrongly refused, and those that only the host's lag could excuse."""
    excuses = Excuses(history)
    refusals = []
    undecided = []
    for cas in chain.from_iterable(map(model.find_wrong_refusals, keys)):
        if faults_abort_cas and _has_changed_leader(history, cas):
            continue
        text = f"key {cas.key}: refused although its version was current: {model.describe(cas)}"
        if not (faults_abort_cas and excuses.with_all_lag.has_node_fault(Effect.DISRUPTS, cas.invoked_ns, cas.done_ns)):
            refusals.append(Witness(text, [cas]))
        elif not excuses.has_node_fault(Effect.DISRUPTS, cas.invoked_ns, cas.done_ns):
            undecided.append(blame_machine(text))
    return refusals, undecided


def _has_changed_leader(history: History, cas: Operation) -> bool:
    """Return whether a campaign that began during the request won its shard. A delayed report dates it late."""
    return any(
        cas.invoked_ns <= (event.occurred_ns or 0) <= cas.done_ns + SECOND_NS
        for event in history.cluster_events
        if (event.f, event.type, event.shard) == (CAMPAIGN, "ok", cas.shard)
    )


def _describe_losses(
    lost: Mapping[int, model.LostWrite], wiped: Iterable[list[Operation]], without_data: Iterable[list[Operation]]
) -> list[Witness]:
    """Return a witness for each lost write, whose first operation is that write.

    The other arguments have the operations of each key whose shard was destroyed, or whose last value has no data.
    """

    def witness(write: Operation, proof: Operation, reason: str = "") -> Witness:
        text = f"lost: {model.describe(write)}, key {write.key}{reason}"
        return Witness(text, (write, proof), headline="An acknowledged write was lost")

    losses = [witness(write, proof) for write, proof in lost.values()]
    for operations in wiped:
        reason = f"; no replica of shard {operations[0].shard} is left"
        losses += [witness(write, write, reason) for write in _writes_not_lost(operations, lost)]
    for operations in without_data:
        final_read = operations[-1]
        newest = max(model.acknowledged_writes(operations), key=lambda write: write.version or 0, default=final_read)
        losses.append(Witness(f"lost: no node has the data of {final_read.key}", (newest, final_read)))
    return losses


def _writes_not_lost(operations: list[Operation], lost: Mapping[int, model.LostWrite]) -> list[Operation]:
    """Return a key's acknowledged writes that are not in `lost`. Even an unread key may have rolled-back writes."""
    return [write for write in model.acknowledged_writes(operations) if write.invoked not in lost]


def _assess_durability(
    history: History, faults: NodeFaults, unread: set[str], witnesses: list[Witness], undecided: list[str]
) -> Assessment:
    count = faults.count_before(op for op in model.acknowledged_writes(history.operations) if op.key not in unread)
    return DURABLE.assess(
        count, f"{count:,} writes from before a fault were read back after {faults}", witnesses, undecided
    )


def _assess_linearizability(
    history: History, faults: NodeFaults, witnesses: list[Witness], undecided: list[str]
) -> Assessment:
    count = faults.count_after(operation for operation in history.operations if not operation.is_write)
    return LINEARIZABLE.assess(count, f"{count:,} reads during and after faults were current", witnesses, undecided)


def _to_witness(counterexample: model.KeyFinding) -> Witness:
    """Convert a counterexample to a witness, whose last operation is the one that no order explains."""
    proof = counterexample.operations
    # Shrinking keeps only the set of operations. Checking that set again tells which of them are to blame.
    culprits = model.check_key(proof).operations
    others = [operation for operation in proof if operation not in culprits]
    text = f"key {counterexample.key}: {counterexample.reason}"
    return Witness(text, [*others, *culprits], f"Key {counterexample.key} is not linearizable")
