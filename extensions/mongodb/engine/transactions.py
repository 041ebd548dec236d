"""Begins, commits and aborts MongoDB transactions, which have snapshot isolation.

All their state is in the shards, so each command of a transaction may arrive at another node. See sessions.py for that
state, staging.py for reads and writes, and extensions/mongodb/README.md for the whole design.
"""

import asyncio
import itertools
from collections.abc import Iterable, Sequence
from contextlib import suppress

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.mongodb.engine.language.errors import ErrorCode, MongoError
from tenfold.extensions.mongodb.engine.router import Router
from tenfold.extensions.mongodb.engine.store import BARRIER_KEY_PREFIX
from tenfold.proto.gen.mongodb_pb2 import MongoOp, MongoQuery, MongoTransaction, MongoTransactionId


async def read_positions(router: Router, shards: Iterable[int], time_ms: int | None = None) -> dict[int, int]:
    """Return the end of each shard's change log, or its position before a time."""
    shards = list(shards)
    query = MongoQuery(kind=MongoQuery.POSITION, time_ms=time_ms)
    answers = await asyncio.gather(*(router.ask("", query, shard) for shard in shards))
    return {shard: answer.position for shard, answer in zip(shards, answers, strict=True)}


async def take_snapshot(router: Router) -> dict[int, int]:
    """Return the positions that the change logs of all shards had at one instant during this call.

    A *quiet* shard has the same position before and after that instant (a double collect; Afek et al., "Atomic
    Snapshots of Shared Memory", 1993). The busy ones are read atomically in between. Each failed round finds another
    busy shard, so this ends.
    """
    quiet = await read_positions(router, range(1, router.client.shards + 1))
    busy: list[int] = []
    while True:
        instant = await _read_positions_atomically(router, busy)
        later = await read_positions(router, quiet)
        if later == quiet:
            return quiet | instant
        busy += [shard for shard in quiet if later[shard] != quiet[shard]]
        quiet = {shard: position for shard, position in quiet.items() if shard not in busy}


async def _read_positions_atomically(router: Router, shards: Sequence[int]) -> dict[int, int]:
    """Read the positions at one instant. For several shards, that takes a two-phase commit that holds up writes."""
    if len(shards) <= 1:
        return await read_positions(router, shards)

    def key_in(shard: int) -> str:
        keys = (f"{BARRIER_KEY_PREFIX}{number}" for number in itertools.count())
        return next(key for key in keys if router.client.shard_of(key.encode()) == shard)

    results = await router.run_atomically([(key_in(shard), MongoOp(kind=MongoOp.BARRIER)) for shard in shards])
    return {shard: result.position for shard, result in zip(shards, results, strict=True)}


def no_such_transaction(reason: str) -> MongoError:
    return MongoError(ErrorCode.NO_SUCH_TRANSACTION, f"the transaction has been aborted: {reason}")


class Transaction:
    """One transaction, for the duration of one command. Methods raise MongoError and TenfoldError."""

    def __init__(self, router: Router, transaction_id: MongoTransactionId) -> None:
        self._router = router
        self._id = transaction_id
        self._key = transaction_id.session.decode()

    async def _send(
        self, kind: MongoOp.Kind.ValueType, collections: Sequence[str] = (), snapshot: dict[int, int] | None = None
    ) -> MongoTransaction:
        """Run an operation on the session, and return the transaction's new state."""
        request = MongoTransaction(id=self._id, collections=collections, snapshot=snapshot)
        newest = (await self._router.run(self._key, MongoOp(kind=kind, transaction=request))).transaction
        if newest.id != self._id:
            raise MongoError(ErrorCode.TRANSACTION_TOO_OLD, "the session has started a newer transaction")
        return newest

    async def enter(self, written: Sequence[str], *, is_first: bool) -> Router:
        """Return the router for a command that may write to the collections `written`."""
        if is_first:
            transaction = await self._send(MongoOp.BEGIN, written, await take_snapshot(self._router))
        else:
            transaction = await self._send(MongoOp.CONTINUE, written)
        _require_active(transaction)
        return self._router.within(transaction)

    async def commit(self) -> None:
        """Apply the staged writes and mark the transaction as committed, atomically. Idempotent."""
        transaction = await self._send(MongoOp.CONTINUE)
        if transaction.state == MongoTransaction.COMMITTED:
            return
        _require_active(transaction)
        apply = MongoOp(kind=MongoOp.APPLY, transaction=MongoTransaction(id=self._id))
        ops = [(self._key, MongoOp(kind=MongoOp.COMMIT, transaction=transaction))]
        try:
            await self._router.run_atomically(ops + [(name, apply) for name in transaction.collections])
        except TenfoldError as error:
            if error.code not in (Code.CONDITION_FAILED, Code.INVALID_ARGUMENT):
                raise
            if await self.abort():  # Otherwise another attempt at this commit has succeeded.
                raise no_such_transaction(error.message) from None

    async def abort(self) -> bool:
        """Abort the transaction and release its locks. Return False if it has committed instead."""
        transaction = await self._send(MongoOp.ABORT)
        if transaction.state == MongoTransaction.COMMITTED:
            return False
        discard = MongoOp(kind=MongoOp.DISCARD, transaction=MongoTransaction(id=self._id))
        with suppress(TenfoldError):  # The next write that they block discards them.
            await asyncio.gather(*(self._router.run(name, discard) for name in transaction.collections))
        return True


def already_committed() -> MongoError:
    return MongoError(ErrorCode.TRANSACTION_COMMITTED, "the transaction has been committed")


def _require_active(transaction: MongoTransaction) -> None:
    if transaction.state == MongoTransaction.COMMITTED:
        raise already_committed()
    if transaction.state == MongoTransaction.ABORTED:
        raise no_such_transaction("a command of it has failed, it has expired, or it was idle and blocked a write")
