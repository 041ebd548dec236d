"""The client of the key-value store, available as `client.kv`.

Each call becomes one or more *requests*, each for one shard. Concurrent requests of the same `RequestKind` for the same
shard are sent together, as one command or query. A request's *payload* is its part of that message, and its *outcome*
is its part of the reply, or an error.

A *plain put* is a put without a condition or a TTL. A *fence* is a lock name and a fencing token, which a shard checks
before it applies a write or answers a read.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import batched

from tenfold.client.core.arguments import as_bytes, as_sequence, resolve_ttl_ms
from tenfold.client.core.context import ClientContext
from tenfold.client.core.fencing import Fenced, parse_fences, parse_read_fence
from tenfold.client.core.parts import PendingParts
from tenfold.client.core.pickling import BoundToProcess
from tenfold.client.core.request import Request, RequestKind, fences_size, raise_if_error
from tenfold.client.core.sync_wrapper import SyncWrapper, blocking
from tenfold.client.kv.conflicts import WriteConflicts, is_outdated
from tenfold.client.kv.operations import OP_BYTES, OperationBuilder, ShardBatch, check_version, decode_result
from tenfold.client.kv.reads import CONSISTENCIES, Consistency, ReadOutcome, Reads, parse_consistency
from tenfold.client.kv.results import (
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
from tenfold.client.kv.scan import Scan, ScanQuery, ShardPager, SyncScan, fill_buffers
from tenfold.client.kv.watch import SyncWatch, Watch
from tenfold.cluster.errors import Code, TenfoldError, invalid, partly_applied
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.ring.ring import shard_of
from tenfold.proto.gen import kv_pb2, node_pb2
from tenfold.proto.gen.entry_pb2 import Fence
from tenfold.proto.gen.kv_pb2 import KvOp

__all__ = ["Consistency", "Kv", "Reads", "SyncKv", "Writes"]

SHOWN_KEY_BYTES_MAX = 100  # how much of a key an error message quotes
UNBATCHED = RequestKind("kv")  # Each transaction, and each step of `delete_prefix`, is a separate command.


class Writes(RequestKind):
    """Batch writes into one command. Each payload is a list of KvOp, or an encoded command of plain puts."""

    def body(self, requests: list[Request]) -> bytes:
        """Encode all operations in order. Concatenated protobuf messages parse as one command."""
        commands: list[bytes] = []
        ops: list[KvOp] = []  # consecutive operations that are not encoded yet
        for request in requests:
            is_encoded = type(request.payload) is bytes
            if not is_encoded:
                ops += request.payload
                continue
            if ops:
                commands.append(kv_pb2.KvCommand(ops=ops).SerializeToString())
                ops = []
            commands.append(request.payload)
        if ops:
            commands.append(kv_pb2.KvCommand(ops=ops).SerializeToString())
        return b"".join(commands)

    def outcomes(self, requests: list[Request], reply: node_pb2.SubReply) -> Sequence[list[BatchResult]]:
        """Return the results of each request's operations."""
        outcomes: list[list[BatchResult]] = []
        if not reply.body:  # The command had only plain puts, whose version is the log index.
            put_result = [BatchResult(reply.index)]
            for request in requests:
                outcomes.append(put_result * request.count)
            return outcomes
        results = iter(kv_pb2.KvResult.FromString(reply.body).ops)
        for request in requests:
            # Encoded puts have no KvOp objects. Blank ones will do: `decode_result` reads only the expected version.
            ops = [KvOp()] * request.count if type(request.payload) is bytes else request.payload
            outcomes.append([decode_result(op, next(results)) for op in ops])
        return outcomes


