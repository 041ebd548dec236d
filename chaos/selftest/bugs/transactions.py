"""Planted bugs in two-phase commit and the outbox.

One shard of a transaction, its primary, records the decision to commit or abort. The others hold prepared writes
(intents) until a "finish" request applies or discards them. An outbox holds messages that a shard delivers later.
`fixed_shard` is the shard of all of a transaction's operations, or 0 if each operation's key decides.

A `Participant` is the part of a shard that takes part in transactions. It keeps its state in SQL tables: `decision` for
the outcomes, `intent` and `lock` for prepared transactions, and `inbox` for the outbox messages that it has applied.
The `Coordinator` runs in the client.
"""

from collections.abc import Awaitable, Sequence

from tenfold.chaos.selftest.bugs.patch import Patch, collect_bugs, plant
from tenfold.client.txn.coordinator import Coordinator
from tenfold.client.txn.requests import QueryOutcome, parse_answer
from tenfold.cluster.ports import View
from tenfold.node.engines.kv.locks import KeyLocks
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.proto.gen.kv_pb2 import KvLock
from tenfold.proto.gen.txn_pb2 import Intent, Txn, TxnOp, TxnQuery, TxnResult

ORIGINAL_COMMIT = Participant._commit
ORIGINAL_PREPARE = Participant._prepare
ORIGINAL_RESOLVE_INTENT = Participant._resolve_intent
ORIGINAL_RECEIVE_DELIVERY = Participant._receive_delivery
ORIGINAL_GROUP_BY_SHARD = Coordinator._group_by_shard


@plant(Participant, "_commit", workload="bank")
def decisions_are_lost(participant: Participant, txn: Txn, now_ms: int) -> TxnResult:
    """The primary shard of a transaction applies its part without recording the decision."""
    result = ORIGINAL_COMMIT(participant, txn, now_ms)
    participant.sql("DELETE FROM decision WHERE id=?", (txn.id,))
    return result


@plant(Participant, "_commit", workload="bank")
def late_coordinators_decide(participant: Participant, txn: Txn, now_ms: int) -> TxnResult:
    """The primary shard commits for a late coordinator after reporting the transaction as aborted.

    The recorded abort, which should make the commit fail, is deleted first.
    """
    participant.sql("DELETE FROM decision WHERE id=? AND NOT committed", (txn.id,))
    return ORIGINAL_COMMIT(participant, txn, now_ms)


@plant(Participant, "_abort_if_undecided", workload="bank")
def aborts_are_not_written(participant: Participant, txn: Txn, now_ms: int) -> TxnResult:
    """A transaction that timed out is reported as aborted, but the abort is not recorded."""
    row = participant.sql("SELECT committed FROM decision WHERE id=?", (txn.id,)).fetchone()
    if row is None:
        return TxnResult(committed=False)
    (committed,) = row
    return TxnResult(committed=committed)


@plant(Participant, "_resolve_intent", workload="bank")
def finishes_repeat(participant: Participant, txn: Txn, now_ms: int) -> TxnResult:
    """A repeated finish request is applied twice.

    A committed intent is not deleted, so a duplicate of the request finds it again.
    """
    row = participant.sql("SELECT time_ms, ops FROM intent WHERE id=?", (txn.id,)).fetchone()
    if row is not None:
        prepared_ms, serialized_ops = row
        participant.sql("DELETE FROM lock WHERE id=?", (txn.id,))
        if txn.committed:
            participant.apply_committed(Txn.FromString(serialized_ops).ops, prepared_ms)
        else:
            participant.sql("DELETE FROM intent WHERE id=?", (txn.id,))
    return TxnResult()


def _prepare_and_remember(participant: Participant, txn: Txn, now_ms: int) -> TxnResult:
    vars(participant).setdefault("prepared_here", set()).add(txn.id)
    return ORIGINAL_PREPARE(participant, txn, now_ms)


@plant(Participant, "_resolve_intent", Patch(Participant, "_prepare", _prepare_and_remember), found_by="kv-atomic")
def intents_stay_with_their_leader(participant: Participant, txn: Txn, now_ms: int) -> TxnResult:
    """A shard applies only the prepared writes that its leader has in memory, so a failover drops them."""
    is_known = txn.id in vars(participant).get("prepared_here", ())
    return ORIGINAL_RESOLVE_INTENT(participant, txn if is_known else Txn(id=txn.id), now_ms)


@plant(Participant, "_find_blocker", workload="bank")
def writers_ignore_what_is_prepared(participant: Participant, ops: Sequence[TxnOp]) -> Intent | None:
    """Writers ignore the locks of a prepared transaction."""
    return None


@plant(KeyLocks, "acquire", found_by="kv-isolated")
def keys_ignore_prepared_transactions(locks: KeyLocks, request: KvLock, index: int, view: View) -> None:
    """Plain reads and writes of a key do not notice that a transaction has prepared a write of it."""


@plant(Participant, "_receive_delivery", workload="bank", profile="in the dark")
def what_is_put_off_is_taken_twice(participant: Participant, txn: Txn, now_ms: int) -> TxnResult:
    """A shard does not deduplicate messages from another shard's outbox.

    "What is put off" is an outbox message. The receiver forgets which ones it has applied, so it applies a redelivered
    message again. `txn.home` is the sending shard.
    """
    participant.sql("DELETE FROM inbox WHERE shard=?", (txn.home,))
    return ORIGINAL_RECEIVE_DELIVERY(participant, txn, now_ms)


@plant(Coordinator, "_read_resolving_intents", workload="bank")
async def reads_between_two_finishes(
    coordinator: Coordinator,
    shard: int,
    query: TxnQuery,
    deadline: float,
    reply: Awaitable[QueryOutcome],
    reply_bytes: int = 0,
) -> bytes:
    """A reader treats a prepared write as undecided without asking its primary shard.

    A read that falls between the finish requests of two shards then sees only half of the transaction.
    """
    return parse_answer(await reply).body


@plant(Coordinator, "_group_by_shard", workload="bank")
def shards_are_taken_in_any_order(
    coordinator: Coordinator, ops: Sequence[TxnOp], fixed_shard: int
) -> dict[int, list[int]]:
    """A transaction waits for shards in the order of its own operations.

    Without a common order, two transactions can each hold a shard that the other one waits for. The result maps
    each shard, in the order in which it will be locked, to the positions of its operations in `ops`.
    """
    positions = ORIGINAL_GROUP_BY_SHARD(coordinator, ops, fixed_shard)
    shards_in_op_order = dict.fromkeys(fixed_shard or coordinator.shard_of(op.key) for op in ops)
    return {shard: positions[shard] for shard in shards_in_op_order}


BUGS = collect_bugs(vars())
