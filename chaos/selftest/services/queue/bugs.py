"""Planted bugs of the queue engine. The `queue` workload must detect each of them.

Most of the bugs wrap `Store.run`, which applies one queue operation to a shard's SQLite database and returns the
serialized result. In the table `message`, `receives` counts the deliveries and `due` is when the message is visible.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from tenfold.chaos.selftest.bugs.patch import collect_bugs, plant
from tenfold.client.queue.in_flight import InFlightMessages
from tenfold.client.queue.operations import Message
from tenfold.client.txn.outbox import OutboxDelivery, Share
from tenfold.cluster.errors import TenfoldError
from tenfold.node.engines.database.database import Database
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.queue.deduplication import DeduplicationTable
from tenfold.node.engines.queue.groups import GroupHead, _GroupSearch
from tenfold.node.engines.queue.messages import MessageTable
from tenfold.node.engines.queue.store import Store
from tenfold.node.engines.queue.tables import MessageRow
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueOpResult, QueueSettings
from tenfold.proto.gen.txn_pb2 import TxnOp

ORIGINAL_RUN = Store.run
ORIGINAL_AVAILABLE = _GroupSearch._available
ORIGINAL_DELETE_ENTRIES = OutboxDelivery._delete_entries
ORIGINAL_FIND_ORIGINAL = DeduplicationTable.find_original
ORIGINAL_SELECT_READY = MessageTable.select_ready

SKIPPED_MESSAGES_MAX = 5
"""How many older messages `queues_last_in_first_out` passes over at most."""


@plant(Store, "run", workload="queue")
def queues_forget(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A received message is removed even if the consumer does not delete it."""
    result = ORIGINAL_RUN(store, op, now_ms, database)
    queue_op = QueueOp.FromString(op.body)
    if queue_op.kind == QueueOp.RECEIVE:
        store._sql("DELETE FROM message WHERE queue=? AND receives>0", (queue_op.queue,))
    return result


