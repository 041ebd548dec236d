"""Names the operations in a request of Tenfold's own client, such as "kv.put" or "queue.send".

The metrics count requests under these names. Fault injection rules select requests by them and by their *resources*:
the keys, locks, queues, topics or buckets that an operation touches. The names are those of
the protocol `native`.

What a client does only to finish earlier work, such as resolving a transaction or delivering an outbox, has no name: it
is neither counted nor subject to faults.

Each shard has a SQL database that is divided into *stores*, such as "queue" or "blob". Requests for them arrive as
`TxnCommand` and `TxnQuery`, whose messages call a store a `layer`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tenfold.proto.gen.blob_pb2 import BlobOp, BlobQuery
from tenfold.proto.gen.items_pb2 import ItemOp, ItemQuery
from tenfold.proto.gen.kv_pb2 import KvCommand, KvOp, KvQuery
from tenfold.proto.gen.lock_pb2 import LockCommand, LockQuery
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueQuery
from tenfold.proto.gen.stream_group_pb2 import GroupOp
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp, StreamQuery
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp, TxnQuery

NamedOperation = tuple[str, Sequence[str | bytes], object]
"""An operation's name, resources and message. A plain tuple, because one is built for every request."""

KV_NAMES = {kind: f"kv.{name.lower()}" for name, kind in KvOp.Kind.items()}
QUEUE_NAMES = {
    QueueOp.SEND: "queue.send",
    QueueOp.SEND_ALL: "queue.send",
    QueueOp.RECEIVE: "queue.receive",
    QueueOp.DELETE: "queue.ack",
    QueueOp.DELETE_ALL: "queue.ack",
    QueueOp.CHANGE: "queue.change_visibility",
}
ITEM_NAMES = {
    ItemOp.PUT: "items.put",
    ItemOp.PUT_ALL: "items.put",
    ItemOp.UPDATE: "items.update",
    ItemOp.DELETE: "items.delete",
    ItemOp.CHECK: "items.read",
}
BLOB_NAMES = {
    BlobOp.PUT: "blob.put",
    BlobOp.BEGIN_UPLOAD: "blob.put",
    BlobOp.PUT_PART: "blob.put",
    BlobOp.COMPLETE_UPLOAD: "blob.put",
    BlobOp.COPY: "blob.copy",
    BlobOp.DELETE: "blob.delete",
}
BLOB_QUERY_NAMES = {BlobQuery.GET: "blob.get", BlobQuery.LIST: "blob.list"}
STREAM_NAMES = {StreamOp.APPEND: "stream.append", StreamOp.OFFSET: "stream.commit"}
GROUP_NAMES = {GroupOp.APPEND: "stream.append", GroupOp.COMMIT: "stream.commit"}
STEPS_WITH_USER_OPERATIONS = (Txn.RUN, Txn.PREPARE)
"""The transaction steps that carry a user's operations. The other steps only finish earlier work."""
TABLE_DESCRIPTIONS = "#tables"
"""The internal table that holds the descriptions of all tables of items. Requests name those tables only by an id."""


def first_operation(request: object) -> tuple[str, int]:
    """Return the name of the first operation in a parsed command or query, and the number of its operations.

    The name is "" if the request has no named operation. A batch is counted under that one name, because naming each of
    its operations would slow it down. A transaction, or a batch of lock requests, counts as one operation. Raises
    DecodeError if a nested message is malformed.
    """
    # Fast paths for key-value requests, which avoid the generator below.
    if type(request) is dict:  # a batch of plain puts, by key
        return "kv.put", len(request)
    if type(request) is KvCommand and (ops := request.ops):
        return KV_NAMES[ops[0].kind], len(ops)
    if type(request) is KvQuery and (key_count := len(request.get.keys)):
        return "kv.get", key_count
    name, _, _ = next(operations_in(request), ("", (), None))
    count = len(request.ops) if isinstance(request, TxnCommand | StreamCommand) else 1
    return name, count


