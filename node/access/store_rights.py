"""Checks that a credential has the rights that a native request for queues, blobs, items or consumer groups needs.

A native request is one in Tenfold's own gRPC protocol. A *store* is the code that keeps one service's data in a shard's
SQLite database. Blobs are objects in buckets, as in S3, and items are documents in tables, as in DynamoDB.

A right (read, write or admin) is granted on the names that start with a prefix. `credential.require` checks one name,
or the whole service if no name is given. `require_some` checks for the right on at least one name, and `require_admin`
checks for an administrator of the whole cluster. A store or a kind of request that is not listed here, such as the
store of the credentials, needs such an administrator.

Every check returns if the request is allowed, and otherwise raises PermissionDenied.

In the messages, `layer` is the name of the store. `about` holds a queue's settings or an object's description,
`notices` are a bucket's event notifications, and a blob operation's `ms` is the client's Unix time in milliseconds.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Mapping

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right
from tenfold.node.access.machine_rights import check_kv_command
from tenfold.node.access.resource_names import ResourceNames
from tenfold.proto.gen.blob_pb2 import BlobOp, BlobQuery
from tenfold.proto.gen.items_pb2 import ItemOp, ItemQuery
from tenfold.proto.gen.kv_pb2 import KvCommand
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueQuery, QueueSettings
from tenfold.proto.gen.stream_group_pb2 import GroupOp
from tenfold.proto.gen.txn_pb2 import TxnOp

QUEUE_RIGHTS: Mapping[int, Right] = {
    **dict.fromkeys((QueueOp.SEND, QueueOp.SEND_ALL, QueueOp.RECEIVE, QueueOp.CHANGE), Right.WRITE),
    **dict.fromkeys((QueueOp.DELETE, QueueOp.DELETE_ALL), Right.WRITE),
    **dict.fromkeys((QueueOp.SET, QueueOp.DROP, QueueOp.PURGE, QueueOp.REDRIVE), Right.ADMIN),
}
ITEM_RIGHTS: Mapping[int, Right] = {
    ItemOp.CHECK: Right.READ,
    **dict.fromkeys((ItemOp.PUT, ItemOp.PUT_ALL, ItemOp.UPDATE, ItemOp.DELETE), Right.WRITE),
    **dict.fromkeys((ItemOp.DROP, ItemOp.SET, ItemOp.FILL), Right.ADMIN),
}
BUCKET_OPERATIONS = frozenset(
    (BlobOp.CREATE_BUCKET, BlobOp.CONFIGURE_BUCKET, BlobOp.DELETE_BUCKET, BlobOp.CLEAN_BUCKET)
)
"""The operations that create, configure and delete a bucket."""
OBJECT_OPERATIONS = frozenset(
    (
        BlobOp.PUT,
        BlobOp.COPY,
        BlobOp.SET_DESCRIPTION,
        BlobOp.BEGIN_UPLOAD,
        BlobOp.PUT_PART,
        BlobOp.COMPLETE_UPLOAD,
        BlobOp.ABORT_UPLOAD,
    )
)
S3_ONLY_FIELDS = frozenset(("acl", "lock", "customer_key", "policy", "public_access_block", "object_lock", "cors"))
"""The fields of descriptions and bucket settings that only the S3 endpoint validates and authorizes."""
TIMED_OPERATIONS = frozenset((BlobOp.PUT, BlobOp.COPY, BlobOp.COMPLETE_UPLOAD, BlobOp.DELETE))
"""The operations that depend on the client's clock.

Their timestamp starts an object's default retention period, or decides whether such a period has ended.
"""
CLOCK_SKEW_MS_MAX = 900_000  # 15 minutes
MEMBER_OPERATIONS = frozenset((GroupOp.BEAT, GroupOp.COMMIT, GroupOp.LEAVE, GroupOp.GIVEN))
"""What a member of a consumer group sends. BEAT is its heartbeat, and GIVEN marks entries as delivered."""
TABLE_DESCRIPTIONS = "#tables"
"""The internal table that holds the description of every table of items, keyed by the table's name."""
CQL_TABLE_PREFIX = "#cql"
"""The prefix of the stored names of the Cassandra protocol's tables and schema. Grants on items do not cover them."""
TABLE_ID = re.compile(r"[0-9a-f]+")