@plant(Store, "run", workload="queue")
def queues_keep_what_is_deleted(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A deleted message is delivered again."""
    if QueueOp.FromString(op.body).kind == QueueOp.DELETE:
        return QueueOpResult(found=True).SerializeToString()
    return ORIGINAL_RUN(store, op, now_ms, database)


@plant(Store, "run", workload="queue")
def queues_hide_nothing(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A received message stays visible to other consumers."""
    result = ORIGINAL_RUN(store, op, now_ms, database)
    store._sql("UPDATE message SET due=0 WHERE receives>0")
    return result


@plant(MessageTable, "select_ready", workload="queue")
def queues_last_in_first_out(
    table: MessageTable, queue: str, now_ms: int, limit: int, settings: QueueSettings, *options: bool
) -> list[MessageRow]:
    """The newest ready message is delivered first."""
    oldest_first = ORIGINAL_SELECT_READY(table, queue, now_ms, limit + SKIPPED_MESSAGES_MAX, settings, *options)
    return oldest_first[-limit:]


def _run_modified(store: Store, op: TxnOp, queue_op: QueueOp, now_ms: int, database: Database) -> bytes:
    """Run `queue_op` in place of the operation in `op`."""
    return ORIGINAL_RUN(store, TxnOp(layer=op.layer, key=op.key, body=queue_op.SerializeToString()), now_ms, database)


@plant(Store, "run", workload="queue")
def queues_know_nothing_again(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """Messages with the same deduplication ID are both stored."""
    queue_op = QueueOp.FromString(op.body)
    queue_op.dedup_id = ""
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(Store, "run", workload="queue")
def queues_lock_no_group(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """The next message of a group is delivered while the first is in flight."""
    queue_op = QueueOp.FromString(op.body)
    if queue_op.group:
        queue_op.group = queue_op.body.decode()  # Every message gets a group of its own.
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(Store, "run", workload="queue")
def queues_lose_dead_letters(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A message that was received too often is deleted instead of moved to the dead-letter queue."""
    result = ORIGINAL_RUN(store, op, now_ms, database)
    store._sql("DELETE FROM outbox")  # Dead letters wait in the outbox until they are forwarded.
    return result


@plant(Store, "run", workload="queue")
def queues_give_up_early(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A message moves to the dead-letter queue one delivery too early."""
    queue_op = QueueOp.FromString(op.body)
    if queue_op.kind == QueueOp.SET:
        settings = QueueSettings.FromString(queue_op.about)  # in a SET, `about` holds the settings
        settings.receives_max = max(0, settings.receives_max - 1)
        queue_op.about = settings.SerializeToString()
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(Store, "run", found_by="queue-conforms")
def queues_ignore_delays(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A delayed message is visible at once."""
    queue_op = QueueOp.FromString(op.body)
    if queue_op.kind == QueueOp.SEND:
        queue_op.delay_ms = 0
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(Store, "run", found_by="queue-conforms")
def queues_ignore_priorities(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """Every message has the lowest priority."""
    queue_op = QueueOp.FromString(op.body)
    queue_op.priority = 0
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(Store, "run", found_by="queue-conforms")
def late_acks_write_results(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """An acknowledgement with an outdated receipt still writes its result."""
    queue_op = QueueOp.FromString(op.body)
    queue_op.require_current = False
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(Store, "run", found_by="queue-conforms")
def stale_receipts_release_messages(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A worker with an outdated receipt can release or extend a message that another worker has."""
    queue_op = QueueOp.FromString(op.body)
    if queue_op.kind == QueueOp.CHANGE:
        queue_op.receives = store._sql("SELECT receives FROM message WHERE id=?", (queue_op.id,)).get or 0
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(DatabaseMachine, "next_timer_ms", found_by="queue-fault-transparent")
def failovers_restart_queue_timers(*_: object) -> None:
    """A quiet shard does not commit its time, so a new leader starts its delays and timeouts again."""


@plant(Store, "run", found_by="queue-retention")
def queues_expire_early(store: Store, op: TxnOp, now_ms: int, database: Database) -> bytes:
    """A queue's retention is taken for microseconds."""
    queue_op = QueueOp.FromString(op.body)
    if queue_op.kind == QueueOp.SET:
        settings = QueueSettings.FromString(queue_op.about)
        settings.kept_ms //= 1000
        queue_op.about = settings.SerializeToString()
    return _run_modified(store, op, queue_op, now_ms, database)


@plant(DeduplicationTable, "find_original", found_by="queue-fault-transparent")
def queues_keep_ids_in_memory(table: DeduplicationTable, queue: str, key: str, now_ms: int) -> int | None:
    """A leader recognises only the deduplication ids that it has seen itself."""
    seen = vars(table).setdefault("seen", set())
    original_id = ORIGINAL_FIND_ORIGINAL(table, queue, key, now_ms) if (queue, key) in seen else None
    seen.add((queue, key))
    return original_id


@plant(InFlightMessages, "receive", found_by="queue-long-calls")
async def consumers_end_in_outages(in_flight: InFlightMessages, count: int, wait_until: float) -> Sequence[Message]:
    """A consumer takes a receive that has failed for a queue that has become idle."""
    messages: Sequence[Message] = []
    with suppress(TenfoldError):
        while not messages:
            messages = await in_flight._source.receive(
                in_flight._queue,
                count=count,
                wait=1,
                visibility=in_flight._visibility_s,
                deadline_s=in_flight._deadline_s,
            )
    in_flight._held |= dict.fromkeys(messages, False)
    return messages


@plant(_GroupSearch, "_available", found_by="queue-conforms")
def only_heads_lock_groups(search: _GroupSearch, groups: Iterable[str]) -> Iterator[GroupHead]:
    """The first message of a group is delivered again while a later one is in flight."""
    search._parameters["exclusive"] = False
    return ORIGINAL_AVAILABLE(search, groups)


@plant(OutboxDelivery, "_delete_entries", found_by="queue-moved-once")
async def outboxes_drop_undelivered(
    delivery: OutboxDelivery, source: int, arrived: Sequence[Share], oldest_numbers: Sequence[int]
) -> None:
    """A delivery to one shard also deletes the earlier entries for a shard that it has not reached."""
    delivered = [number for number in oldest_numbers if any(number in share.numbers for share in arrived)]
    await ORIGINAL_DELETE_ENTRIES(delivery, source, arrived, delivered)


BUGS = collect_bugs(vars())