def operations_in(request: object) -> Iterator[NamedOperation]:
    """Yield the operations of a command or a query that its service has parsed. Raises DecodeError.

    A dict is a batch of plain key-value puts. A long poll of the shard's database yields nothing.
    """
    match request:
        case dict():
            yield "kv.put", list(request), request
        case KvCommand():
            yield from _kv_operations(request)
        case KvQuery():
            if request.HasField("get"):
                yield "kv.get", request.get.keys, request.get
            else:
                yield "kv.scan", [request.scan.start], request.scan
        case TxnCommand():
            for txn in request.ops:
                if txn.step in STEPS_WITH_USER_OPERATIONS:
                    for op in txn.ops:
                        yield from _operations_of_store_op(op)
        case TxnQuery() if request.kind == TxnQuery.LAYER and not request.wait_ms:
            yield from _operations_of_store_query(request.op)
        case LockCommand():
            yield from _lock_operations(request)
        case LockQuery():
            lock_name = request.get or request.check.name  # It is empty in the queries that concern no single lock.
            yield "lock.inspect", [lock_name], request
        case StreamCommand():
            for stream_op in request.ops:
                yield STREAM_NAMES.get(stream_op.kind, "stream.manage"), [stream_op.topic], stream_op
        case StreamQuery():
            is_read = request.kind in (StreamQuery.READ, StreamQuery.EVENTS)
            name = "stream.read" if is_read else "stream.inspect"
            yield name, [request.topic], request


def _kv_operations(command: KvCommand) -> Iterator[NamedOperation]:
    """Yield each operation of a batch. A transaction is one operation, with all the keys that it uses or compares."""
    for op in command.ops:
        yield KV_NAMES[op.kind], [op.key], op
    if command.HasField("transaction"):
        transaction = command.transaction
        keys = [op.key for op in (*transaction.then_ops, *transaction.else_ops)]
        yield "kv.transaction", keys + [compare.key for compare in transaction.compares], transaction


def _lock_operations(command: LockCommand) -> Iterator[NamedOperation]:
    """Yield the operations of a lock command. `join` is a batch of acquires, releases and renewals."""
    match command.WhichOneof("command"):
        case "acquire":
            yield "lock.acquire", [command.acquire.name], command.acquire
        case "release":
            yield "lock.release", [command.release.name], command.release
        case "renew":
            yield "lock.renew", (), command.renew
        case "join":
            yield from (("lock.acquire", [acquire.name], acquire) for acquire in command.join.acquires)
            yield from (("lock.release", [release.name], release) for release in command.join.releases)
            yield from (("lock.renew", (), renewal) for renewal in command.join.renewals)
        case _:  # `force_release`, or `end_lease`, for which the name is empty.
            yield "lock.manage", [command.force_release.name], command


def _operations_of_store_op(op: TxnOp) -> Iterator[NamedOperation]:
    """Yield one operation of a transaction, after decoding it for its store.

    Operations on items have no resources, because they name their table only by an id.
    """
    match op.layer:
        case "queue":
            queue_op = QueueOp.FromString(op.body)
            yield QUEUE_NAMES.get(queue_op.kind, "queue.manage"), [queue_op.queue], queue_op
        case "items":
            item_op = ItemOp.FromString(op.body)
            is_item = item_op.table != TABLE_DESCRIPTIONS and item_op.kind in ITEM_NAMES
            name = ITEM_NAMES[item_op.kind] if is_item else "items.manage"
            yield name, (), op
        case "blob":
            blob_op = BlobOp.FromString(op.body)
            keys = [blob_op.key, *(target.key for target in blob_op.targets)]
            yield BLOB_NAMES.get(blob_op.kind, "blob.manage"), _blob_resources(blob_op.bucket, keys), blob_op
        case "stream":
            group_op = GroupOp.FromString(op.body)
            topics = [row.topic for row in group_op.rows]
            # A rule can also match the routing key, such as the name of the partition to which a record is appended.
            yield GROUP_NAMES.get(group_op.kind, "stream.manage"), [*topics, op.key], group_op
        case "kv":
            yield from _kv_operations(KvCommand.FromString(op.body))


def _operations_of_store_query(query: TxnOp) -> Iterator[NamedOperation]:
    """Yield the operation of a query, after decoding it for its store."""
    match query.layer:
        case "queue":
            yield "queue.inspect", [QueueQuery.FromString(query.body).queue], query
        case "items":
            table = ItemQuery.FromString(query.body).table
            name = "items.inspect" if table == TABLE_DESCRIPTIONS else "items.read"
            yield name, (), query
        case "blob":
            blob_query = BlobQuery.FromString(query.body)
            name = BLOB_QUERY_NAMES.get(blob_query.kind, "blob.inspect")
            yield name, _blob_resources(blob_query.bucket, [blob_query.key]), blob_query
        case "stream":
            yield "stream.inspect", [query.key], query


def _blob_resources(bucket: str, keys: Sequence[str]) -> list[str]:
    """Return the names that a fault rule can match: the bucket, and BUCKET/KEY for each key that is not empty."""
    return [bucket, *(f"{bucket}/{key}" for key in keys if key)]