class Kv(BoundToProcess):
    """Read and write keys in the replicated key-value store. Available as `client.kv`.

    Keys and values are bytes; a str is encoded as UTF-8. Each write gives the key a new, higher version. Keys with the
    same hash tag, such as `{user7}/name` and `{user7}/email`, are stored in the same shard.

    Reads take a `consistency` level:

    - "linearizable", the default, sees every write that completed before the read began.
    - "lease" is cheaper and gives the same guarantee as long as clock drift stays within the configured limit.
    - "stale" reads from any replica and reports the maximum age of the result in `stale_ms`.

    `deadline_s` overrides the client's deadline for one call, in seconds. After UnknownOutcome or one of its
    subclasses, a write may or may not have been applied, but it is never applied twice.

    Reads and writes accept `if_fence`: a held lock, or a pair of lock name and fencing token. If the token is outdated,
    the call raises StaleToken and changes nothing. In the lock's own shard, the token must belong to a current holder.
    Any other shard knows only the highest token that it has seen for that lock, and rejects lower ones, even those of
    current holders of a shared lock or semaphore. It accepts a former holder's write until a later holder has used its
    token there, so fence the reads on which a write depends as well.

    A fenced read commits its token in every shard that it reads, and must be linearizable. It costs two commits more
    than a plain read. Fenced writes are not batched with other writes.
    """

    def __init__(self, context: ClientContext) -> None:
        self._context = context
        self._router = context.router
        self._limits = context.limits
        self._builder = OperationBuilder(context.limits)
        self._writes = Writes("kv", count_max=context.limits.batch_ops_max)
        self._write_conflicts = WriteConflicts(context, self._writes)
        self._unbatched_conflicts = WriteConflicts(context, UNBATCHED)
        self._reads = {name: Reads(value, context.limits) for name, value in CONSISTENCIES.items()}

    # -- One key -------------------------------------------------------------------------------------------------------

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
        """Set `key` to `value` and return the new version.

        The key expires after `ttl` seconds or `ttl_ms` milliseconds; pass at most one of them. With `if_version`, the
        call raises VersionMismatch unless the key has that version, where 0 means that it must not exist. With
        `if_fence`, a held lock or a pair of lock name and token, it raises StaleToken if the token is outdated.
        """
        if if_version is not None:
            version = check_version(if_version, "if_version")
            op = self._builder.build_op(CompareAndSet(key, value, version, ttl=ttl, ttl_ms=ttl_ms))
        else:  # The hot path, on which the test of `ttl` saves a call.
            op = self._build_put(key, value, ttl_ms if ttl is None else resolve_ttl_ms(ttl, ttl_ms))
        return (await self._write(op, if_fence, deadline_s)).version

    async def get(
        self,
        key: Key,
        *,
        consistency: Consistency = "linearizable",
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> KvValue | None:
        """Return the value, version and remaining TTL of `key`, or None if it does not exist.

        With `if_fence`, no former holder of that lock can make a fenced write to the key after this read. The call
        raises StaleToken if the token is outdated.
        """
        if if_fence is not None:
            keys = [self._builder.check_key(key)]
            return (await self.get_many(keys, consistency=consistency, if_fence=if_fence, deadline_s=deadline_s))[0]
        request = self._send_read([self._builder.check_key(key)], consistency, self._context.deadline(deadline_s))
        (item,), stale_ms, locks = raise_if_error(await request.future)
        if locks:
            (item,), stale_ms, _ = await self._read_outcome(request)
        if not item.version:  # A missing key has version 0.
            return None
        return KvValue(item.value, item.version, stale_ms, item.ttl_ms / 1000 or None)

    async def delete(
        self,
        key: Key,
        *,
        if_version: int | None = None,
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> bool:
        """Delete `key` and return whether it existed.

        With `if_version`, the call raises VersionMismatch unless the key has that version. With `if_fence`, a held lock
        or a pair of lock name and token, it raises StaleToken if the token is outdated.
        """
        entry = Delete(key) if if_version is None else CompareAndDelete(key, check_version(if_version, "if_version"))
        return (await self._write(self._builder.build_op(entry), if_fence, deadline_s)).found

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
        """Atomically add `delta` to the integer stored at `key` and return the result.

        The value is stored as decimal text, and a missing key counts as 0. `ttl` (seconds) or `ttl_ms` sets a new
        expiry; otherwise the current one is kept. Fails with the code NOT_A_NUMBER if the value is not an integer, or
        NUMBER_OVERFLOW if the result does not fit in a signed 64-bit integer.
        """
        op = self._builder.build_op(Increment(key, delta, ttl=ttl, ttl_ms=ttl_ms))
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
        """Set `key` to `value` only if its current version is `version`, and return the new version.

        Version 0 means that the key must not exist. The key expires after `ttl` seconds or `ttl_ms` milliseconds; pass
        at most one of them. Raises VersionMismatch if the version differs; `error.details` then contains `expected` and
        `found`.
        """
        op = self._builder.build_op(CompareAndSet(key, value, version, ttl=ttl, ttl_ms=ttl_ms))
        return (await self._write(op, if_fence, deadline_s)).version

    async def compare_and_delete(
        self, key: Key, *, version: int, if_fence: Fenced | None = None, deadline_s: float | None = None
    ) -> bool:
        """Delete `key` only if its current version is `version`, and return whether it existed.

        Raises VersionMismatch if the version differs.
        """
        op = self._builder.build_op(CompareAndDelete(key, version))
        return (await self._write(op, if_fence, deadline_s)).found

    # -- Many keys -----------------------------------------------------------------------------------------------------

    async def get_many(
        self,
        keys: Iterable[Key],
        *,
        consistency: Consistency = "linearizable",
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> list[KvValue | None]:
        """Return one result per key, in order, with None for each missing key.

        The keys are read independently, so the results are not a snapshot.
        """
        encoded_keys = [
            self._builder.check_key(key, f"keys[{position}]") for position, key in enumerate(as_sequence(keys, "keys"))
        ]
        fence = parse_read_fence(self._context, if_fence, consistency)
        with self._context.within(deadline_s):
            if fence is None:
                return await self._read_keys(encoded_keys, consistency)
            shards = sorted(set(map(self._router.shard_of, encoded_keys)))
            await fence.present(shards, self._context.deadline(None))
            values = await self._read_keys(encoded_keys, consistency)
            await fence.present(shards, self._context.deadline(None))
            return values

    async def _read_keys(self, encoded_keys: list[bytes], consistency: Consistency) -> list[KvValue | None]:
        """Read keys of any shards, in as many requests as their number and their values need."""
        unsent = deque(self._chunk_by_shard(encoded_keys))
        pending = PendingParts[Sequence[int]](self._limits)
        values: list[KvValue | None] = [None] * len(encoded_keys)
        try:
            while unsent or pending:
                while unsent:
                    keys = [encoded_keys[position] for position in unsent[0]]
                    if not pending.has_room_for(len(keys), _read_size(keys)):
                        break
                    pending.add(unsent.popleft(), self._send_read(keys, consistency, self._context.deadline(None)))
                positions, request = pending.pop()
                items, stale_ms, _ = await self._read_outcome(request)
                for position, item in zip(positions, items, strict=False):
                    if item.version:
                        values[position] = KvValue(item.value, item.version, stale_ms, item.ttl_ms / 1000 or None)
                if unanswered := positions[len(items) :]:  # The reply reached its size limit.
                    unsent.append(unanswered)
        finally:
            pending.withdraw()
        return values

    async def batch(
        self, entries: Sequence[WriteEntry], *, if_fence: Fenced | None = None, deadline_s: float | None = None
    ) -> list[BatchResult]:
        """Apply several writes and return one BatchResult per entry, in order.

        The entries are Put, Delete, Increment, CompareAndSet and CompareAndDelete, which you can import from `tenfold`.
        The successful entries of one shard are committed together, but the batch is not atomic across shards.

        An entry whose version differs has VersionMismatch as the `error` of its result. Any other error is raised once
        all shards have answered. `error.results` then has the result of every entry, and `error.definite` is true only
        if no entry can have been applied.

        Each shard checks `if_fence` separately, so StaleToken may be raised although other shards have applied their
        entries. Raises InvalidArgument, and sends nothing, if a key appears twice.
        """
        fences = parse_fences(if_fence, self._limits)
        unsent = deque(self._builder.split_by_shard(entries, self._router.shards, fences, self._build_put))
        deadline = self._context.deadline(deadline_s)
        pending = PendingParts[ShardBatch](self._limits)
        results = [BatchResult()] * len(entries)
        errors: list[TenfoldError] = []

        def record(batch: ShardBatch, outcome: list[BatchResult] | TenfoldError) -> None:
            if isinstance(outcome, TenfoldError):
                outcome = [BatchResult(error=outcome)] * len(batch.positions)
            for position, result in zip(batch.positions, outcome, strict=True):
                results[position] = result
                if result.error is not None and result.error.code is not Code.VERSION_MISMATCH:
                    errors.append(result.error)

        while unsent or pending:
            if not unsent or not pending.has_room_for(len(unsent[0].keys), unsent[0].size):
                batch, request = pending.pop()
                record(batch, await self._write_conflicts.outcome_of(request, batch.shard, batch.keys))
                continue
            batch = unsent.popleft()
            try:
                pending.add(batch, self._send_batch(batch, fences, deadline))
            except TenfoldError as error:  # Earlier parts may already be applied.
                record(batch, error)
        if errors:
            raise _batch_error(errors, results)
        return results

    async def transaction(
        self,
        compares: Sequence[Compare],
        then: Sequence[Entry],
        otherwise: Sequence[Entry] = (),
        *,
        if_fence: Fenced | Fence | None = None,
        deadline_s: float | None = None,
    ) -> TransactionResult:
        """Atomically apply `then` if every comparison in `compares` holds, and `otherwise` if not.

        Import `Compare`, `Condition` and the entries from `tenfold`. If an entry fails, for example with
        VersionMismatch, its error is raised and nothing is written. A branch may write each key only once.

        All keys must be in one shard: give them the same hash tag in {braces}. Otherwise the call fails with the code
        CROSS_SHARD. For writes across shards, use `Client.transaction`. `Fence` is the internal form of `if_fence`.
        """
        # A held lock passes a ready-made Fence for its own transactions.
        fences = (if_fence,) if isinstance(if_fence, Fence) else parse_fences(if_fence, self._limits)
        transaction = self._builder.build_transaction(compares, then, otherwise)
        keys = [compare.key for compare in transaction.compares]
        keys += [op.key for op in (*transaction.then_ops, *transaction.else_ops)]
        shard = self._require_one_shard(keys, fences)
        body = kv_pb2.KvCommand(transaction=transaction).SerializeToString()
        self._builder.check_request_size(len(body) + fences_size(fences), len(keys))
        deadline = self._context.deadline(deadline_s)
        request = self._context.send(shard, UNBATCHED, body, len(body), deadline, fences, count=len(keys))
        reply = raise_if_error(await self._unbatched_conflicts.outcome_of(request, shard, keys))
        result = kv_pb2.KvResult.FromString(reply.body)
        ops = tuple(OpResult(op.version, op.found, op.number, op.value) for op in result.ops)
        return TransactionResult(result.succeeded, ops, reply.index)

    # -- Ranges --------------------------------------------------------------------------------------------------------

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
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> Scan:
        """Return the keys that start with `prefix`, or those with `start <= key < end`, in key order.

            async for item in client.kv.scan(prefix="user/"):
                print(item.key, item.value)

        Iterate over the result or call its `page` method. The scan is not a snapshot: each page of each shard is read
        at its own point in time. The deadline applies to each page.

        `cursor` resumes an earlier scan with the same range and direction. A cursor from another scan or cluster fails
        with the code INVALID_CURSOR.

        `limit` caps the number of keys, `reverse` returns them in descending order, and `keys_only` leaves out their
        values.
        """
        query = ScanQuery.of(prefix, start, end, reverse=reverse, keys_only=keys_only)
        fence = parse_read_fence(self._context, if_fence, consistency)
        return Scan(self._context, query, limit, cursor, parse_consistency(consistency), deadline_s, fence)

    async def count(
        self,
        prefix: Key = b"",
        *,
        start: Key = b"",
        end: Key = b"",
        consistency: Consistency = "linearizable",
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """Count the keys that start with `prefix`, or those with `start <= key < end`.

        The nodes do the counting, so no keys are transferred. Like `scan`, the count is not a snapshot, and
        `deadline_s` limits each request.
        """
        query = ScanQuery.of(prefix, start, end)
        level = parse_consistency(consistency)
        fence = parse_read_fence(self._context, if_fence, consistency)
        pagers = [
            ShardPager(self._context, shard, query, level, deadline_s, fence=fence)
            for shard in query.shards(self._router)
        ]
        with self._context.each_request_within(deadline_s):
            return await fill_buffers(pagers)  # These pagers have no page size, so they only count.

    async def delete_prefix(
        self, prefix: Key, *, if_fence: Fenced | None = None, deadline_s: float | None = None
    ) -> int:
        """Delete the keys that start with `prefix`, and return their number. An empty prefix is refused.

        The nodes find the keys, so none are transferred, and watches report each deletion. The call is not atomic: each
        shard deletes up to 1,000 keys per commit, and a key that is written during the call may stay. After an error,
        repeat the call. `deadline_s` limits each request. The keys in which other services keep their settings, such as
        `{cache}/...`, stay unless `prefix` starts with that service's prefix.
        """
        if not as_bytes(prefix, "prefix"):
            raise invalid("prefix", "must not be empty; to delete all data, run `tenfold reset`")
        raw_prefix = self._builder.check_key(prefix, "prefix")
        fences = parse_fences(if_fence, self._limits)
        deleted = 0

        async def delete_in_shard(shard: int) -> None:
            nonlocal deleted
            step = kv_pb2.KvDeletePrefix(prefix=raw_prefix, start=raw_prefix)
            while step.start:
                body = kv_pb2.KvCommand(delete_prefix=step).SerializeToString()
                request = self._context.send(
                    shard, UNBATCHED, body, len(body), self._context.deadline(deadline_s), fences
                )
                reply = raise_if_error(await self._unbatched_conflicts.outcome_of(request, shard, keys=None))
                result = kv_pb2.KvResult.FromString(reply.body)
                deleted += result.deleted
                step.start = result.next

        shards = ScanQuery.of(raw_prefix, b"", b"").shards(self._router)
        outcomes = await asyncio.gather(*map(delete_in_shard, shards), return_exceptions=True)
        if errors := [outcome for outcome in outcomes if outcome is not None]:
            # A refusal must not hide that another shard may have deleted keys.
            error = min(errors, key=lambda error: isinstance(error, TenfoldError) and error.definite)
            raise partly_applied(error) if deleted and isinstance(error, TenfoldError) else error
        return deleted

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        token: str | None = None,
        deadline_s: float | None = None,
    ) -> Watch:
        """Watch one key, or all keys that start with `prefix`, for changes. An empty prefix matches every key.

            async with client.kv.watch(prefix="config/") as watch:
                async for event in watch:
                    print(event.change, event.key, event.value)

        Every write that begins after the block is entered is reported exactly once. Events from the same shard arrive
        in commit order.

        Pass the `token` of an event to resume after that event. A token from another watch or cluster fails with the
        code INVALID_CURSOR. If the history since the token has been discarded, the watch raises Compacted, and
        `error.details["oldest_token"]` is the earliest position that is still available.

        `deadline_s` limits the start. After that, the watch reconnects for as long as it takes, unless a node
        keeps refusing it because of a limit on watches. It then fails with the code OVERLOADED.
        """
        if (key is None) == (prefix is None):
            raise invalid("key", "pass exactly one of `key` and `prefix`")
        if key is not None:
            raw_key = self._builder.check_key(key)
            next_key = raw_key + b"\0"  # The range up to this key contains only `raw_key`.
            return Watch(self._context, raw_key, next_key, [self._router.shard_of(raw_key)], token, deadline_s)
        query = ScanQuery.of(as_bytes(prefix, "prefix"), start=b"", end=b"")
        return Watch(self._context, query.start, query.end, query.shards(self._router), token, deadline_s)

    # -- Helpers -------------------------------------------------------------------------------------------------------

    def _build_put(self, key: Key, value: Value, ttl_ms: int | None) -> KvOp:
        """Build a put. A valid put without a TTL is the hot path, so it is checked inline without further calls."""
        try:
            raw_key = key.encode() if type(key) is str else key
            raw_value = value.encode() if type(value) is str else value
            if (
                type(raw_key) is bytes
                and type(raw_value) is bytes
                and ttl_ms is None
                and 0 < len(raw_key) <= self._limits.key_bytes_max
                and len(raw_value) <= self._limits.value_bytes_max
            ):
                return KvOp(key=raw_key, value=raw_value)
        except UnicodeEncodeError:
            pass  # The general path reports which field is invalid.
        return self._builder.build_op(Put(key, value, ttl_ms=ttl_ms))

    async def _write(self, op: KvOp, if_fence: Fenced | None, deadline_s: float | None) -> BatchResult:
        """Send one write, and return its result or raise its error. This hot path skips every avoidable call."""
        key = op.key
        fences = parse_fences(if_fence, self._limits) if if_fence is not None else ()
        size = len(key) + len(op.value) + OP_BYTES
        deadline = self._context.deadline(deadline_s)
        shard = shard_of(key, self._router.placement.shards)
        request = self._context.send(shard, self._writes, [op], size, deadline, fences, keys=(key,))
        outcome = await request.future  # It is a list with the one result, or the error of the whole request.
        if type(outcome) is not list:
            outcome = raise_if_error(await self._write_conflicts.outcome_of(request, shard, request.keys))
        result: BatchResult = outcome[0]
        if result.error is not None:
            raise result.error
        return result

    def _send_batch(self, batch: ShardBatch, fences: Sequence[Fence], deadline: float) -> Request:
        """Queue one shard's part of a batch."""
        keys = batch.keys
        return self._context.send(
            batch.shard, self._writes, batch.payload, batch.size, deadline, fences, count=len(keys), keys=keys
        )

    async def _read_outcome(self, request: Request) -> ReadOutcome:
        """Return a read's outcome or raise its error. The read is repeated while it lacks a committed transaction."""
        while True:
            outcome: ReadOutcome = raise_if_error(await request.future)
            items, _, locks = outcome
            if not locks:
                return outcome
            shard = self._router.shard_of(items[0].key)
            if not await is_outdated(self._context, shard, request, locks):
                return outcome
            request = self._context.resend(shard, request)

    def _send_read(self, keys: list[bytes], consistency: Consistency, deadline: float) -> Request:
        """Queue a read of keys that are all in one shard.

        The request's outcome is a `ReadOutcome`. Raises InvalidArgument for an unknown `consistency`.
        """
        parse_consistency(consistency)  # Reject an unknown level.
        shard = self._router.shard_of(keys[0])
        return self._context.send(shard, self._reads[consistency], keys, _read_size(keys), deadline, count=len(keys))

    def _chunk_by_shard(self, keys: list[bytes]) -> list[Sequence[int]]:
        """Divide the positions of `keys` into chunks that each fit into one request to one shard."""
        limits = self._limits
        longest = max(map(len, keys), default=0) + OP_BYTES
        limit = max(1, min(limits.batch_ops_max, limits.client_queue_ops_max // 2, limits.request_bytes_max // longest))
        by_shard = group_by_key((self._router.shard_of(key), position) for position, key in enumerate(keys))
        return [chunk for positions in by_shard.values() for chunk in batched(positions, limit, strict=False)]

    def _require_one_shard(self, keys: list[bytes], fences: Sequence[Fence]) -> int:
        """Return the shard of all keys, or raise an error with the code CROSS_SHARD.

        A fence with `holder` set is checked against the lock's current holders, so that lock must be in the shard too.
        """
        shard = self._router.shard_of(keys[0])
        lock_names = [fence.name.encode() for fence in fences if fence.holder]
        for key in lock_names + keys:
            if self._router.shard_of(key) != shard:
                problem = f"{key[:SHOWN_KEY_BYTES_MAX]!r} and {keys[0][:SHOWN_KEY_BYTES_MAX]!r} are in different shards"
                raise TenfoldError(Code.CROSS_SHARD, f"{problem}; give them the same hash tag in {{braces}}")
        return shard


def _read_size(keys: list[bytes]) -> int:
    return sum(map(len, keys)) + OP_BYTES * len(keys)


def _batch_error(errors: list[TenfoldError], results: list[BatchResult]) -> TenfoldError:
    """Return what `Kv.batch` raises: an unknown outcome if there is one, and otherwise the first error."""
    cause = next((error for error in errors if not error.definite), errors[0])
    if any(result.error is None for result in results):
        error = partly_applied(cause)
    else:  # Other callers may share the cause.
        error = TenfoldError(cause.code, cause.message, **cause.details)
    error.results = results
    return error


class SyncKv(SyncWrapper[Kv]):
    """The blocking version of `Kv`, available as `SyncClient.kv`."""

    put = blocking(Kv.put)
    get = blocking(Kv.get)
    delete = blocking(Kv.delete)
    increment = blocking(Kv.increment)
    compare_and_set = blocking(Kv.compare_and_set)
    compare_and_delete = blocking(Kv.compare_and_delete)
    get_many = blocking(Kv.get_many)
    batch = blocking(Kv.batch)
    transaction = blocking(Kv.transaction)
    count = blocking(Kv.count)
    delete_prefix = blocking(Kv.delete_prefix)
    scan = blocking(Kv.scan, SyncScan)
    watch = blocking(Kv.watch, SyncWatch)
