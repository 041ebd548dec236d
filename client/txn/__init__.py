"""The client of the shard databases, on which the clients of queues, items, blobs and search are built.

`Transactions` adds batching, single queries, outbox delivery and cleanup to the coordinator of two-phase commit.

coordinator.py  two-phase commit and snapshot reads
resolver.py     delays the last step of a transaction, to batch it with later requests
requests.py     the request kinds
service.py      `StoreClient`, the base class for the client of a store

A *store* is a service's part of a shard's database. An *intent* is a transaction's prepared operations in one shard,
and a *decision* is the record of its commit or abort. A shard's *outbox* (`put_off` in messages) holds operations that
it has committed to send to other shards, such as index updates and dead letters.

A *step* is one message of a transaction to one shard, and the *primary* is the shard that records the decision. An
idempotency *token* makes a repeated transaction return its earlier results. It is stored with a *fingerprint* of the
request, which detects a token that is reused for a different request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import suppress
from typing import NamedTuple

from tenfold.client.core.context import ClientContext
from tenfold.client.core.long_poll import poll_leader
from tenfold.client.core.renewals import Renewals
from tenfold.client.core.request import Request, RequestKind, raise_if_error
from tenfold.client.core.tasks import Tasks, await_shielded
from tenfold.client.old_names import add_old_names
from tenfold.client.txn.coordinator import ABORT_AFTER_S, Coordinator
from tenfold.client.txn.requests import (
    FRAMING_BYTES,
    LEASE_QUERY,
    LINEARIZABLE_QUERY,
    REPLY_BYTES,
    SHARD_OF_KEY,
    SHARED_TRANSACTION,
    STALE_QUERY,
    expect_result,
    parse_answer,
)
from tenfold.cluster.errors import TenfoldError
from tenfold.proto.gen.txn_pb2 import Decision, Intent, Txn, TxnAnswer, TxnOp, TxnQuery, TxnResult

BATCHED_OP_BYTES_MAX = 4096
"""A larger operation does not share a transaction with those of other callers."""
BATCHING_PAUSE_S = 1.0
"""How long batching is suspended after a rejection, because more rejections are likely."""
UNDO_TIMEOUT_S = 1.0
"""How long a cancelled call may take to learn its result and undo it."""
FINGERPRINT_TIMEOUT_S = 0.1
"""How long `find_fingerprints` waits for a shard."""
FORGET_BATCH_MAX = 16
"""How many decisions are deleted at once. Their steps share the client's queue with its callers' requests."""
FORGET_S_MAX = 0.25
"""How long one sweep may spend deleting decisions. This is half of the interval between a leader's sweeps."""
FANOUT_EVENTS_PER_STEP = 8
"""An SNS topic copies each event for all its subscriptions, and the copies of one step share a log entry."""


class _OutboxDelivery(NamedTuple):
    """The result of emptying a shard's outbox."""

    entry_count: int
    last_page: TxnAnswer
    """The last listing of the shard's unfinished work, which also has its intents and expired decisions."""
    deadline: float
    """The deadline of that listing, which also applies to the work that follows from it."""


