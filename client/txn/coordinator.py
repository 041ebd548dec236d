"""The coordinator of two-phase commit, and reads that take prepared transactions into account.

The highest-numbered shard of a transaction is its *primary* (`home` in messages), and the others are its
*participants*. A *step* is one message (`Txn`) to one shard. An attempt to commit has three phases:

1. `_prepare_in_parallel` or `_prepare_in_order`: every participant stores its operations as an *intent* and locks what
   they touch.
2. `_commit_at_primary`: the primary applies its operations and records the *decision*. This is the commit point.
3. `_resolve_intents`: a FINISH step makes each participant apply or discard its intent.

The first attempt prepares all shards in parallel and aborts on any conflict. Later attempts lock the shards one by one
in ascending order and wait for blockers. This order rules out deadlock, so some transaction always makes progress.

A client that finds an intent asks its primary for the decision and resolves it, whoever created it. If there is no
decision within `ABORT_AFTER_S` on that client's clock, the client aborts the transaction at the primary. Percolator
(Peng and Dabek, OSDI 2010) recovers from a crashed coordinator in the same way.

A node lets a named credential send a step only with a *proof*. That of the coordinator is the secret from which it has
derived the transaction's ID. Other clients pass on the proofs that they get with the transaction's state.

An idempotency *token* makes a repeated transaction return its earlier results. It is stored with a *fingerprint* of the
request, which detects a token that is reused for a different one.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from typing import TypeGuard

from tenfold.client.core.context import ClientContext
from tenfold.client.core.long_poll import query_unbatched
from tenfold.client.core.request import RequestKind
from tenfold.client.txn.requests import (
    BATCHED_REPLY_BYTES_MAX,
    FRAMING_BYTES,
    LINEARIZABLE_QUERY,
    REPLY_BYTES,
    SHARD_OF_KEY,
    STEPS,
    QueryOutcome,
    StepOutcome,
    expect_result,
    parse_answer,
)
from tenfold.client.txn.resolver import DelayedResolver
from tenfold.cluster.access.transactions import ABORT_AFTER_S, ID_TIME_BYTES, id_of
from tenfold.cluster.errors import Code, PermissionDenied, TenfoldError, invalid
from tenfold.cluster.service_specs import ROUTING_KEY_SUFFIX_BYTES_MAX
from tenfold.proto.gen.entry_pb2 import Fence
from tenfold.proto.gen.queue_pb2 import QueueOp
from tenfold.proto.gen.txn_pb2 import Decision, Intent, Txn, TxnAnswer, TxnOp, TxnQuery, TxnResult

POLL_INTERVAL_S = 0.005
"""The mean time between two checks of a blocking transaction."""
RECOVERY_WAIT_S = 2.5
"""By then, a shard's leader has resolved an abandoned intent (see node/engines/two_phase_commit/recovery.py)."""
SECRET_RANDOM_BYTES = 12
RETRYABLE_CODES = (Code.TRANSACTION_CONFLICT, Code.TRANSACTION_ABORTED)
"""The failures that other transactions cause: one holds a needed lock, or has aborted this one for being slow."""

# Protobuf enum lookups are slow, and every cross-shard transaction needs these.
PREPARE = Txn.PREPARE
FINISH = Txn.FINISH

Outcomes = dict[int, StepOutcome]
"""The outcome of one attempt in each shard that it reached."""


@dataclass(slots=True)
class Plan:
    """A transaction, split by shard. It is the same for all attempts."""

    ops: Sequence[TxnOp]
    positions: dict[int, list[int]]
    """For each shard, the positions of its operations in `ops`."""
    participants: list[int]
    """The shards other than the primary, in locking order."""
    primary: int
    token: bytes
    fingerprint: bytes
    deadline: float
    """When to give up, on the client's monotonic clock."""
    delay_resolution: bool
    """Whether the participants may learn of the commit later, together with other requests."""
    is_primary_fixed: bool
    """Whether the caller has named the primary, which may then have had other operations under the same token."""
    fences: Sequence[Fence] = ()
    """The fencing tokens that the primary checks."""

    def ops_of(self, shard: int) -> list[TxnOp]:
        """Return the operations that belong to `shard`."""
        return [self.ops[position] for position in self.positions[shard]]

    def awaited_participants(self) -> list[int]:
        """Return the participants that must have applied the transaction before its caller continues.

        Otherwise a watch that the caller starts next would report the keys, and its next write or send would be refused
        once.
        """
        return [
            shard
            for shard in self.participants
            if any((op.layer == "kv" and not self.delay_resolution) or _has_group(op) for op in self.ops_of(shard))
        ]

    def merge_results(self, results_by_shard: dict[int, TxnResult]) -> list[bytes]:
        """Return the results in the order of `ops`. Those of a shard that is missing are empty."""
        merged = [b""] * len(self.ops)
        for shard, shard_result in results_by_shard.items():
            for position, result in zip(self.positions[shard], shard_result.results, strict=True):
                merged[position] = result
        return merged


