"""The checker of the racing writers: no read returns a value that had been replaced before the read began.

Values are unique, so a read names its write. A write is *established* once it is acknowledged or has been read. It is
*replaced* by any operation that begins after that and writes or reads something else. A miss stands for any delete, or
for the key's initial state. A write of unknown outcome may take effect at any later time. The same rules hold
whether an operation has used the native protocol or that of Redis.

Two kinds of database promise less:

- One that is only in memory may miss at any time, so its misses are ignored.
- A write-back database may lose its latest writes in a failure, and its store lags behind. A write replaces a value for
  good once it has reached the store. For readers of the cache it does so at once, unless a failure follows. A planned
  handover is no failure.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, pairwise
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.occasions import ANY_EFFECT, NodeFaults
from tenfold.chaos.selftest.checkers.planned_successions import PlannedSuccessions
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
    "A key is written through the cache and in the store at once, or read during a plain write or a transaction of the "
    "store. The rarest of the three counts.",
    bug="cache-keeps-stale-copies",
    occasions_min=15,
    service="cache",
)
WRITES_BACK = Guarantee(
    "writes-back",
    "A write-back database stores its writes, never over a newer one, and loses none in a planned handover.",
    "A value that was written to the cache is read from the store, which has writers of its own.",
    advice="raise --duration, on a temporary cluster with small limits",
    bug="cache-never-writes-back",
    service="cache",
)
GUARANTEES = (CURRENT, COHERENT, WRITES_BACK)
GUARANTEE_BY_MODE = {"none": CURRENT, "durable": CURRENT, "through": COHERENT, "around": COHERENT, "back": WRITES_BACK}
EVIDENCE = {
    CURRENT: "{:,} reads after a fault returned no replaced value",
    WRITES_BACK: "{:,} values were written back, none over a newer one",
}

CONTENTIONS = RACE, DURING_WRITE, DURING_TRANSACTION = ("race", "during a write", "during a transaction")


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
    contention = Counter(dict.fromkeys(CONTENTIONS, 0))
    successions = PlannedSuccessions(history)
    for key, operations in by_key.items():
        guarantee = GUARANTEE_BY_MODE[mode_of(key)]
        witnesses += breaking(guarantee, islice(_Key(operations, successions).find_wrong_reads(), 1))
        succeeded = [operation for operation in operations if operation.type == "ok"]
        if guarantee is CURRENT:
            occasions[guarantee] += _count_reads_after_faults(succeeded, faults)
        elif guarantee is COHERENT:
            contention[RACE] += _count_races(succeeded)
            contention.update(_find_reads_during_store_writes(succeeded))
        else:
            occasions[guarantee] += len(_values(succeeded, *CACHE_PUTS) & _values(succeeded, STORE_GET))
            witnesses += breaking(guarantee, _find_unwritten(succeeded))
    evidence = {guarantee: text.format(occasions[guarantee]) for guarantee, text in EVIDENCE.items()}
    occasions[COHERENT] = min(contention.values())
    evidence[COHERENT] = (
        f"the cache and its store agreed after {format_count(contention[RACE], 'race')}, and after "
        f"{format_count(contention[DURING_WRITE], 'read')} during a write to the store "
        f"and {contention[DURING_TRANSACTION]:,} during a transaction"
    )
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

    def __init__(self, operations: Sequence[Operation], successions: PlannedSuccessions) -> None:
        mode = mode_of(operations[0].key)
        self._successions = successions
        self._is_write_back = mode == "back"
        possible = [op for op in operations if op.type != "fail"]
        self._puts = {op.value: op for op in possible if op.f in PUTS}
        self._deletes = [op for op in possible if op.f in DELETES]
        succeeded = [op for op in operations if op.type == "ok"]
        if mode == "none":
            succeeded = [op for op in succeeded if op.f not in CACHE_READS or op.value is not None]
        self._reads = [op for op in succeeded if op.f in READS]
        in_store = [op for op in succeeded if op.f in (*STORE_WRITES, STORE_GET)]
        self._established_ns = _first_completions_ns(succeeded)
        self._stored_ns = _first_completions_ns(in_store)
        self._proofs = [_Proof(op.invoked_ns, op) for op in succeeded]
        self._store_proofs = [_Proof(op.invoked_ns, op) for op in in_store]
        # The store may show a value long after the cache has replaced it, so a read counts from the time of its write.
        writes = ((op if op.f in STORE_WRITES else self._puts.get(op.value), op) for op in in_store)
        lasting = (_Proof(write.invoked_ns, op) for write, op in writes if write is not None)
        self._lasting_proofs = sorted(lasting, key=lambda proof: proof.since_ns)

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
            if newer := next(self._find_replacements(established_ns, read), None):
                order = f"after {_describe(write)}" if write else "and nothing had deleted the key"
                text = f"{read.key}: {_describe(read)}, although {_describe(newer)}, {order}"
                yield Witness(text, [write, newer, read] if write else [newer, read])

    def _find_replacements(self, established_ns: int, read: Operation) -> Iterator[Operation]:
        """Yield the operations that had replaced the value of a read."""
        if not self._is_write_back:
            yield from _other_values(self._proofs, established_ns, read)
            return
        yield from _other_values(self._lasting_proofs, established_ns, read)
        if read.value is not None:
            yield from _other_values(self._store_proofs, self._stored_ns.get(read.value, NEVER_NS), read)
        if read.f in CACHE_READS:
            for newer in _other_values(self._proofs, established_ns, read):
                has_kept_memory = self._successions.has_kept_memory(read.shard, newer.invoked_ns, read.done_ns)
                if newer.f != STORE_GET and has_kept_memory:
                    yield newer


def _first_completions_ns(operations: Iterable[Operation]) -> dict[str | None, int]:
    """Return when each value was first acknowledged or read."""
    times_ns: dict[str | None, int] = {}
    for operation in operations:
        times_ns[operation.value] = min(operation.done_ns, times_ns.get(operation.value, NEVER_NS))
    return times_ns


def _other_values(proofs: Sequence[_Proof], established_ns: int, read: Operation) -> Iterator[Operation]:
    """Yield the operations that show another value than the read's between `established_ns` and the read."""
    first = bisect_right(proofs, established_ns, key=lambda proof: proof.since_ns)
    end = bisect_left(proofs, read.invoked_ns, key=lambda proof: proof.since_ns)
    between = (proof.operation for proof in proofs[first:end])
    return (op for op in between if op.done_ns < read.invoked_ns and op.value != read.value)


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


def _find_reads_during_store_writes(succeeded: Sequence[Operation]) -> Iterator[str]:
    """For each read of the cache that began while a write to the store was in flight, yield the kind of that write."""
    write = None
    for operation in succeeded:
        if operation.f in STORE_WRITES:
            write = operation
        elif operation.f in CACHE_READS and write is not None and operation.invoked_ns < write.done_ns:
            yield DURING_TRANSACTION if write.argument == IN_TRANSACTION else DURING_WRITE


def _count_races(succeeded: Sequence[Operation]) -> int:
    """Count the pairs of a write to the cache and a write to the store that overlap."""
    writes = [operation for operation in succeeded if operation.f not in READS]
    return sum(
        second.invoked_ns < first.done_ns and (first.f in STORE_WRITES) != (second.f in STORE_WRITES)
        for first, second in pairwise(writes)
    )