class Transactions(Coordinator):
    """Run the low-level shard operations on which the other services are built. Prefer `Client.transaction`."""

    def __init__(self, context: ClientContext) -> None:
        super().__init__(context)
        self._shards_to_deliver: set[int] = set()  # those whose outbox delivery is scheduled but has not begun
        self._batching_paused_until = 0.0

    @property
    def context(self) -> ClientContext:
        """The state that the client's services share."""
        return self._context

    @property
    def tasks(self) -> Tasks:
        """The client's background tasks."""
        return self._context.tasks

    @property
    def renewals(self) -> Renewals:
        """Marks the requests on which a lease depends."""
        return self._context.batcher.renewals

    @property
    def shards(self) -> int:
        """The number of data shards in the cluster."""
        return self._context.router.shards

    def seconds_until(self, deadline: float) -> float:
        """Return the time that remains until a result of `deadline`, as the `deadline_s` of a further request."""
        return deadline - self._context.clock.monotonic()

    # -- single operations ---------------------------------------------------------------------------------------------

    async def run_one(
        self, op: TxnOp, deadline_s: float | None = None, left: Callable[[bytes], Awaitable[None]] | None = None
    ) -> bytes:
        """Run one small operation, batched with those of other callers, and return its result.

        `left` is a function that undoes the operation; the parameter has this name for compatibility. If it is given
        and the caller is cancelled, the call waits briefly for the result and passes it to that function.
        """
        undo = left
        deadline = self.deadline(deadline_s)
        request = self.join_batch(SHARED_TRANSACTION, op.key, op, op.ByteSize(), deadline)
        if request is not None:
            try:
                result: bytes | None = raise_if_error(await request.future)
            except asyncio.CancelledError:
                if undo is not None:
                    await self._undo(request.wait_after_cancel(), undo)
                raise
            if result is not None:
                return result
            deadline_s = self.pause_batching(deadline)  # The batch was rejected, so run the operation alone.
        if undo is None:
            return await self._run_unbatched(op, deadline_s)
        task = asyncio.create_task(self._run_unbatched(op, deadline_s))
        try:
            return await await_shielded(task)
        except asyncio.CancelledError:
            await self._undo(task, undo)
            raise

    async def _undo(self, outcome: Awaitable[object], undo: Callable[[bytes], Awaitable[None]]) -> None:
        """Undo a cancelled call, even if its caller is cancelled again or closes the client."""
        await await_shielded(self.tasks.finish(_undo_after_cancel(outcome, undo), "undo of a cancelled call"))

    async def _run_unbatched(self, op: TxnOp, deadline_s: float | None) -> bytes:
        """Run one operation in a transaction of its own, and return its result."""
        return (await self.run(op, deadline_s=deadline_s))[0]

    def join_batch(self, kind: RequestKind, key: bytes, payload: object, size: int, deadline: float) -> Request | None:
        """Queue a request to be batched with others for the shard of `key`, and return it.

        `kind` encodes the batch, and `payload` is this request's share of it, in the form that `kind` expects. `size`
        is the payload's size in bytes, and `deadline` is a time on the client's monotonic clock.

        The result is None, and nothing is queued, if the request is too large to share a batch or batching is paused.
        If the batch is rejected, call `pause_batching` and send the request alone.
        """
        context = self._context
        if size > BATCHED_OP_BYTES_MAX or context.clock.monotonic() < self._batching_paused_until:
            return None
        self.counts["transactions"] += 1
        shard = self.shard_of(key)
        if shard in self._resolver.delayed:  # Resolve this client's intents first, or their locks may block the batch.
            self._resolver.flush(shard)
        return context.send(shard, kind, payload, size + FRAMING_BYTES, deadline)

    def pause_batching(self, deadline: float) -> float:
        """Suspend batching briefly after a batch was rejected.

        `deadline` is that of the rejected request. Returns the seconds until then, as the `deadline_s` of its retry.
        """
        now = self._context.clock.monotonic()
        self._batching_paused_until = now + BATCHING_PAUSE_S
        return deadline - now

    # -- idempotency tokens --------------------------------------------------------------------------------------------

    async def find_results(self, key: bytes, token: bytes, *, deadline_s: float | None = None) -> list[bytes] | None:
        """Return the results of a recent transaction with this token in the shard of `key`, or None."""
        result = await self._find_token(self.shard_of(key), token, self._context.deadline(deadline_s))
        return list(result.results) if result is not None else None

    async def find_fingerprints(self, token: bytes) -> list[bytes]:
        """Return the fingerprints of recent transactions with this token, from the shards that answer promptly."""
        deadline = self._context.deadline(FINGERPRINT_TIMEOUT_S)
        lookups = (self._find_token(shard, token, deadline, LEASE_QUERY) for shard in range(1, self.shards + 1))
        results = await asyncio.gather(*lookups, return_exceptions=True)
        return [result.said for result in results if isinstance(result, TxnResult)]  # `said` is the fingerprint.

    # -- single queries ------------------------------------------------------------------------------------------------

    async def ask(
        self,
        query: TxnOp,
        *,
        shard: int = SHARD_OF_KEY,
        stale: bool = False,
        lease: bool = False,
        deadline_s: float | None = None,
        reply_bytes: int = REPLY_BYTES,
    ) -> bytes:
        """Run one query and return its answer, which can be up to `reply_bytes` long.

        The query goes to the shard of its key unless `shard` is given. By default it is linearizable. With `lease`, the
        leader answers under its Raft leader lease, which saves a round trip but relies on bounded clock drift. With
        `stale`, any replica may answer, and the answer may lack recent writes. If both are set, `stale` wins.
        """
        deadline = self._context.deadline(deadline_s)
        request = TxnQuery(op=query)
        shard = shard or self.shard_of(query.key)  # SHARD_OF_KEY is 0.
        if stale:
            return parse_answer(await self._send_query(shard, request, deadline, STALE_QUERY, reply_bytes)).body
        reply = self._send_query(shard, request, deadline, LEASE_QUERY if lease else LINEARIZABLE_QUERY, reply_bytes)
        return await self._read_resolving_intents(shard, request, deadline, reply, reply_bytes)

    async def long_poll(self, query: TxnOp, wait_s: float) -> bytes | None:
        """Long-poll a query for up to `wait_s` seconds. Return None if it was interrupted, as by a failover."""
        body = TxnQuery(op=query, wait_ms=max(1, int(wait_s * 1000))).SerializeToString()
        reply = await poll_leader(self._context, self.shard_of(query.key), "txn", body, wait_s)
        return None if reply is None else TxnAnswer.FromString(reply).body

    # -- cleanup -------------------------------------------------------------------------------------------------------

    async def sweep(self, shard: int, *, only_put_off: bool = False, left: Container[bytes] | None = None) -> int:
        """Deliver a shard's outbox, resolve its unfinished transactions, and delete one page of expired decisions.

        A transaction that stays undecided for ABORT_AFTER_S is aborted. Returns the number of outbox entries delivered
        plus the number of intents listed. 0 therefore means that the shard had no unfinished work.

        `only_put_off` and `left` are deprecated. Call `deliver_outbox` and `sweep_overdue` instead.
        """
        if left is not None:
            return await self.sweep_overdue(shard, overdue_ids=() if only_put_off else left)
        if only_put_off:
            return await self.deliver_outbox(shard)
        delivered_count, unfinished, deadline = await self._empty_outbox(shard)
        await self._resolve_listed_intents(shard, unfinished.intents, deadline, abort_after_s=ABORT_AFTER_S)
        await self._delete_expired_decisions(shard, unfinished.decisions, deadline, fetch_more=False)
        return delivered_count + len(unfinished.intents)

    async def sweep_overdue(self, shard: int, overdue_ids: Container[bytes]) -> int:
        """Deliver a shard's outbox, resolve the transactions in `overdue_ids`, and delete expired decisions.

        Overdue transactions that are undecided are aborted at once. Decisions are deleted for up to FORGET_S_MAX.
        Returns the same count as `sweep`, which includes the intents that were not overdue.
        """
        delivered_count, unfinished, deadline = await self._empty_outbox(shard)
        overdue_intents = [intent for intent in unfinished.intents if intent.id in overdue_ids]
        await self._resolve_listed_intents(shard, overdue_intents, deadline, abort_after_s=0)
        await self._delete_expired_decisions(shard, unfinished.decisions, deadline, fetch_more=True)
        return delivered_count + len(unfinished.intents)

    async def deliver_outbox(self, shard: int) -> int:
        """Deliver a shard's outbox and delete one page of expired decisions, but leave its intents unresolved.

        Returns the same count as `sweep`, which includes those intents.
        """
        delivered_count, unfinished, deadline = await self._empty_outbox(shard)
        await self._delete_expired_decisions(shard, unfinished.decisions, deadline, fetch_more=False)
        return delivered_count + len(unfinished.intents)

    async def _empty_outbox(self, shard: int) -> _OutboxDelivery:
        """Deliver a shard's outbox page by page, each with a new deadline, until no further page remains."""
        entry_count = 0
        while True:
            deadline = self._context.deadline(None)
            page = await self._list_unfinished(shard, deadline)
            outbox_entries = page.put_off
            if outbox_entries:
                await self._deliver_outbox_page(shard, page, deadline)
            entry_count += len(outbox_entries)
            if not page.more:
                return _OutboxDelivery(entry_count, page, deadline)

    async def _resolve_listed_intents(
        self, shard: int, intents: Sequence[Intent], deadline: float, *, abort_after_s: float
    ) -> None:
        """Resolve intents of `shard` concurrently, and abort transactions that stay undecided for `abort_after_s`."""
        await asyncio.gather(*(self._wait_for_intent(shard, intent, deadline, abort_after_s) for intent in intents))

    async def _list_unfinished(self, shard: int, deadline: float) -> TxnAnswer:
        """Return the first page of a shard's outbox, intents and expired decisions (the query LEFT)."""
        return parse_answer(await self._send_query(shard, TxnQuery(kind=TxnQuery.LEFT), deadline))

    async def _delete_expired_decisions(
        self, shard: int, decisions: Sequence[Decision], deadline: float, *, fetch_more: bool
    ) -> None:
        """Delete `decisions`. With `fetch_more`, continue with further pages for up to `FORGET_S_MAX`."""
        stop_at = self._context.clock.monotonic() + FORGET_S_MAX
        while decisions:
            for start in range(0, len(decisions), FORGET_BATCH_MAX):
                await self._forget_decisions(shard, decisions[start : start + FORGET_BATCH_MAX])
            if not fetch_more or self._context.clock.monotonic() > stop_at:
                break
            decisions = (await self._list_unfinished(shard, deadline)).decisions

    async def _forget_decisions(self, primary: int, decisions: Sequence[Decision]) -> None:
        """Make sure that no participant still has an intent of these transactions, then delete their decisions.

        `primary` is the shard that stores the decisions. A FINISH step resolves an intent, and a FORGET step deletes a
        decision. Only the decision to commit lists participants (see node/engines/two_phase_commit/participant.py), so
        every FINISH step is a commit.
        """
        deadline = self._context.deadline(None)
        finish_steps = [
            (participant, Txn(step=Txn.FINISH, id=decision.id, committed=True))
            for decision in decisions
            for participant in decision.shards
        ]
        forget_steps = [(primary, Txn(step=Txn.FORGET, id=decision.id)) for decision in decisions]
        for steps in (finish_steps, forget_steps):
            # In parallel: one at a time, decisions would expire faster than they are deleted.
            futures = [self.send(shard, step, deadline) for shard, step in steps]
            for future in futures:
                expect_result(await future)

    # -- outbox delivery -----------------------------------------------------------------------------------------------

    def start_outbox_delivery(self, *shards: int) -> None:
        """Deliver the outboxes of these shards in the background."""
        if new_shards := set(shards) - self._shards_to_deliver:
            self._shards_to_deliver |= new_shards
            self._context.tasks(self._deliver_outboxes(new_shards), "put off")  # The string is the task's name.

    async def propagate_outbox(self, *shards: int) -> None:
        """Deliver the outboxes of these shards: in the background, or at once if the cluster has only one shard.

        Exploration uses one shard. A lag there must come from a planned fault, not from the load of the machine.
        """
        if self.shards == 1:
            await self._deliver_outboxes(set(shards))
        else:
            self.start_outbox_delivery(*shards)

    async def _deliver_outboxes(self, shards: set[int]) -> None:
        """Deliver each shard's outbox. Errors are ignored, because the shard's leader also delivers it.

        `wait_until_resolved` does not raise the errors of its steps, so a failing shard does not hold up the others.
        """
        for shard in shards:
            self._shards_to_deliver.discard(shard)
            await self._resolver.wait_until_resolved(shard)  # An intent adds to the outbox only when it is applied.
            with suppress(TenfoldError):
                await self.deliver_outbox(shard)

    async def _deliver_outbox_page(self, source: int, page: TxnAnswer, deadline: float) -> None:
        """Send outbox entries of the shard `source` to their target shards, then delete them from the outbox.

        `page.put_off` holds the entries' operations, and `page.numbers` their sequence numbers.
        """
        steps_by_target = self._build_delivery_steps(source, page)
        await asyncio.gather(
            *(self._send_in_order(target, steps, deadline) for target, steps in steps_by_target.items())
        )
        # SENT deletes all entries up to and including this number.
        expect_result(await self.send(source, Txn(step=Txn.SENT, numbers=[page.numbers[-1]]), deadline))
        self.start_outbox_delivery(*steps_by_target)  # A delivered operation may have added to its target's outbox.

    def _build_delivery_steps(self, source: int, page: TxnAnswer) -> dict[int, list[Txn]]:
        """Group outbox entries by target shard, into SEND steps of at most half a request each.

        Each step names the shard `source` in its field `home`, so that the target can skip entries that it has already
        applied.
        """
        step_bytes_max = self._context.limits.request_bytes_max // 2
        steps_by_target: dict[int, list[Txn]] = {}
        for number, op in zip(page.numbers, page.put_off, strict=True):
            steps = steps_by_target.setdefault(self._context.router.shard_of(op.key), [])
            is_full = bool(steps) and op.layer == "fanout" and len(steps[-1].ops) >= FANOUT_EVENTS_PER_STEP
            if not steps or is_full or steps[-1].ByteSize() + op.ByteSize() > step_bytes_max:
                steps.append(Txn(step=Txn.SEND, home=source))
            steps[-1].numbers.append(number)
            steps[-1].ops.append(op)
        return steps_by_target

    async def _send_in_order(self, target: int, steps: list[Txn], deadline: float) -> None:
        """Send the steps one after another, because a shard skips entries that are older than the last it applied."""
        for step in steps:
            expect_result(await self._send_until_unblocked(target, step, deadline))

    # Deprecated aliases: the names that these members had in the first release.
    wait = long_poll
    one = run_one
    apart = pause_batching
    done = find_results
    said = find_fingerprints
    follow = start_outbox_delivery


async def _undo_after_cancel(outcome: Awaitable[object], undo: Callable[[bytes], Awaitable[None]]) -> None:
    """Wait briefly for the result of a cancelled call and pass it to `undo`. Give up on any error."""
    with suppress(TenfoldError, TimeoutError):
        async with asyncio.timeout(UNDO_TIMEOUT_S):
            result = raise_if_error(await outcome)
            if result is not None:  # None means that the batch was rejected, so there is nothing to undo.
                await undo(result)


add_old_names(__name__)
