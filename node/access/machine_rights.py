"""Checks that a credential has the rights that a native request for keys, locks or streams needs.

A native request is one in Tenfold's own gRPC protocol. These three services each have their own replicated state
machine, which gives this module its name. store_rights.py covers the services in a shard's SQLite database.

A right (read, write or admin) is granted on the names that start with a prefix. `credential.require` checks one name,
`require_some` checks for the right on at least one name, and `require_admin` checks for an administrator of the whole
cluster. A kind of request that is not listed here needs such an administrator.

Every function returns if the request is allowed, and otherwise raises PermissionDenied.
"""

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right
from tenfold.cluster.access.keys import common_prefix, require_key, require_prefix_deletion, require_range
from tenfold.proto.gen.kv_pb2 import KvCommand, KvOp, KvQuery
from tenfold.proto.gen.lock_pb2 import LockCommand, LockQuery
from tenfold.proto.gen.node_pb2 import WatchRequest
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamQuery

# The key of a lock event starts with one of these bytes, followed by the lock's name or by a lease id.
LOCK_NAME_EVENTS = b"n"
LEASE_EVENTS = b"a"
LEASE_ID_BYTES = 8

# TOPIC and PARTITION create a topic and a partition, FORGET and DROP delete them, SET changes a topic's settings, and
# TRIM deletes old records.
TOPIC_ADMINISTRATION = frozenset(
    (StreamOp.TOPIC, StreamOp.PARTITION, StreamOp.DROP, StreamOp.FORGET, StreamOp.SET, StreamOp.TRIM)
)
TOPIC_QUERIES = frozenset(
    (
        StreamQuery.READ,
        StreamQuery.TIME,
        StreamQuery.MAX_TIME,
        StreamQuery.EVENTS,
        StreamQuery.TOPICS,
        StreamQuery.READERS,
    )
)


def check_kv_command(credential: Credential, command: KvCommand) -> None:
    """Require the right to read each key that a command compares or gets, and to write each other key."""
    if command.HasField("delete_prefix"):
        require_prefix_deletion(credential, command.delete_prefix.prefix)
    transaction = command.transaction
    for compare in transaction.compares:
        require_key(credential, Right.READ, compare.key)
    for op in (*command.ops, *transaction.then_ops, *transaction.else_ops):
        require_key(credential, Right.READ if op.kind == KvOp.GET else Right.WRITE, op.key)


def check_kv_query(credential: Credential, query: KvQuery) -> None:
    """Require the right to read the keys or the range of a query.

    A range may include keys in which other services keep their settings. The caller must remove from the answer those
    that the credential may not read.
    """
    if query.HasField("scan"):
        require_range(credential, query.scan.start, query.scan.end)
    for key in query.get.keys:
        require_key(credential, Right.READ, key)


def check_lock_command(credential: Credential, command: LockCommand) -> None:
    """Require a right on each lock that a command names.

    Every command needs the write right on at least one lock. That is enough to renew or end a lease, because only the
    lease's owner knows its random id.

    The command `join` carries several acquires and releases. A forced release needs the admin right on its lock, and
    the other commands that name locks need the write right.
    """
    credential.require_some(Right.WRITE, "lock")
    names: list[str] = []
    match command.WhichOneof("command"):
        case "acquire":
            names = [command.acquire.name]
        case "release":
            names = [command.release.name]
        case "join":
            names = [acquire.name for acquire in command.join.acquires]
            names += [release.name for release in command.join.releases]
        case "renew" | "end_lease":
            pass
        case "force_release":
            credential.require(Right.ADMIN, "lock", command.force_release.name)
        case other:
            credential.require_admin(f"the lock command {other}")
    for name in names:
        credential.require(Right.WRITE, "lock", name)


def check_lock_query(credential: Credential, query: LockQuery) -> None:
    """Require the read right on the lock or the prefix that a query names.

    The query `edges` lists who waits for whom, for deadlock detection. It names no lock and needs only the write right
    on some lock, so the caller must remove the edges of other locks from the answer.
    """
    match query.WhichOneof("query"):
        case "get":
            credential.require(Right.READ, "lock", query.get)
        case "list":
            credential.require(Right.READ, "lock", query.list.prefix)
        case "check":
            credential.require(Right.READ, "lock", query.check.name)
        case "edges":
            credential.require_some(Right.WRITE, "lock")
        case other:
            credential.require_admin(f"the lock query {other}")


def check_stream_op(credential: Credential, op: StreamOp) -> None:
    """Require the right that an operation needs on its topic. As in Kafka, committing an offset counts as reading.

    The read right is then needed on the consumer group as well, unless the credential administers the topic.
    """
    # With an `aggregate`, SET only marks the topic as used for event sourcing. Appending its first event does this.
    marks_event_topic = op.kind == StreamOp.SET and op.aggregate
    if op.kind == StreamOp.APPEND or marks_event_topic:
        credential.require(Right.WRITE, "stream", op.topic)
    elif op.kind in TOPIC_ADMINISTRATION:
        credential.require(Right.ADMIN, "stream", op.topic)
    elif op.kind == StreamOp.OFFSET:
        if op.producer:
            credential.require_admin("adding an offset to a transaction without a Kafka client")
        credential.require(Right.READ, "stream", op.topic)
        if not credential.allows(Right.ADMIN, "stream", op.topic):  # Dropping a topic deletes all its offsets.
            consumer_group = op.name
            credential.require(Right.READ, "stream", consumer_group)
    elif op.kind == StreamOp.PRODUCER and not op.name:  # A producer id without a transactional id.
        credential.require_some(Right.WRITE, "stream")
    else:
        credential.require_admin(f"the stream operation {op.kind}")


def check_stream_query(credential: Credential, query: StreamQuery) -> None:
    """Require the read right on the topic or the consumer group that a query names."""
    if query.kind in TOPIC_QUERIES:
        credential.require(Right.READ, "stream", query.topic)
    elif query.kind == StreamQuery.OFFSETS:
        credential.require(Right.READ, "stream", query.name)
    else:
        credential.require_admin(f"the stream query {query.kind}")


def check_watch(credential: Credential, request: WatchRequest) -> None:
    """Require the right to watch a range of keys or of lock events.

    `request.capability` is the name of the watched service. For keys, the caller must still remove the events of those
    that the credential may not read. proto/lock.proto describes the keys of lock events.
    """
    prefix = common_prefix(request.start, request.end)
    if request.capability == "kv":
        require_range(credential, request.start, request.end)
    elif request.capability == "lock" and prefix.startswith(LOCK_NAME_EVENTS):
        credential.require(Right.READ, "lock", prefix.removeprefix(LOCK_NAME_EVENTS))
    elif request.capability == "lock" and prefix.startswith(LEASE_EVENTS) and len(prefix) > LEASE_ID_BYTES:
        # After its first byte, the prefix holds a whole lease id. The range therefore lies within the events of one
        # lease, whose random id only its owner knows.
        credential.require_some(Right.WRITE, "lock")
    else:
        credential.require_admin(f"this watch of {request.capability}")
