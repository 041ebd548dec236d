"""Planted bugs of the Redis databases. Those that need a probe show only under `chaos run --bug`."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec

from tenfold.chaos.selftest.bugs.patch import Patch, collect_bugs, plant
from tenfold.client.cache import Cache
from tenfold.client.kv.results import Key
from tenfold.cluster.errors import TenfoldError
from tenfold.node.engines.cache.durable.database import Database
from tenfold.node.engines.cache.durable.keyspace import Batch, DurableKeyspace
from tenfold.node.engines.cache.durable.layout import Writes
from tenfold.node.engines.cache.durable.messages import Request
from tenfold.node.engines.cache.durable.receipts import Receipts
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.memory.load_leases import LoadLeases
from tenfold.node.engines.cache.memory.values import Value
from tenfold.node.engines.cache.persistence.ordering import WriteOrdering
from tenfold.node.engines.cache.persistence.store import BoundStore
from tenfold.node.engines.cache.persistence.write_buffer import WriteBuffer
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.sharding.handover import Handover
from tenfold.node.protocols.redis.channels import Channels, Subscriber
from tenfold.node.replication.tickets import Proposal
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp

ORIGINAL_GET = Cache.get
ORIGINAL_FLUSH = WriteBuffer.flush
ORIGINAL_ON_EXTERNAL_WRITE = WriteBuffer.on_external_write
ORIGINAL_ON_HAND_OVER = Handover.on_hand_over
ORIGINAL_ON_PROPOSAL = WriteOrdering.on_proposal
ORIGINAL_RUN_TRANSACTION = Database._run_transaction
ORIGINAL_VOLATILE_PUT = Keyspace.put
ORIGINAL_PUT = DurableKeyspace.put


@plant(Database, "_wait_for_commit", found_by="cache-durable")
async def cache_replies_before_commit(database: Database, batch: Batch) -> None:
    """A durable database replies to a write before it is committed."""
    database._commit_wanted.set()


@plant(Database, "_confirm_leadership", found_by="cache-linearizable")
async def cache_reads_without_lease(database: Database) -> None:
    """A durable database answers without checking that its node still leads."""


@plant(Receipts, "move_changes_to", found_by="cache-retry-safe")
def cache_forgets_receipts(receipts: Receipts, writes: Writes) -> None:
    """The replies by which a repeated command is recognised are not replicated."""
    receipts.changed_sessions.clear()


@plant(Database, "_run_transaction", found_by="cache-atomic")
async def cache_runs_half_a_transaction(database: Database, request: Request, proto: int, replies: list[bytes]) -> None:
    """Each EXEC runs only the first command of a transaction."""
    await ORIGINAL_RUN_TRANSACTION(
        database, msgspec.structs.replace(request, commands=request.commands[:1]), proto, replies
    )


@plant(DurableKeyspace, "put", found_by="cache-conforms")
def cache_expires_early(keyspace: DurableKeyspace, key: bytes, value: Value, expiry_ms: int | None = None) -> None:
    """A key of a durable database expires after a tenth of its TTL."""
    now_ms = keyspace.clock()
    ORIGINAL_PUT(keyspace, key, value, expiry_ms and now_ms + (expiry_ms - now_ms) // 10)


@plant(Keyspace, "put", found_by="cache-volatile-expires")
def cache_outlives_ttl(keyspace: Keyspace, key: bytes, value: Value, expiry_ms: int | None = None) -> None:
    """A key of the cache database expires an hour late."""
    ORIGINAL_VOLATILE_PUT(keyspace, key, value, expiry_ms and expiry_ms + 3_600_000)


@plant(WriteBuffer, "on_external_write", found_by="cache-conforms")
def cache_keeps_stale_copies(writes: WriteBuffer, key: bytes, index: int, *, is_expiry: bool = False) -> None:
    """A write to the key-value store does not invalidate the cached copy."""


@plant(BoundStore, "load", found_by="cache-fault-transparent")
def cache_misses_the_store(store: BoundStore, key: bytes) -> None:
    """A write-through database has only the keys in its leader's memory."""


@plant(Keyspace, "overwrite", workload="cache")
def cache_ignores_overwrites(keyspace: Keyspace, key: bytes, value: bytes) -> bool:
    """A plain SET of a key that is in memory is acknowledged without being stored."""
    return key in keyspace.data