async def check_op(credential: Credential, op: TxnOp, tables: ResourceNames) -> None:
    """Require the rights that one operation of a transaction needs. Raises DecodeError if it is malformed."""
    match op.layer:
        case "kv":
            check_kv_command(credential, KvCommand.FromString(op.body))
        case "queue":
            queue_op = QueueOp.FromString(op.body)
            _check_queue_op(credential, queue_op)
            if queue_op.kind == QueueOp.REDRIVE:  # Only the store knows the queues to which dead letters return.
                queue_op.writable_prefixes[:] = credential.prefixes(Right.WRITE, "queue")
                op.body = queue_op.SerializeToString()
        case "blob":
            _check_blob_op(credential, BlobOp.FromString(op.body))
        case "stream":
            _check_group_op(credential, op.key, GroupOp.FromString(op.body))
        case "items":
            await _check_item_op(credential, op.key, ItemOp.FromString(op.body), tables)
        case other:
            credential.require_admin(f"an operation of {other}")


async def check_query(credential: Credential, query: TxnOp, tables: ResourceNames) -> None:
    """Require the rights that a query of a store needs. Raises DecodeError if it is malformed."""
    match query.layer:
        case "queue":
            queue_query = QueueQuery.FromString(query.body)
            credential.require(Right.READ, "queue", queue_query.queue or queue_query.prefix)
        case "blob":
            _check_blob_query(credential, BlobQuery.FromString(query.body))
        case "stream":
            credential.require(Right.READ, "stream", query.key)
        case "items":
            await _check_item_query(credential, query.key, ItemQuery.FromString(query.body), tables)
        case other:
            credential.require_admin(f"a query of {other}")


def _check_queue_op(credential: Credential, op: QueueOp) -> None:
    """Require the right on an operation's queue, and on the queues to which it moves messages now or later.

    `op.other` is the destination of a REDRIVE, or the source queue of a dead letter in a SEND. A later redrive moves
    the message back to that source, so both need the write right. So do `op.history.source`, which also names a dead
    letter's source, and `op.fallback_queue`, which receives the message if the queue does not exist.
    """
    if op.kind not in QUEUE_RIGHTS:
        credential.require_admin(f"the queue operation {op.kind}")
        return
    credential.require(QUEUE_RIGHTS[op.kind], "queue", op.queue)
    dead_letter_queue = QueueSettings.FromString(op.about).dead if op.kind == QueueOp.SET else ""
    for target in filter(None, (op.other, op.fallback_queue, op.history.source, dead_letter_queue)):
        credential.require(Right.WRITE, "queue", target)


def _checked_object_name(credential: Credential, bucket: str, key: str = "") -> str:
    """Return BUCKET/KEY, the name that grants apply to, after checking that the credential may name this bucket.

    Only an administrator may name a bucket with a slash, because the result could pass for an object of another bucket.
    """
    if "/" in bucket:
        credential.require_admin("a bucket with a slash in its name")
    return f"{bucket}/{key}"


