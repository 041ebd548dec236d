"""The checker of the racing writers: no read returns a value that had been replaced before the read began.

Values are unique, so a read names its write. A write is *established* once it is acknowledged or has been read. It is
*replaced* by any operation that begins after that and writes or reads something else. A miss stands for any delete, or
for the key's initial state. A write of unknown outcome may take effect at any later time. The same rules hold
whether an operation has used the native protocol or that of Redis.

Two kinds of database promise less:

- One that is only in memory may miss at any time, so its misses are ignored.
- A write-back database may lose its latest writes, and its store lags behind. Only a put that has reached the store
  replaces a value there.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice, pairwise
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.occasions import ANY_EFFECT, NodeFaults
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness, breaking, build_result
from tenfold.chaos.selftest.history import NEVER_NS, History, Operation
from tenfold.chaos.selftest.services.cache.races.databases import (
    CACHE_GET,
    CACHE_PUT,
    CACHE_PUTS,
    CACHE_READS,
    DELETES,
    IN_TRANSACTION,
    NATIVE_FORMS,
    PUTS,
    READS,
    STORE_GET,
    STORE_PUT,
    STORE_WRITES,
    WRITE_BACK_S_MAX,
    mode_of,
)

CURRENT = Guarantee(
    "current",
    "A database in memory may forget a value, a durable one may not. Neither returns an overwritten or deleted one.",
    "A key that was overwritten before a fault is read after it.",
    advice="use --faults kill, on a temporary cluster with small limits",
    bug="cache-ignores-overwrites",
    service="cache",
)
COHERENT = Guarantee(
    "coherent",
    "A write-through or write-around database and its store agree on the order of a key's writes.",
    "A key is written through the cache and in the store at once. It is read meanwhile, and then from both.",
    bug="cache-keeps-stale-copies",
    service="cache",
)
WRITES_BACK = Guarantee(
    "writes-back",
    "A write-back database stores its writes, and never over a newer value in the store.",
    "A value that was written to the cache is read from the store, which has writers of its own.",
    advice="raise --duration, on a temporary cluster with small limits",
    bug="cache-never-writes-back",
    service="cache",
)
GUARANTEES = (CURRENT, COHERENT, WRITES_BACK)
GUARANTEE_BY_MODE = {"none": CURRENT, "durable": CURRENT, "through": COHERENT, "around": COHERENT, "back": WRITES_BACK}
EVIDENCE = {
    CURRENT: "{:,} reads after a fault returned no replaced value",
    COHERENT: "the cache and its store agreed after {:,} races",
    WRITES_BACK: "{:,} values were written back, none over a newer one",
}


class _Proof(NamedTuple):
    """The key had the value of `operation` at some time between `since_ns` and that operation's end."""

    since_ns: int
    operation: Operation


def check_races(history: History, path: Path) -> CheckResult:
    """Check a history of the racing writers."""
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        by_key[operation.key].append(operation)
    faults = NodeFaults(history, ANY_EFFECT)
    witnesses: list[Witness] = []
    occasions: defaultdict[Guarantee, int] = defaultdict(int)
    reads_in_flight = 0
    for key, operations in by_key.items():
        guarantee = GUARANTEE_BY_MODE[mode_of(key)]
        witnesses += breaking(guarantee, islice(_Key(operations).find_wrong_reads(), 1))
        succeeded = [operation for operation in operations if operation.type == "ok"]
        if guarantee is CURRENT:
            occasions[guarantee] += _count_reads_after_faults(succeeded, faults)
        elif guarantee is COHERENT:
            occasions[guarantee] += _count_races(succeeded)
            reads_in_flight += _count_reads_during_store_writes(succeeded)
        else:
            occasions[guarantee] += len(_values(succeeded, *CACHE_PUTS) & _values(succeeded, STORE_GET))
            witnesses += breaking(guarantee, _find_unwritten(succeeded))
    evidence = {guarantee: text.format(occasions[guarantee]) for guarantee, text in EVIDENCE.items()}
    if reads_in_flight:
        evidence[COHERENT] += f", and in {format_count(reads_in_flight, 'read')} during a write to the store"
    return build_result(
        history,
        path,
        "the cache returned no overwritten or deleted value",
        acknowledged=sum(operation.type == "ok" and operation.f not in READS for operation in history.operations),
        lost=0,
        keys=len(by_key),
        violations=witnesses,
        undecided=[],
        guarantees=[guarantee.assess(occasions[guarantee], evidence[guarantee], witnesses) for guarantee in GUARANTEES],
    )