class Coordinator:
    """Commits transactions and runs reads over any number of shards."""

    def __init__(self, context: ClientContext) -> None:
        self._context = context
        self.deadline = context.deadline  # converts a timeout in seconds (None for the default) to a monotonic time
        self._resolver = DelayedResolver(context, self.send)  # holds the FINISH steps that may be delayed
        self.counts = {"transactions": 0}  # how many this client has started; tests read it

    def shard_of(self, key: bytes) -> int:
        """Return the shard that stores `key`. Raises InvalidArgument if the key is too long."""
        if len(key) > self._context.limits.key_bytes_max + ROUTING_KEY_SUFFIX_BYTES_MAX:
            # The message gives the limit for the caller's key, without the bytes that a service's encoding adds.
            raise invalid("key", f"{len(key)} bytes, at most {self._context.limits.key_bytes_max}")
        return self._context.router.shard_of(key)

    # -- two-phase commit ----------------------------------------------------------------------------------------------

    async def run(
        self,
        *ops: TxnOp,
        shard: int = SHARD_OF_KEY,
        token: bytes = b"",
        fingerprint: bytes = b"",
        deadline_s: float | None = None,
        unhurried: bool = False,
        primary: int = SHARD_OF_KEY,
        fences: Sequence[Fence] = (),
    ) -> list[bytes]:
        """Commit `ops` atomically, with two-phase commit if they span shards, and return their results in order.

        `shard` runs all operations in that shard, whatever their keys. With `unhurried`, the participants may be
        informed of the commit later, in a batch with other requests.

        `token` is an optional idempotency token. `fingerprint` identifies the request, and is stored with the
        token. If the token was already committed, nothing is applied again, and only the results of the primary shard
        are returned. If it was committed with a different fingerprint, the call raises InvalidArgument.

        The primary stores the token. A caller whose repetition may be routed differently therefore names the
        `primary`, and then gets no earlier results. A higher shard is then locked out of order, and a deadlock ends
        with an abort after `ABORT_AFTER_S`.

        `fences` are fencing tokens, which the primary checks as it commits.

        If an operation is rejected, nothing is applied and `error.details["failed"]` is its position in `ops`.
        """
        self._resolver.on_transaction_start()
        try:
            deadline = self.deadline(deadline_s)
            positions = self._group_by_shard(ops, shard)
            is_primary_fixed = primary != SHARD_OF_KEY
            if is_primary_fixed:
                participants = [participant for participant in positions if participant != primary]
                positions.setdefault(primary, [])
            else:
                *participants, primary = positions.keys()
            plan = Plan(
                ops, positions, participants, primary, token, fingerprint, deadline, unhurried, is_primary_fixed, fences
            )
            self.counts["transactions"] += 1
            results = await self._attempt(plan, wait_for_locks=False)
            while results is None:
                results = await self._attempt(plan, wait_for_locks=True)
            return results
        finally:
            self._resolver.on_transaction_end()

    def _group_by_shard(self, ops: Sequence[TxnOp], fixed_shard: int) -> dict[int, list[int]]:
        """Return the positions of each shard's operations, in the order in which all clients lock shards.

        Unless `fixed_shard` is SHARD_OF_KEY, all operations go to that shard.
        """
        positions: dict[int, list[int]] = {}
        for position, op in enumerate(ops):
            positions.setdefault(fixed_shard or self.shard_of(op.key), []).append(position)
        return dict(sorted(positions.items()))

    async def _attempt(self, plan: Plan, *, wait_for_locks: bool) -> list[bytes] | None:
        """Run two-phase commit once. Return the results, or None after a conflict that is worth a retry.

        With `wait_for_locks`, the shards are locked one by one, and each step waits for the transactions that block it.
        Otherwise they are prepared in parallel, and a conflict aborts the attempt. Before it returns None, the call
        waits for the blocking transactions to end.

        If the plan's token was already committed, this returns the stored results of the primary. Any failure that is
        not a conflict is raised.
        """
        secret = self._new_secret() if plan.participants else b""
        txn_id = id_of(secret) if secret else b""  # A transaction in a single shard records no decision.
        prepare_steps = {
            shard: Txn(step=PREPARE, id=txn_id, proof=secret, home=plan.primary, ops=plan.ops_of(shard))
            for shard in plan.participants
        }
        if wait_for_locks:
            outcomes = await self._prepare_in_order(prepare_steps, plan.deadline)
        else:
            outcomes = await self._prepare_in_parallel(prepare_steps, plan.deadline)
        if all(map(_succeeded, outcomes.values())):
            outcomes[plan.primary] = await self._commit_at_primary(plan, txn_id, secret, wait_for_locks)
        successes = {shard: outcome for shard, outcome in outcomes.items() if _succeeded(outcome)}
        primary_result = successes.get(plan.primary)
        # A success without `committed` is the stored result of an earlier transaction with the same token.
        committed = primary_result is not None and primary_result.committed
        if plan.participants:
            await self._resolve_intents(plan, txn_id, secret, committed)
        if committed:
            return plan.merge_results(successes)
        if (earlier := await self._earlier_result(plan, outcomes, primary_result)) is not None:
            await self._apply_earlier_intents(plan, earlier)
            return plan.merge_results({} if plan.is_primary_fixed else {plan.primary: earlier})
        _raise_unless_retryable(plan, outcomes)
        await self._wait_for_blockers(outcomes, plan.deadline)
        return None

    async def _earlier_result(
        self, plan: Plan, outcomes: Outcomes, stored_result: TxnResult | None
    ) -> TxnResult | None:
        """Return the primary's result of an earlier transaction with the plan's token, or None if none is known.

        `outcomes` are those of an attempt that did not commit, and `stored_result` is the earlier result if the primary
        has returned it there. Raises InvalidArgument if the earlier transaction had another fingerprint.
        """
        if stored_result is None and plan.token and any(map(_is_rejected, outcomes.values())):
            # The effects of an earlier transaction with this token may be the reason for the rejection.
            stored_result = await self._find_token(plan.primary, plan.token, plan.deadline)
        if stored_result is None:
            return None
        stored_fingerprint = stored_result.fingerprint
        if stored_fingerprint not in (b"", plan.fingerprint):  # Earlier releases stored none.
            raise invalid("token", "already used for a different transaction; use a new token")
        return stored_result

    async def _apply_earlier_intents(self, plan: Plan, earlier: TxnResult) -> None:
        """Apply what an earlier transaction with the plan's token has left prepared, if a message has a group.

        Other intents hold locks, so this attempt has already waited for them. The earlier transaction's shards count,
        because a queue may have been routed differently then. Raises DEADLINE_EXCEEDED if a shard fails.
        """
        if not any(map(_has_group, plan.ops)):
            return
        try:
            if earlier.HasField("origin"):
                intent = Intent(id=earlier.origin.id, home=plan.primary)
                for shard in earlier.origin.shards:
                    await self.apply_committed(shard, [intent], plan.deadline)
            else:
                await self._apply_unnamed_intents(plan)
        except TenfoldError as error:
            raise _not_visible_error(error) from None

    async def _apply_unnamed_intents(self, plan: Plan) -> None:
        """Apply every committed intent of the plan's primary, since releases up to 0.11.0 store no ID with a token."""
        try:
            for shard in plan.participants:
                if any(map(_has_group, plan.ops_of(shard))):
                    await self._apply_committed_intents(shard, plan.primary, plan.deadline)
        except PermissionDenied:  # Only an administrator may list intents, so the shard's leader has to apply them.
            await asyncio.sleep(min(RECOVERY_WAIT_S, plan.deadline - self._context.clock.monotonic()))

    async def _apply_committed_intents(self, shard: int, primary: int, deadline: float) -> None:
        unfinished = parse_answer(await self._send_query(shard, TxnQuery(kind=TxnQuery.LEFT), deadline))
        await self.apply_committed(shard, [intent for intent in unfinished.intents if intent.home == primary], deadline)

    def _new_secret(self) -> bytes:
        """Return the secret of a new transaction: 4 bytes of time, followed by 12 random bytes.

        The ID starts with that time too, which keeps the decisions of one second in the same database pages.
        """
        seconds = int(self._context.clock.monotonic()) % (1 << (8 * ID_TIME_BYTES))
        random_part = self._context.identity.randrange(0, 1 << (8 * SECRET_RANDOM_BYTES))
        return seconds.to_bytes(ID_TIME_BYTES, "big") + random_part.to_bytes(SECRET_RANDOM_BYTES, "big")

    async def _prepare_in_parallel(self, steps: dict[int, Txn], deadline: float) -> Outcomes:
        """Send the PREPARE steps to their shards all at once, and return every outcome, including conflicts."""
        futures = {shard: self.send(shard, step, deadline) for shard, step in steps.items()}
        outcomes: Outcomes = {}
        for shard, future in futures.items():
            outcomes[shard] = await future
        return outcomes

    async def _prepare_in_order(self, steps: dict[int, Txn], deadline: float) -> Outcomes:
        """Send the PREPARE steps one shard at a time, waiting for the transactions that block each, until one fails."""
        outcomes: Outcomes = {}
        for shard, step in steps.items():
            outcomes[shard] = await self._send_until_unblocked(shard, step, deadline)
            if not _succeeded(outcomes[shard]):
                break
        return outcomes

    async def _commit_at_primary(self, plan: Plan, txn_id: bytes, secret: bytes, wait_for_locks: bool) -> StepOutcome:
        """Apply the primary's operations and record the decision.

        If the outcome is unknown, raise the error and leave the intents. A client that finds them will ask the primary.

        With `wait_for_locks`, the step is repeated after each transaction that blocks it has ended.
        """
        ops = plan.ops_of(plan.primary)
        # The default kind of step, RUN, applies the operations at once.
        step = Txn(
            id=txn_id, proof=secret, shards=plan.participants, token=plan.token, fingerprint=plan.fingerprint, ops=ops
        )
        if wait_for_locks:
            outcome = await self._send_until_unblocked(plan.primary, step, plan.deadline, plan.fences)
        else:
            outcome = await self.send(plan.primary, step, plan.deadline, plan.fences)
        if isinstance(outcome, TenfoldError) and not outcome.definite:
            raise outcome
        return outcome

    async def _resolve_intents(self, plan: Plan, txn_id: bytes, secret: bytes, committed: bool) -> None:
        """Send the decision to the participants, or leave a commit to the resolver if the plan allows a delay.

        After a commit, this waits for the plan's `awaited_participants`. If one of them fails, it raises
        DEADLINE_EXCEEDED although the transaction has committed.
        """
        step = Txn(step=FINISH, id=txn_id, proof=secret, committed=committed)
        awaited = plan.awaited_participants() if committed else []
        if committed and plan.delay_resolution and not awaited:
            for shard in plan.participants:
                self._resolver.add(shard, step)
            return
        futures = {shard: self.send(shard, step, self._context.deadline(None)) for shard in plan.participants}
        for shard in awaited:
            outcome = await futures[shard]
            if isinstance(outcome, TenfoldError):
                raise _not_visible_error(outcome)

    async def _find_token(
        self, shard: int, token: bytes, deadline: float, kind: RequestKind = LINEARIZABLE_QUERY
    ) -> TxnResult | None:
        """Return the stored result of the transaction that committed in `shard` with this token, if any."""
        decisions = (await self._read_transaction_state(shard, token, deadline, kind)).decisions
        return TxnResult.FromString(decisions[0].result) if decisions else None

    # -- conflicts -----------------------------------------------------------------------------------------------------

    async def _send_until_unblocked(
        self, shard: int, step: Txn, deadline: float, fences: Sequence[Fence] = ()
    ) -> StepOutcome:
        """Send a step, and repeat it after each transaction that blocks it has ended."""
        outcome = await self.send(shard, step, deadline, fences)
        while (blocker := _blocker_of(outcome)) is not None:
            await self.wait_for_intent(shard, blocker, deadline)
            outcome = await self.send(shard, step, deadline, fences)
        return outcome

    async def _wait_for_blockers(self, outcomes: Outcomes, deadline: float) -> None:
        """Return once every transaction that blocked a step in `outcomes` has ended."""
        for shard, outcome in outcomes.items():
            if (blocker := _blocker_of(outcome)) is not None:
                await self.wait_for_intent(shard, blocker, deadline)

    async def wait_for_intent(
        self, shard: int, intent: Intent, deadline: float, abort_after_s: float = ABORT_AFTER_S
    ) -> None:
        """Return once an intent in `shard` is resolved. Resolve it here as soon as its transaction is decided.

        A transaction that is still undecided after `abort_after_s` is aborted. A named credential must also wait until
        the intent is `ABORT_AFTER_S` old. Raises TRANSACTION_CONFLICT if `deadline` comes first.
        """
        self._resolver.on_conflict()
        clock = self._context.clock
        abort_at = clock.monotonic() + abort_after_s
        while (state := await self._read_transaction_state(shard, intent.id, deadline)).intents:
            decision = await self._read_decision(intent, deadline)
            if decision is None and clock.monotonic() > abort_at and not state.is_too_early_to_abort:
                decision = await self._abort_if_undecided(intent, state.abort_proof, deadline)
            if decision is not None:
                await self._apply_decision(shard, decision, deadline)
                return
            if clock.monotonic() > deadline:
                raise TenfoldError(Code.TRANSACTION_CONFLICT)
            await asyncio.sleep(POLL_INTERVAL_S * (0.5 + self._context.random.random()))  # with jitter

    async def _read_decision(self, intent: Intent, deadline: float) -> Decision | None:
        """Ask the intent's primary for the decision. Return None if the transaction is undecided."""
        decisions = (await self._read_transaction_state(intent.home, intent.id, deadline)).decisions
        return decisions[0] if decisions else None

    async def _abort_if_undecided(self, intent: Intent, proof: bytes, deadline: float) -> Decision | None:
        """Have the intent's primary record an abort, unless the commit comes first, and return the decision."""
        result = expect_result(await self.send(intent.home, Txn(step=Txn.SETTLE, id=intent.id, proof=proof), deadline))
        if proof:  # A named credential needs one for the decision too, which only a query returns.
            return await self._read_decision(intent, deadline)
        return Decision(id=intent.id, committed=result.committed)

    async def _apply_decision(self, shard: int, decision: Decision, deadline: float) -> None:
        """Have `shard` apply or discard its intent of a decided transaction."""
        step = Txn(step=FINISH, id=decision.id, committed=decision.committed, proof=decision.proof)
        expect_result(await self.send(shard, step, deadline))

    async def _read_transaction_state(
        self, shard: int, txn_id: bytes, deadline: float, kind: RequestKind = LINEARIZABLE_QUERY
    ) -> TxnAnswer:
        """Return the intent and the decision that `shard` holds for a transaction ID or token."""
        query = TxnQuery(kind=TxnQuery.STATE, op=TxnOp(key=txn_id))
        return parse_answer(await self._send_query(shard, query, deadline, kind))

    # -- reads ---------------------------------------------------------------------------------------------------------

    async def read(self, *queries: TxnOp, deadline_s: float | None = None) -> list[bytes]:
        """Run queries against one consistent snapshot, without locks, by repeating them until two rounds agree."""
        deadline = self._context.deadline(deadline_s)
        previous_answers: list[bytes] | None = None
        while True:
            requests = [(self.shard_of(query.key), TxnQuery(op=query)) for query in queries]
            replies = [self._send_query(shard, query, deadline) for shard, query in requests]
            answers = [
                await self._read_resolving_intents(shard, query, deadline, reply)
                for (shard, query), reply in zip(requests, replies, strict=True)
            ]
            if answers == previous_answers:
                return answers
            previous_answers = answers

    async def _read_resolving_intents(
        self,
        shard: int,
        query: TxnQuery,
        deadline: float,
        reply: Awaitable[QueryOutcome],
        reply_bytes: int = REPLY_BYTES,
    ) -> bytes:
        """Return the answer to a query that has been sent, with the writes of every committed transaction.

        An answer ignores intents, which is correct unless their transaction has committed. In that case the intent is
        resolved and the query is repeated.

        `reply` is the pending reply to `query`, and `reply_bytes` limits the size of the answer if the query is
        repeated.
        """
        while True:
            answer = parse_answer(await reply)
            if not (answer.intents and await self.apply_committed(shard, answer.intents, deadline)):
                return answer.body
            reply = self._send_query(shard, query, deadline, reply_bytes=reply_bytes)

    async def apply_committed(self, shard: int, intents: Sequence[Intent], deadline: float) -> bool:
        """Have `shard` apply those of its intents whose transactions have committed. Return whether there were any."""
        has_applied = False
        for intent in intents:
            decision = await self._read_decision(intent, deadline)
            if decision is not None and decision.committed:
                await self._apply_decision(shard, decision, deadline)
                has_applied = True
        return has_applied

    # -- sending -------------------------------------------------------------------------------------------------------

    def send(self, shard: int, txn: Txn, deadline: float, fences: Sequence[Fence] = ()) -> asyncio.Future[StepOutcome]:
        """Send one step of a transaction. The returned future yields its result or its error, and may be ignored.

        The shard's delayed FINISH steps are sent first, so that this step does not run into their locks.
        """
        if shard in self._resolver.delayed:
            self._resolver.flush(shard)
        try:
            future = self._context.send(
                shard, STEPS, txn, txn.ByteSize() + FRAMING_BYTES, deadline, fences=fences
            ).future
        except TenfoldError as error:
            # The client is overloaded or closed. Raising would wrongly suggest that the earlier steps failed too.
            future = self._context.future()
            future.set_result(error)
        if txn.committed:  # Only the FINISH step of a committed transaction has this set.
            self._resolver.on_finish_sent(shard, future)
        return future

    def _send_query(
        self,
        shard: int,
        query: TxnQuery,
        deadline: float,
        kind: RequestKind = LINEARIZABLE_QUERY,
        reply_bytes: int = REPLY_BYTES,
    ) -> Awaitable[QueryOutcome]:
        """Send a query and return its pending outcome, which is a reply or an error.

        `kind` selects the consistency level, and `reply_bytes` limits the size of the answer. A query with a large
        limit is not batched. The shard's delayed FINISH steps are sent first.
        """
        body = query.SerializeToString()
        if shard in self._resolver.delayed:
            self._resolver.flush(shard)
        if reply_bytes > BATCHED_REPLY_BYTES_MAX:
            return query_unbatched(self._context, shard, kind, body, deadline)
        return self._context.send(shard, kind, body, len(body), deadline, reply_bytes=reply_bytes).future