def _check_blob_op(credential: Credential, op: BlobOp) -> None:
    """Require the rights on an operation's bucket or objects, its copy source and its notification targets."""
    if op.kind in BUCKET_OPERATIONS:
        credential.require(Right.ADMIN, "blob", _checked_object_name(credential, op.bucket))
    elif op.kind in OBJECT_OPERATIONS:
        credential.require(Right.WRITE, "blob", _checked_object_name(credential, op.bucket, op.key))
    elif op.kind == BlobOp.DELETE:  # Its objects are in `op.targets`, each of which is checked below.
        credential.require_some(Right.WRITE, "blob", _checked_object_name(credential, op.bucket))
    else:
        credential.require_admin(f"the blob operation {op.kind}")
    _check_object_protection(credential, op)
    for target in op.targets:
        credential.require(Right.WRITE, "blob", _checked_object_name(credential, op.bucket, target.key))
    if op.kind == BlobOp.COPY or op.HasField("source"):
        credential.require(Right.READ, "blob", _checked_object_name(credential, op.source.bucket, op.source.key))
    for notification in op.settings.notices:
        queues = [name for name in (notification.queue, notification.sns_topic) if name]  # SNS has the same grants.
        for queue in queues:
            credential.require(Right.WRITE, "queue", queue)
        if notification.topic or not queues:  # A target without any name needs the right on all topics.
            credential.require(Right.WRITE, "stream", notification.topic)


def _check_object_protection(credential: Credential, op: BlobOp) -> None:
    """Require an administrator for an operation that could make an object public, or get around S3 Object Lock."""
    set_fields = [field.name for message in (op.about, op.settings) for field, _ in message.ListFields()]
    protected = sorted(S3_ONLY_FIELDS.intersection([*set_fields, *op.fields]))
    if protected:
        credential.require_admin(f"changing {protected[0]} without an S3 client")
    if op.bypass_governance:
        credential.require_admin("bypassing a retention period without an S3 client")
    if op.kind in TIMED_OPERATIONS and abs(op.ms - time.time() * 1000) > CLOCK_SKEW_MS_MAX:
        credential.require_admin("a write from a host whose clock is wrong by over 15 minutes")


def _check_blob_query(credential: Credential, query: BlobQuery) -> None:
    """Require the read right on the object, the prefix or the bucket that a query names.

    FLOOR asks for the time before which an upload must not have started if it is to be committed.
    """
    match query.kind:
        case BlobQuery.GET | BlobQuery.PARTS:
            credential.require(Right.READ, "blob", _checked_object_name(credential, query.bucket, query.key))
        case BlobQuery.LIST | BlobQuery.UPLOADS:
            credential.require(Right.READ, "blob", _checked_object_name(credential, query.bucket, query.prefix))
        case BlobQuery.SETTINGS | BlobQuery.FLOOR:  # Every upload needs these.
            credential.require_some(Right.READ, "blob", _checked_object_name(credential, query.bucket))
        case BlobQuery.BUCKETS:
            credential.require(Right.READ, "blob")
        case other:
            credential.require_admin(f"the blob query {other}")


def _check_group_op(credential: Credential, group: bytes, op: GroupOp) -> None:
    """Require the rights that an operation of a consumer group needs on the group and its topics.

    A member's operations need the read right on both. FORGET deletes the group's state for the first topic that it
    names, and needs the admin right on that topic. Without a topic it deletes the whole group, and needs the admin
    right on the group.
    """
    if op.kind in MEMBER_OPERATIONS:
        topics = [subscription.topic for subscription in op.topics] + [part.topic for part in op.parts]
        credential.require(Right.READ, "stream", group)
        for topic in topics:
            credential.require(Right.READ, "stream", topic)
    elif op.kind == GroupOp.FORGET:
        credential.require(Right.ADMIN, "stream", op.topics[0].topic if op.topics else group)
    else:
        credential.require_admin(f"the group operation {op.kind}")


async def _check_item_op(credential: Credential, key: bytes, op: ItemOp, tables: ResourceNames) -> None:
    """Require the right on an operation's table, and on its indexes and stream, which the store treats as tables.

    `key` is the operation's key, which is the table's name if the operation changes a table's description.
    """
    right = ITEM_RIGHTS.get(op.kind, Right.ADMIN)
    _require_admin_if_cql_table(credential, op.table)
    if op.table == TABLE_DESCRIPTIONS:
        await _check_description_op(credential, key, op, tables)
    elif op.kind in ITEM_RIGHTS:
        await _require_table_right(credential, right, op.table, tables)
    else:
        credential.require(Right.ADMIN, "items")
    indexes = [index.table for index in (*op.indexes, *op.settings.indexes)]
    for table in filter(None, (*indexes, op.settings.stream)):
        await _require_table_right(credential, right, table, tables)


