"""Atomic transactions over items, keys and queues in any number of shards.

An *item* is a row of a table, as in DynamoDB, and a *key* is an entry of the key-value store. Items are an
extension. Without it, a transaction still changes keys and queues.

A `Transaction` buffers low-level operations and commits them with the coordinator in `txn/coordinator.py`. An
operation's `layer` names the service that runs it. Effects in other shards, such as updates of global indexes, are
written to the shard's *outbox* and delivered after the commit.
"""

from collections.abc import Mapping, Sequence
from hashlib import sha256
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from tenfold.client.core.arguments import as_bytes, as_int, as_text
from tenfold.client.core.request import raise_if_error
from tenfold.client.core.sync_wrapper import Loop, SyncWrapper, blocking
from tenfold.client.queue import Message, Queue, ack_op, delete_key_op, write_key_op
from tenfold.client.queue.arguments import PRIORITY_MAX, message_body, optional_ms
from tenfold.client.queue.sender import OutgoingMessage
from tenfold.client.txn.requests import SHARD_OF_KEY
from tenfold.cluster import extensions
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.formats.message_attributes import AttributeValue, encode_attributes
from tenfold.proto.gen.items_pb2 import ItemOp
from tenfold.proto.gen.queue_pb2 import QueueOpResult
from tenfold.proto.gen.txn_pb2 import Txn, TxnOp, TxnResult

if TYPE_CHECKING:
    from tenfold.client.facades import Items, SyncTable, Table

IMPOSSIBLE_VERSION = 2**64 - 1
"""No item has this version, so a check for it always fails."""


class ItemAddress(NamedTuple):
    """Identifies an item by its table, its encoded partition key and its encoded sort key."""

    table: str
    partition: bytes
    sort: bytes


class BufferedOp(NamedTuple):
    """An operation that waits for the commit."""

    target: str
    """Its table, key or queue, for error messages."""
    op: TxnOp
    has_indexes: bool
    """Whether it writes to a table with secondary indexes."""