def _has_group(op: TxnOp) -> bool:
    """Return whether an operation sends a message that has a group."""
    return op.layer == "queue" and bool(QueueOp.FromString(op.body).group)


def _not_visible_error(cause: TenfoldError) -> TenfoldError:
    problem = "the transaction committed, but some of its keys or messages are not visible yet"
    return TenfoldError(Code.DEADLINE_EXCEEDED, f"{problem}: {cause.message}")


def _succeeded(outcome: StepOutcome) -> TypeGuard[TxnResult]:
    """Return whether a step was answered and the shard accepted it."""
    return not isinstance(outcome, TenfoldError) and not outcome.code


def _is_rejected(outcome: StepOutcome) -> bool:
    """Return whether a shard rejected an operation for a reason that a retry would not remove."""
    return not isinstance(outcome, TenfoldError) and outcome.code != Code.OK and outcome.code not in RETRYABLE_CODES


def _blocker_of(outcome: StepOutcome) -> Intent | None:
    """Return the prepared transaction that blocked a step, if one did."""
    if isinstance(outcome, TenfoldError) or not outcome.HasField("blocker"):
        return None
    return outcome.blocker


def _raise_unless_retryable(plan: Plan, outcomes: Outcomes) -> None:
    """Raise the first error of an aborted attempt, unless it failed only because of other transactions.

    For a rejected operation, the error's `details` have its position in `plan.ops` as "failed". If the shard reports
    them, they also have "wait_ms", the time until a retry may succeed, and the shard's "results".
    """
    for shard, outcome in outcomes.items():
        if isinstance(outcome, TenfoldError):
            if outcome.definite:  # The step is known to have had no effect.
                raise outcome
            # The prepare may have succeeded, but without a commit at the primary it has no effect.
            message = f"the transaction could not be prepared and was not applied: {outcome.message}"
            raise TenfoldError(Code.DEADLINE_PASSED, message)
        if _is_rejected(outcome):
            details: dict[str, object] = {"failed": plan.positions[shard][outcome.failed]}
            if outcome.wait_ms:
                details["wait_ms"] = outcome.wait_ms
            if outcome.results:
                details["results"] = outcome.results
            raise TenfoldError(Code(outcome.code), outcome.message, **details)