class _Key:
    """The operations on one key, which are given in the order of their invocations."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        mode = mode_of(operations[0].key)
        possible = [op for op in operations if op.type != "fail"]
        self._puts = {op.value: op for op in possible if op.f in PUTS}
        self._deletes = [op for op in possible if op.f in DELETES]
        succeeded = [op for op in operations if op.type == "ok"]
        if mode == "none":
            succeeded = [op for op in succeeded if op.f not in CACHE_READS or op.value is not None]
        self._reads = [op for op in succeeded if op.f in READS]
        self._established_ns: dict[str | None, int] = {}
        for op in succeeded:
            self._established_ns[op.value] = min(op.done_ns, self._established_ns.get(op.value, NEVER_NS))
        self._proofs = [_Proof(op.invoked_ns, op) for op in succeeded]
        if mode == "back":
            stored = [op for op in succeeded if op.f in (STORE_PUT, STORE_GET) and op.value in self._puts]
            self._proofs = [_Proof(self._puts[op.value].invoked_ns, op) for op in stored]
            self._proofs.sort(key=lambda proof: proof.since_ns)

    def find_wrong_reads(self) -> Iterator[Witness]:
        for read in self._reads:
            write: Operation | None
            if read.value is None:
                deletes = (delete for delete in self._deletes if delete.invoked_ns <= read.done_ns)
                write = max(deletes, key=_acknowledged_ns, default=None)
                established_ns = -1 if write is None else _acknowledged_ns(write)
            elif (write := self._puts.get(read.value)) and write.invoked_ns <= read.done_ns:
                established_ns = self._established_ns[read.value]
            else:
                yield Witness(f"{read.key}: {_describe(read)}, which nobody had written", [read])
                continue
            if newer := self._find_replacement(established_ns, read):
                order = f"after {_describe(write)}" if write else "and nothing had deleted the key"
                text = f"{read.key}: {_describe(read)}, although {_describe(newer)}, {order}"
                yield Witness(text, [write, newer, read] if write else [newer, read])

    def _find_replacement(self, established_ns: int, read: Operation) -> Operation | None:
        """Return an operation that shows another value than the read's between `established_ns` and the read."""
        first = bisect_right(self._proofs, established_ns, key=lambda proof: proof.since_ns)
        end = bisect_left(self._proofs, read.invoked_ns, key=lambda proof: proof.since_ns)
        between = (proof.operation for proof in self._proofs[first:end])
        return next((op for op in between if op.done_ns < read.invoked_ns and op.value != read.value), None)


def _acknowledged_ns(write: Operation) -> int:
    return write.done_ns if write.type == "ok" else NEVER_NS


def _describe(operation: Operation) -> str:
    is_native = operation.f in NATIVE_FORMS.values()
    place = "cache" if is_native else operation.f.partition("-")[0]
    if operation.f in READS:
        action = f"the {place} returned {'nothing' if operation.value is None else repr(operation.value)}"
    elif operation.f in PUTS:
        action = f"{operation.value!r} was written to the {place}"
    else:
        action = f"the key was deleted in the {place}"
    if is_native:
        action += " through the native protocol"
    if operation.argument == IN_TRANSACTION:
        action += " in a transaction"
    return f"{action} at {format_instant(operation.invoked_ns, 3)}"


def _find_unwritten(succeeded: Sequence[Operation]) -> Iterator[Witness]:
    """Yield a violation if the healed cache still had its final put when the store had lacked it for too long."""
    last = {operation.f: operation for operation in succeeded if operation.final}
    if not last.keys() >= {CACHE_PUT, STORE_GET, CACHE_GET}:
        return
    put, stored, cached = last[CACHE_PUT], last[STORE_GET], last[CACHE_GET]
    waited_s = (stored.invoked_ns - put.done_ns) / 1e9
    if cached.value == put.value != stored.value and waited_s > WRITE_BACK_S_MAX:
        yield Witness(f"{put.key}: {_describe(put)}, and was not in the store {waited_s:.0f} s later", [put, stored])


def _values(operations: Sequence[Operation], *names: str) -> set[str | None]:
    return {operation.value for operation in operations if operation.f in names}


def _count_reads_after_faults(succeeded: Sequence[Operation], faults: NodeFaults) -> int:
    """Count the reads of an overwritten key whose shard a fault has hit since its last write."""
    writes_ns = []
    reads = 0
    for operation in succeeded:
        if operation.f not in READS:
            writes_ns.append(operation.done_ns)
        elif len(writes_ns) > 1:
            reads += faults.has_hit_between(operation.shard, writes_ns[-1], operation.done_ns)
    return reads


def _count_reads_during_store_writes(succeeded: Sequence[Operation]) -> int:
    """Count the reads of the cache that began while a write to the store was in flight."""
    in_flight_until_ns = -1
    reads = 0
    for operation in succeeded:
        if operation.f in STORE_WRITES:
            in_flight_until_ns = max(in_flight_until_ns, operation.done_ns)
        elif operation.f in CACHE_READS:
            reads += operation.invoked_ns < in_flight_until_ns
    return reads


def _count_races(succeeded: Sequence[Operation]) -> int:
    """Count the pairs of a write to the cache and a write to the store that overlap."""
    writes = [operation for operation in succeeded if operation.f not in READS]
    return sum(
        second.invoked_ns < first.done_ns and (first.f in STORE_WRITES) != (second.f in STORE_WRITES)
        for first, second in pairwise(writes)
    )
