"""Make reads and writes of keys respect the transactions across shards that have locked them.

A shard reports such locks only when a request meets them, so other requests do not come here.

- A read asks for the transaction's decision. After a commit, it has the intent applied and reads again.
- A write is refused. It waits until the intent is resolved, aborts a transaction that stays undecided, and is resent.

See docs/internals/shard-database.md.
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, cast

from tenfold.client.core.context import ClientContext
from tenfold.client.core.request import Outcome, Request, RequestKind
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.proto.gen import node_pb2
from tenfold.proto.gen.kv_pb2 import KvCommand, KvConflict, KvLock

if TYPE_CHECKING:
    from tenfold.client.txn.coordinator import Coordinator


class _Resent(RequestKind):
    """Encodes refused requests as `kind` does, but never in one command with new requests."""

    def __init__(self, kind: RequestKind, count_max: int = 0, refused_at: int = 0) -> None:
        super().__init__(kind.capability, count_max=count_max)
        self._kind = kind
        self._refused_at = refused_at

    def body(self, requests: list[Request]) -> bytes:
        return self._kind.body(requests) + KvCommand(refused_at=self._refused_at).SerializeToString()

    def outcomes(self, requests: list[Request], reply: node_pb2.SubReply) -> Sequence[Outcome]:
        return self._kind.outcomes(requests, reply)


class WriteConflicts:
    """Resends the refused commands of one `kind`."""

    def __init__(self, context: ClientContext, kind: RequestKind) -> None:
        self._context = context
        self._kind = kind
        self._bystanders = _Resent(kind, kind.count_max)
        """For the requests that only shared a command with a blocked one. They wait for nothing."""

    async def outcome_of(self, request: Request, shard: int, keys: Collection[bytes] | None) -> Outcome:
        """Return the first outcome of a request that is not a refusal because of locks, or an error at its deadline.

        `keys` are all that it writes, reads or compares, or None if the shard chooses them.
        """
        outcome = await request.future
        refused_at = 0
        while isinstance(outcome, TenfoldError) and outcome.code is Code.TRANSACTION_CONFLICT:
            # The reply to a retry, which comes from the session table, has no body. The next refusal has one.
            conflict = KvConflict.FromString(cast(bytes, outcome.details.get("body", b"")))
            blockers = [lock for lock in conflict.locks if keys is None or not set(lock.keys).isdisjoint(keys)]
            if blockers and not refused_at and keys is not None and len(set(keys)) == 1:
                refused_at = conflict.index
            kind = _Resent(self._kind, refused_at=refused_at) if blockers or refused_at else self._bystanders
            try:
                await self._wait_for(blockers, shard, request.deadline)
                outcome = await self._context.resend(shard, request, kind).future
            except TenfoldError as error:
                return error
        return outcome

    async def _wait_for(self, locks: Sequence[KvLock], shard: int, deadline: float) -> None:
        """Return once the locks are released. Any failure is definite, because the write is not under way."""
        for lock in locks:
            try:
                await _coordinator(self._context).wait_for_intent(shard, lock.intent, deadline)
            except TenfoldError as error:
                problem = f"a key is locked by a transaction that shard {lock.intent.home} decides; nothing was written"
                raise TenfoldError(Code.TRANSACTION_CONFLICT, f"{problem}: {error.message}") from None


async def is_outdated(context: ClientContext, shard: int, read: Request, locks: Sequence[KvLock]) -> bool:
    """Return whether an answer lacks a committed transaction that holds one of `locks`. That is then applied.

    A stale read may lack any recent write, and does not depend on other shards.
    """
    if read.kind.consistency == node_pb2.STALE:
        return False
    return await _coordinator(context).apply_committed(shard, [lock.intent for lock in locks], read.deadline)


def _coordinator(context: ClientContext) -> Coordinator:
    from tenfold.client.txn.coordinator import Coordinator  # Most programs that use keys never need it.

    return Coordinator(context)
