"""The key-value facade. Every method may raise TenfoldError; see cluster/errors.py for what its code allows to conclude.

An operation ends ok, definitely failed (`error.definite`) or unknown: after DeadlineExceeded, UnknownOutcome, Unavailable or
SessionExpired a write may or may not have happened, exactly once at most. Calls that run concurrently have no order among them;
a call that begins after another has returned sees its effect (linearizable, the default).

A write with `if_fence`, a lock's name and token or what is held, is refused by StaleToken where a higher token of that lock was shown:
nothing was written. It is a request of its own, not joined with others. Each shard knows what was shown to itself. In the lock's own
shard (one hash tag in {braces}) the token must be that of a present holder instead; elsewhere the newest holder that has written
shuts out all before it, also those who still hold a shared lock or a semaphore beside it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any, Literal, get_args

from tenfold.client.arguments import each_of, octets, ttl_ms_of
from tenfold.client.call import Kind, Request, Surroundings, checked, weight
from tenfold.client.fencing import Fenced, fences_of
from tenfold.client.operations import OP_BYTES, Operations, result_of, version_of
from tenfold.client.results import (
    BatchResult,
    Compare,
    CompareAndDelete,
    CompareAndSet,
    Delete,
    Entry,
    Increment,
    Key,
    KvValue,
    OpResult,
    Put,
    TransactionResult,
    Value,
    WriteEntry,
)
from tenfold.client.scan import Pages, Scan, ScanQuery, SyncScan, count
from tenfold.client.seen import Seen, seen
from tenfold.client.watch import SyncWatch, Watch
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.groups import grouped
from tenfold.cluster.limits import KIB, Limits
from tenfold.cluster.ring.ring import shard_of
from tenfold.proto.gen import kv_pb2, node_pb2
from tenfold.proto.gen.entry_pb2 import Fence
from tenfold.proto.gen.kv_pb2 import KvOp

Consistency = Literal["linearizable", "lease", "stale"]
"""linearizable; lease: the same while clocks drift less than declared, and cheaper; stale: any replica, says how stale."""

_CONSISTENCIES = {name: node_pb2.Consistency.Value(name.upper()) for name in get_args(Consistency)}


def consistency_of(name: str) -> node_pb2.Consistency.ValueType:
    try:
        return _CONSISTENCIES[name]
    except KeyError:
        raise invalid("consistency", f"{name!r}, must be one of {', '.join(_CONSISTENCIES)}") from None


class Writes(Kind):
    """Each says a list of operations, or the command of plain puts. Outcome: a result for each. Plain puts alone get none from the shard: their
    version is the log index."""

    def body(self, requests: list[Request]) -> bytes:
        ops, commands = list[KvOp](), list[bytes]()  # commands one after the other are one
        for request in requests:
            if type(request.said) is not bytes:
                ops += request.said
                continue
            if ops:
                commands.append(kv_pb2.KvCommand(ops=ops).SerializeToString())
                ops = []
            commands.append(request.said)
        return b"".join(commands) + (kv_pb2.KvCommand(ops=ops).SerializeToString() if ops else b"")

    def outcomes(self, requests: list[Request], reply: node_pb2.SubReply) -> Sequence[Any]:
        results = iter(kv_pb2.KvResult.FromString(reply.body).ops) if reply.body else None
        outcomes: list[list[BatchResult]] = []
        written = [BatchResult(reply.index)]
        for request in requests:
            if results is None:
                outcomes.append(written * request.count)
            else:
                ops = request.said if type(request.said) is not bytes else [KvOp()] * request.count
                outcomes.append([result_of(op, next(results)) for op in ops])
        return outcomes


class Reads(Kind):
    """Each says a list of keys. Outcome: an item for each, perhaps not for the last ones, since an answer stops before it grows too large;
    and at most how old they are."""

    def __init__(self, consistency: node_pb2.Consistency.ValueType, limits: Limits) -> None:
        super().__init__("kv", node_pb2.QUERY, consistency, limits.batch_ops_max)
        self.item_bytes = 4 * KIB

    def body(self, requests: list[Request]) -> bytes:
        keys = [key for request in requests for key in request.said]
        return kv_pb2.KvQuery(get=kv_pb2.KvGet(keys=keys)).SerializeToString()

    def outcomes(self, requests: list[Request], reply: node_pb2.SubReply) -> Sequence[Any]:
        items = kv_pb2.KvAnswer.FromString(reply.body).items
        self.item_bytes = max(len(reply.body) // max(1, len(items)), self.item_bytes >> 1, 64)
        outcomes, offset = [], 0
        for request in requests:
            if offset < len(items):
                outcomes.append((items[offset : offset + request.count], reply.stale_ms))
            offset += request.count
        return outcomes


TRANSACTION = Kind("kv")


class Kv:
    """`deadline_s` of a method, in seconds from now, replaces the client's."""

    def __init__(self, around: Surroundings) -> None:
        self._around, self._router, self._limits = around, around.router, around.limits
        self._operations = Operations(around.limits)
        self._writes = Writes("kv", count_max=around.limits.batch_ops_max)
        self._reads = {name: Reads(value, around.limits) for name, value in _CONSISTENCIES.items()}

    # -- one key -------------------------------------------------------------------------------------------------------

    async def put(
        self,
        key: Key,
        value: Value,
        *,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        if_version: int | None = None,
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """The version written. The key expires after `ttl` seconds; `ttl_ms` is the same in milliseconds. With `if_version` as
        `compare_and_set`."""
        if if_version is not None:
            version = version_of(if_version, "if_version")
            op = self._operations.op(CompareAndSet(key, value, version, ttl_ms, ttl=ttl))
        else:
            op = self._put(key, value, ttl_ms if ttl is None else ttl_ms_of(ttl, ttl_ms))
        return (await self._write(op, if_fence, deadline_s)).version

    async def get(
        self, key: Key, *, consistency: Consistency = "linearizable", deadline_s: float | None = None
    ) -> KvValue | None:
        """None where there is no such key."""
        request = self._read([self._operations.key(key)], consistency, self._around.deadline(deadline_s))
        (item,), stale_ms = checked(await request.future)
        return KvValue(item.value, item.version, stale_ms) if item.version else None

    async def delete(
        self,
        key: Key,
        *,
        if_version: int | None = None,
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> bool:
        """Whether the key was there. With `if_version` as `compare_and_delete`."""
        entry = Delete(key) if if_version is None else CompareAndDelete(key, version_of(if_version, "if_version"))
        return (await self._write(self._operations.op(entry), if_fence, deadline_s)).found

    async def increment(
        self,
        key: Key,
        delta: int = 1,
        *,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """The new number. An absent key counts as 0; a value is decimal text. NotANumber, NumberOverflow."""
        op = self._operations.op(Increment(key, delta, ttl_ms, ttl=ttl))
        return (await self._write(op, if_fence, deadline_s)).number

    async def compare_and_set(
        self,
        key: Key,
        value: Value,
        *,
        version: int,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """The version written, if the key's was `version` (0: absent). VersionMismatch, with `expected` and `found`."""
        op = self._operations.op(CompareAndSet(key, value, version, ttl_ms, ttl=ttl))
        return (await self._write(op, if_fence, deadline_s)).version

    async def compare_and_delete(
        self, key: Key, *, version: int, if_fence: Fenced | None = None, deadline_s: float | None = None
    ) -> bool:
        """Deletes the key if its version is `version`; whether it was there. VersionMismatch as above."""
        op = self._operations.op(CompareAndDelete(key, version))
        return (await self._write(op, if_fence, deadline_s)).found

    # -- many keys -----------------------------------------------------------------------------------------------------

    async def get_many(
        self, keys: Iterable[Key], *, consistency: Consistency = "linearizable", deadline_s: float | None = None
    ) -> list[KvValue | None]:
        """One answer per key, in order; each key is read on its own, not all at one moment."""
        wanted = [self._operations.key(key, f"keys[{position}]") for position, key in enumerate(each_of(keys, "keys"))]
        by_shard = grouped((self._router.shard_of(key), position) for position, key in enumerate(wanted))
        bound, deadline = self._limits.batch_ops_max, self._around.deadline(deadline_s)
        parts = [at[first : first + bound] for at in by_shard.values() for first in range(0, len(at), bound)]
        asked = [(part, self._read([wanted[each] for each in part], consistency, deadline)) for part in parts]
        answers: list[KvValue | None] = [None] * len(wanted)
        for part, request in asked:
            items, stale_ms = checked(await request.future)
            for position, item in zip(part, items, strict=False):
                if item.version:
                    answers[position] = KvValue(item.value, item.version, stale_ms)
            if rest := part[len(items) :]:
                asked.append((rest, self._read([wanted[each] for each in rest], consistency, deadline)))
        return answers

    async def batch(
        self, entries: Sequence[WriteEntry], *, if_fence: Fenced | None = None, deadline_s: float | None = None
    ) -> list[BatchResult]:
        """One result per entry, in order, each with an error of its own. Atomic within a shard only: the entries of one shard
        are applied together, those of other shards apart. InvalidArgument (nothing is sent) if a key is written twice.

        `if_fence` is checked by every shard that has entries: where it is refused, all entries of that shard have the error StaleToken
        and none is written, while other shards may have taken theirs."""
        fences = fences_of(if_fence, self._limits)
        shares = self._operations.shares(entries, self._router.shards, fences, self._put)
        deadline = self._around.deadline(deadline_s)
        asked: list[tuple[list[int], asyncio.Future[Any]]] = []
        for shard, positions, keys, said, size in shares:
            more = {"count": len(keys), "keys": keys}
            try:
                told = self._around.send(shard, self._writes, said, size, deadline, fences, **more).future
            except TenfoldError as error:  # a full queue refuses the whole batch only while nothing of it is under way
                if not asked:
                    raise
                told = self._around.future()
                told.set_result(error)
            asked.append((positions, told))
        answers: list[Any] = [None] * len(entries)
        for positions, told in asked:
            outcome = await told
            refused = [BatchResult(error=outcome)] * len(positions) if isinstance(outcome, TenfoldError) else None
            for position, result in zip(positions, refused or outcome, strict=True):
                answers[position] = result
        return answers

    async def transaction(
        self,
        compares: Sequence[Compare],
        then: Sequence[Entry],
        otherwise: Sequence[Entry] = (),
        *,
        if_fence: Fenced | Fence | None = None,
        deadline_s: float | None = None,
    ) -> TransactionResult:
        """All compares hold: `then`, else: `otherwise`; all of the branch or nothing. CrossShard unless all keys lie in one
        shard (use one hash tag in {braces}), and the lock of a Fence that says `holder` with them. An operation that fails, fails the
        whole: VersionMismatch, NotANumber, ..."""
        fences = (if_fence,) if isinstance(if_fence, Fence) else fences_of(if_fence, self._limits)
        built = self._operations.transaction(compares, then, otherwise)
        keys = [each.key for each in built.compares] + [op.key for op in (*built.then_ops, *built.else_ops)]
        shard = self._router.shard_of(keys[0])
        tied = [fence.name.encode() for fence in fences if fence.holder]
        for key in tied + keys:
            if self._router.shard_of(key) != shard:
                raise TenfoldError(Code.CROSS_SHARD, f"{key[:100]!r} lies in another shard than {keys[0][:100]!r}")
        body = kv_pb2.KvCommand(transaction=built).SerializeToString()
        self._operations.fits(len(body) + weight(fences), len(keys))
        reply = await self._around.ask(shard, TRANSACTION, body, deadline_s, count=len(keys), fences=fences)
        result = kv_pb2.KvResult.FromString(reply.body)
        ops = tuple(OpResult(op.version, op.found, op.number, op.value) for op in result.ops)
        return TransactionResult(result.succeeded, ops, reply.index)

    # -- ranges --------------------------------------------------------------------------------------------------------

    def scan(
        self,
        *,
        prefix: Key = b"",
        start: Key = b"",
        end: Key = b"",
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
        deadline_s: float | None = None,
    ) -> Scan:
        """Keys with `prefix`, or start <= key < end, in (reverse) key order over all shards: iterate it, or ask it for pages.

        Not a snapshot of the cluster: each page of each shard is consistent in itself, at an index the scan tells
        (`indexes`). A cursor goes on where an earlier scan with the same range and order stopped; InvalidCursor if it is of
        another query or cluster. The deadline is for each page.
        """
        query = ScanQuery.of(prefix, start, end, reverse=reverse, keys_only=keys_only)
        return Scan(self._around, query, limit, cursor, consistency_of(consistency), deadline_s)

    async def count(
        self,
        prefix: Key = b"",
        *,
        start: Key = b"",
        end: Key = b"",
        consistency: Consistency = "linearizable",
        deadline_s: float | None = None,
    ) -> int:
        """How many keys the range has, summed page by page (see `scan` on consistency); no key travels."""
        query, wanted = ScanQuery.of(prefix, start, end), consistency_of(consistency)
        return await count(
            [Pages(self._around, shard, query, wanted, deadline_s) for shard in query.shards(self._router)]
        )

    def watch(self, key: Key | None = None, *, prefix: Key | None = None, token: str | None = None) -> Watch:
        """Changes of a key, or of all keys with a prefix (b"" is every key), in log order per shard, without gap or duplicate.

        `async with` or `await watch.start()` returns when every shard has confirmed where it starts: a write begun after that
        is surely seen. With the `token` of an event it goes on behind that event; InvalidCursor if the token is of another
        watch or cluster; Compacted, with `oldest_token`, if that history is gone.
        """
        if (key is None) == (prefix is None):
            raise invalid("key", "a watch has a key or a prefix")
        if key is not None:
            raw = self._operations.key(key)
            return Watch(self._around, raw, raw + b"\0", [self._router.shard_of(raw)], token)
        query = ScanQuery.of(octets(prefix, "prefix"), b"", b"")
        return Watch(self._around, query.start, query.end, query.shards(self._router), token)

    # -- inside --------------------------------------------------------------------------------------------------------

    def _put(self, key: Key, value: Value, ttl_ms: int | None) -> KvOp:
        """Most are plain, and come by the hundred: in one go. `Operations` says what is to be made of others."""
        try:
            raw: Any = key.encode() if type(key) is str else key
            said: Any = value.encode() if type(value) is str else value
            plain = type(raw) is type(said) is bytes and ttl_ms is None
            if plain and 0 < len(raw) <= self._limits.key_bytes_max and len(said) <= self._limits.value_bytes_max:
                return KvOp(key=raw, value=said)
        except UnicodeEncodeError:
            pass
        return self._operations.op(Put(key, value, ttl_ms))

    async def _write(self, op: KvOp, if_fence: Fenced | None, deadline_s: float | None) -> BatchResult:
        key = op.key
        fences = fences_of(if_fence, self._limits) if if_fence is not None else ()
        size, deadline = len(key) + len(op.value) + OP_BYTES, self._around.deadline(deadline_s)
        shard, write = shard_of(key, self._router.placement.shards), self._writes
        outcome = await self._around.send(shard, write, [op], size, deadline, keys=(key,), fences=fences).future
        result: BatchResult = outcome[0] if type(outcome) is list else checked(outcome)
        if result.error is not None:
            raise result.error
        return result

    def _read(self, keys: list[bytes], consistency: Consistency, deadline: float) -> Request:
        """Of keys in one shard."""
        consistency_of(consistency)
        shard, size = self._router.shard_of(keys[0]), sum(map(len, keys)) + OP_BYTES * len(keys)
        return self._around.send(shard, self._reads[consistency], keys, size, deadline, count=len(keys))


class SyncKv(Seen[Kv]):
    """See `Kv`: each method waits for its result."""

    put, get, delete, increment = seen(Kv.put), seen(Kv.get), seen(Kv.delete), seen(Kv.increment)
    compare_and_set, compare_and_delete = seen(Kv.compare_and_set), seen(Kv.compare_and_delete)
    get_many, batch, transaction, count = seen(Kv.get_many), seen(Kv.batch), seen(Kv.transaction), seen(Kv.count)
    scan, watch = seen(Kv.scan, SyncScan), seen(Kv.watch, SyncWatch)