async def _check_description_op(credential: Credential, name: bytes, op: ItemOp, tables: ResourceNames) -> None:
    """Check a change of a table's description, which must not claim the id, and thus the items, of another table.

    `name` is the table's name. A credential that administers only some tables may delete or put a whole description,
    and nothing else. For a put, it must also administer every table that already has the id in the new description.
    """
    if credential.allows(Right.ADMIN, "items"):
        return
    credential.require(Right.ADMIN, "items", name)
    if op.kind == ItemOp.DELETE:
        return
    table_id = _table_id_in(op.document, name) if op.kind == ItemOp.PUT else ""
    if not table_id:
        raise credential.refusal("admin on all of items")
    for owner in await tables.names_of(table_id):
        credential.require(Right.ADMIN, "items", owner)


def _table_id_in(document: bytes, name: bytes) -> str:
    """Return the table id in `document`, or "" unless it is a valid JSON description of the table `name`."""
    try:
        description = json.loads(document)
        is_valid = description["TableName"].encode() == name and TABLE_ID.fullmatch(description["TableId"])
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return ""
    return str(description["TableId"]) if is_valid else ""


async def _check_item_query(credential: Credential, key: bytes, query: ItemQuery, tables: ResourceNames) -> None:
    """Require the read right on a query's table, or on all tables if it is not limited to one.

    The kinds that read one table are ITEMS, CHANGED (its change stream) and COUNTED (its size). `key` is the query's
    key, which is the table's name if the query reads a table's description.

    ENDED lists the keys of the expired items of all tables, including those of the Cassandra protocol. It therefore
    needs the read right on all of `cassandra` as well as on all of `items`.
    """
    _require_admin_if_cql_table(credential, query.table)
    if query.kind == ItemQuery.ENDED:
        credential.require(Right.READ, "cassandra")
    if query.kind not in (ItemQuery.ITEMS, ItemQuery.CHANGED, ItemQuery.COUNTED):
        credential.require(Right.READ, "items")
    elif query.table == TABLE_DESCRIPTIONS:
        is_one_table = query.kind == ItemQuery.ITEMS and not query.all
        credential.require(Right.READ, "items", key if is_one_table else "")  # The empty name stands for all tables.
    else:
        await _require_table_right(credential, Right.READ, query.table, tables)


async def _require_table_right(credential: Credential, right: Right, stored_name: str, tables: ResourceNames) -> None:
    """Require `right` on a table that is identified by its name in the store.

    `stored_name` is the table's id, optionally followed by a slash and a suffix. Grants apply to the names that users
    give to tables, so the id is looked up, unless the credential has `right` on all tables. An id that the lookup does
    not find needs the admin right on all tables. So does TABLE_DESCRIPTIONS, which is not an id. A table of the
    Cassandra protocol needs an administrator of the cluster.
    """
    _require_admin_if_cql_table(credential, stored_name)
    if credential.allows(right, "items") and stored_name != TABLE_DESCRIPTIONS:
        return
    credential.require_some(right, "items")  # A credential without any such grant causes no lookup.
    names = await tables.names_of(stored_name.partition("/")[0])
    if not names:
        credential.require(Right.ADMIN, "items")
    for name in names:
        credential.require(right, "items", name)


def _require_admin_if_cql_table(credential: Credential, stored_name: str) -> None:
    """Require an administrator of the cluster if a table belongs to the Cassandra protocol. Other tables pass."""
    if stored_name.startswith(CQL_TABLE_PREFIX):
        credential.require_admin("native access to a table of the Cassandra protocol")