@plant(LoadLeases, "revoke", found_by="cache-conforms")
def cache_keeps_load_leases(leases: LoadLeases, *keys: bytes) -> None:
    """A write or a delete leaves the lease of a running load valid."""


@plant(WriteBuffer, "flush", workload="cache")
def cache_never_writes_back(writes: WriteBuffer, *, is_unconditional: bool = False) -> None:
    """A write-back database keeps its writes in memory."""
    if not writes.is_write_back:
        ORIGINAL_FLUSH(writes, is_unconditional=is_unconditional)


@plant(WriteBuffer, "on_external_write", workload="cache")
def cache_invalidation_race(writes: WriteBuffer, key: bytes, index: int, *, is_expiry: bool = False) -> None:
    """A write to the store leaves the cached copy if an earlier write of the cache is in flight."""
    if writes.latest_flush_of([key]) is None:
        ORIGINAL_ON_EXTERNAL_WRITE(writes, key, index, is_expiry=is_expiry)


def _skip_if_invalidated(writes: WriteBuffer, key: bytes, index: int, *, is_expiry: bool = False) -> None:
    if not vars(writes).setdefault("invalidated", {}).pop(key, False):
        ORIGINAL_ON_EXTERNAL_WRITE(writes, key, index, is_expiry=is_expiry)


@plant(WriteOrdering, "on_proposal", Patch(WriteBuffer, "on_external_write", _skip_if_invalidated), workload="cache")
def cache_invalidates_before_commit(ordering: WriteOrdering, proposal: Proposal) -> None:
    """A transaction invalidates its keys when it is proposed, so a read before its commit caches the old value."""
    writes = ordering._writes
    for key in ordering._admitted.get(proposal, ()) if isinstance(proposal.command, TxnCommand) else ():
        ORIGINAL_ON_EXTERNAL_WRITE(writes, key, ordering._replica.core.log.last_index + 1)
        vars(writes).setdefault("invalidated", {})[key] = True
    ORIGINAL_ON_PROPOSAL(ordering, proposal)


def _keep_unproposed_write(writes: WriteBuffer, key: bytes, index: int, *, is_expiry: bool = False) -> None:
    """Do not discard an outdated write, which would hide the bug below."""
    if not writes.is_unproposed(key):
        ORIGINAL_ON_EXTERNAL_WRITE(writes, key, index, is_expiry=is_expiry)


@plant(WriteOrdering, "_applied_by", Patch(WriteBuffer, "on_external_write", _keep_unproposed_write), workload="cache")
def cache_overlooks_transactions(ordering: WriteOrdering, step: Txn) -> list[TxnOp]:
    """A write-back database stores its earlier value over the write of a transaction."""
    return []


@plant(Handover, "_term_before_unserved", workload="cache", faults="succession")
def cache_values_return(handover: Handover, shard: int, term: int) -> int:
    """A leader that has discarded its keys answers as if it had never served, so an older leader's keys return."""
    replica = handover._env.shards.replicas.get(shard)
    return 0 if replica is None else replica.previous_terms.get(term, 0)


@plant(Handover, "on_hand_over", workload="cache", faults="succession")
async def cache_inherits_older_terms(
    handover: Handover, context: Context, shard_word: bytes, term_word: bytes, cursor: bytes
) -> bytes:
    """A former leader hands over its keys although a later leader has served since."""
    retired = handover._retired_states.get(int(shard_word))
    if retired is not None and retired.term < int(term_word) and handover.shard_states[int(shard_word)] is None:
        term_word = b"%d" % retired.term
    return await ORIGINAL_ON_HAND_OVER(handover, context, shard_word, term_word, cursor)


@plant(Cache, "get", found_by="cache-long-calls")
async def outages_read_as_misses(cache: Cache, key: Key, **options: Any) -> bytes | None:
    """A key counts as missing while its shard cannot be reached."""
    with suppress(TenfoldError):
        return await ORIGINAL_GET(cache, key, **options)
    return None


@plant(Channels, "_disconnect", found_by="cache-long-calls", faults="partition")
def subscribers_miss_messages_silently(channels: Channels, subscribers: Iterable[Subscriber]) -> None:
    """A subscriber stays connected although a message has not reached its node."""


BUGS = collect_bugs(vars())