class Transaction:
    """A set of changes to items, keys and queues that commit together or not at all.

        async with client.transaction() as t:
            accounts = t.table("accounts")
            await accounts.update("ann", change="ADD balance :by", when="balance >= :least", by=-5, least=5)
            await accounts.update("bob", change="ADD balance :by", by=5)
            await t.put("last transfer", "ann to bob")
            await t.send("receipts", "5 from ann to bob")

    Writes are buffered, and committed with two-phase commit when the block ends. If the block raises an exception,
    nothing is written. Transactions are strictly serializable. Unless every result of `get` is still true at the
    commit, including that an item is absent, the commit raises VersionMismatch; run the block again.

    A transaction takes effect at one instant for all readers and writers of its items, keys and queues. Once a program
    has seen one of its changes, its later reads see all the others, and the transaction overwrites none of its writes.

    If the commit raises UnknownOutcome, it may or may not have been applied. To retry safely, pass an idempotency
    `token` to `Client.transaction`. For 15 minutes from its first use, a token commits only once. A repetition with
    other keys then raises InvalidArgument.
    """

    def __init__(
        self,
        items: Items | None,
        token: str | bytes = b"",
        deadline_s: float | None = None,
        *,
        queue: Queue | None = None,
    ) -> None:
        self._items = items
        if queue is None:
            queue = Queue(self._require_items().transactions)
        self._transactions = queue._transactions
        self._sender = queue._sender
        self._deadline_s = deadline_s
        # Hashing gives every token the same length.
        self._token = sha256(b"transaction\0" + as_bytes(token, "token")).digest() if token else b""
        self._writes: list[BufferedOp] = []
        # The messages of the sends, by their position in `_writes`. The commit chooses each one's partition.
        self._messages: dict[int, OutgoingMessage] = {}
        self._version_checks: dict[ItemAddress, BufferedOp] = {}  # of the items that were read
        self._written_items: set[ItemAddress] = set()
        self._ended = False

    def table(self, name: str) -> Table:
        """Return a table whose writes are part of this transaction.

        Its `get` reads committed data only, so read an item before you change it. `query` and `scan` are not available
        in a transaction.
        """
        return self._require_items().table_in_transaction(name, self._buffer)

    def _require_items(self) -> Items:
        if self._items is None:
            raise extensions.missing("items", "table")
        return self._items

    async def put(self, key: str | bytes, value: str | bytes, *, ttl: float | None = None) -> None:
        """Set `key` to `value` when the transaction commits. The key expires after `ttl` seconds, if given."""
        self._buffer(f"key {key!r}", write_key_op(key, value, ttl=ttl))

    async def delete(self, key: str | bytes) -> None:
        """Delete `key` when the transaction commits."""
        self._buffer(f"key {key!r}", delete_key_op(key))

    async def send(
        self,
        queue: str,
        body: str | bytes,
        *,
        priority: int = 0,
        delay: float | None = None,
        group: str = "",
        attributes: Mapping[str, AttributeValue] | None = None,
    ) -> None:
        """Send a message when the transaction commits.

        `priority` ranges from 0 to 9, and higher priorities are delivered first. The message becomes available after
        `delay` seconds, by default the queue's delay. In a FIFO queue, messages with the same `group` are delivered in
        order. `attributes` are as in `Queue.send`.
        """
        delay_ms = optional_ms(delay, "delay")
        priority = as_int(priority, "priority", 0, PRIORITY_MAX)
        group = as_text(group, "group")
        queue_name = as_text(queue, "queue")
        body = message_body(body, "body")
        message = OutgoingMessage(queue_name, body, priority, delay_ms, group, metadata=encode_attributes(attributes))
        self._buffer(f"queue {queue!r}", message.to_unrouted_op())
        self._messages[len(self._writes) - 1] = message

    async def ack(self, message: Message) -> None:
        """Acknowledge a received message when the transaction commits.

        The commit fails with the code CONDITION_FAILED if another consumer may have received the message since.
        """
        self._buffer(f"queue {message.queue!r}", ack_op(message, require_current=True))

    def _buffer(self, target: str, op: TxnOp, has_indexes: bool = False) -> None:
        """Add an operation to the transaction. Raises InvalidArgument if the transaction has ended.

        `target` names the operation's table, key or queue for error messages. `has_indexes` says that it writes to a
        table with secondary indexes. A CHECK records the version of an item that was read, and is refused if the
        transaction has already written that item.
        """
        if self._ended:
            raise invalid("transaction", "already ended; use it only inside its `with` block")
        buffered = BufferedOp(target, op, has_indexes)
        if op.layer == "items":
            item_op = ItemOp.FromString(op.body)
            address = ItemAddress(item_op.table, op.key, item_op.sort)
            if item_op.kind == ItemOp.CHECK:
                if address in self._written_items:
                    raise invalid("transaction", f"{target}: read an item before you change it")
                self._add_version_check(address, buffered)
                return
            self._written_items.add(address)
        self._writes.append(buffered)

    def _add_version_check(self, address: ItemAddress, check: BufferedOp) -> None:
        """Make the commit depend on a read.

        The transaction takes effect at its commit, so every read must be true then. Two different reads of one item
        cannot both be. Checking only one would miss that, because an item returns to version 0 when it is deleted.
        The refusal is left to the shard, which knows whether the idempotency token has committed before.
        """
        first_check = self._version_checks.setdefault(address, check)
        if first_check.op != check.op:
            failing = ItemOp.FromString(check.op.body)
            failing.version = IMPOSSIBLE_VERSION
            first_check.op.body = failing.SerializeToString()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: object, trace: TracebackType | None) -> None:
        """Commit the buffered operations, unless the block has raised an exception."""
        self._ended = True
        buffered_ops = [*self._version_checks.values(), *self._writes]
        if kind is None and buffered_ops:
            with self._transactions.context.within(self._deadline_s):
                results = await self._commit(buffered_ops)
            self._deliver_outboxes(buffered_ops, results)

    async def _commit(self, buffered_ops: list[BufferedOp]) -> Sequence[bytes]:
        """Commit the operations and return their results. If one is rejected, the error names its `target`."""
        ops = [buffered.op for buffered in buffered_ops]
        fingerprint = _fingerprint(ops) if self._token else b""
        # The second phase of the commit may be deferred if only items are involved, because a reader that finds a
        # prepared write of an item asks for the transaction's outcome and applies it.
        defer_second_phase = all(op.layer == "items" for op in ops)
        transactions = self._transactions
        has_messages = bool(self._messages)
        primary = await self._choose_primary(ops) if self._token else SHARD_OF_KEY

        async def run(routed_ops: Sequence[TxnOp]) -> Sequence[bytes]:
            return await transactions.run(
                *routed_ops,
                token=self._token,
                fingerprint=fingerprint,  # Stored with the token, so that its reuse for other keys is detected.
                deadline_s=self._deadline_s,
                unhurried=defer_second_phase,  # `unhurried` lets the call return before the commit's second phase.
                primary=primary,
            )

        try:
            if not has_messages:
                return await run(ops)
            first_write = len(ops) - len(self._writes)  # The checks of versions come first.
            writes = [self._messages.get(position - first_write, op) for position, op in enumerate(ops)]
            return await self._sender.commit(writes, run, self._deadline_s)
        except TenfoldError as error:
            rejection = error if self._items is None else self._items.explain_rejection(error)
            position = rejection.details.get("failed")  # the position of the rejected operation, if there is one
            if not isinstance(position, int):
                raise rejection from None
            message = f"{buffered_ops[position].target}: {rejection.message}"
            raise TenfoldError(rejection.code, message, **rejection.details) from None

    async def _choose_primary(self, ops: Sequence[TxnOp]) -> int:
        """Return the shard that stores the token. It is the same for every use, whatever its keys and partitions.

        The first use records its highest shard, as the fingerprint of an empty transaction in the token's own shard.
        Committing in that shard itself would save this write, but would take locks out of order.
        """
        transactions = self._transactions
        highest = max(transactions.shard_of(op.key) for op in ops)
        if transactions.shards == 1:
            return highest
        record = Txn(token=sha256(b"primary\0" + self._token).digest(), fingerprint=b"%d" % highest)
        deadline = transactions.deadline(self._deadline_s)
        stored: TxnResult = raise_if_error(
            await transactions.send(transactions.shard_of(record.token), record, deadline)
        )
        if stored.code:
            raise TenfoldError(Code(stored.code), stored.message)
        return int(stored.fingerprint)

    def _deliver_outboxes(self, buffered_ops: list[BufferedOp], results: Sequence[bytes]) -> None:
        """Start delivering the index updates and messages that the transaction left in its shards' outboxes."""
        transactions = self._transactions
        for buffered, result in zip(buffered_ops, results, strict=True):
            if _may_have_added_to_outbox(buffered, result):
                transactions.start_outbox_delivery(transactions.shard_of(buffered.op.key))


def _may_have_added_to_outbox(buffered: BufferedOp, result: bytes) -> bool:
    """Return whether a committed operation may have left index updates or messages in its shard's outbox."""
    if buffered.op.layer == "queue":
        return QueueOpResult.FromString(result).has_outbox_entries
    return buffered.has_indexes


def _fingerprint(ops: list[TxnOp]) -> bytes:
    """Hash the services and keys that the operations touch, to detect a token that is reused for something else."""
    return sha256(repr(sorted((op.layer, op.key) for op in ops)).encode()).digest()


def _to_blocking_table(table: Table, loop: Loop) -> SyncTable:
    return table._to_blocking(loop)


class SyncTransaction(SyncWrapper[Transaction]):
    """The blocking version of `Transaction`: `with client.transaction() as t:`."""

    table = blocking(Transaction.table, _to_blocking_table)
    put = blocking(Transaction.put)
    delete = blocking(Transaction.delete)
    send = blocking(Transaction.send)
    ack = blocking(Transaction.ack)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: Any) -> None:
        self._run(self._facade.__aexit__(*exc_info))
