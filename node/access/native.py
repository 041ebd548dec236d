"""Access control for native requests, which are those in Tenfold's own gRPC protocol.

It applies to clients that log in with a named credential, which is a user name with a secret and limited rights. This
module checks their calls, and filters the replies to their calls and watches.

A call is a batch of sub-requests. Each holds a command or a query for one service in one shard, and its field
`capability` is the name of that service. The name "txn" stands for the shard database, in which *stores* keep the
queues, blobs and other data.

Each sub-request is checked by what its body does, so it makes no difference which client has built it. The guard parses
the body itself, and passes on its own encoding, so that the shard executes exactly what was checked. It also translates
session ids and idempotency tokens, by which a shard recognises retries (see sessions.py).
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable

from google.protobuf.message import DecodeError, Message

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right
from tenfold.cluster.access.keys import can_read_key
from tenfold.cluster.access.transactions import ID_BYTES
from tenfold.cluster.errors import TenfoldError, invalid
from tenfold.node.access import machine_rights, store_rights, transaction_proofs
from tenfold.node.access.resource_names import ResourceNames
from tenfold.node.access.sessions import decrypt_session, encrypt_session, scope_token
from tenfold.proto.gen.cache_pb2 import CacheRequest
from tenfold.proto.gen.kv_pb2 import KvAnswer, KvCommand, KvEvent, KvQuery
from tenfold.proto.gen.lock_pb2 import LockAnswer, LockCommand, LockQuery
from tenfold.proto.gen.node_pb2 import OPEN_SESSION, QUERY, CallReply, CallRequest, SubReply, SubRequest, WatchReply
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamQuery
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnQuery

QUOTED_SERVICE_MAX = 20
"""The most characters of an unknown service's name that an error message repeats."""
CLIENT_STEPS = frozenset((Txn.RUN, Txn.PREPARE, Txn.FINISH, Txn.SETTLE))
"""The steps of a transaction that any credential may send, with a proof (see transaction_proofs.py).

They are those of two-phase commit: RUN applies or commits, PREPARE prepares, SETTLE asks for the decision and aborts if
there is none, and FINISH applies the decision to a prepared shard.

The other steps deliver the operations that one shard has queued for another, and delete old decisions or all data.
They affect all services, so they need an administrator.
Clients can do without them, because a shard's leader also runs them.
"""


class NativeGuard:
    """Access control for `Node.Call`."""

    def __init__(self) -> None:
        self.names = defaultdict[str, ResourceNames](ResourceNames)
        """By service, what finds the name of a resource by its id."""

    async def call(
        self, credential: Credential, request: CallRequest, serve: Callable[[CallRequest], Awaitable[CallReply]]
    ) -> CallReply:
        """Answer a call. `serve` executes the sub-requests that are allowed, and the others get their errors.

        The replies are in the order of the sub-requests, without the keys and locks that the credential must not see.
        """
        allowed = CallRequest(cluster_id=request.cluster_id, principal=credential.name, deadline_ms=request.deadline_ms)
        bodies: list[Message | None] = []
        refusals: dict[int, SubReply] = {}  # by position in the call
        for position, sub in enumerate(request.requests):
            try:
                bodies.append(await self._authorize(credential, sub))
                allowed.requests.append(sub)
            except TenfoldError as error:
                refusals[position] = SubReply(code=error.code, message=error.message)
        served = await serve(allowed) if allowed.requests else CallReply()
        for body, reply in zip(bodies, served.replies, strict=True):
            _filter_reply(credential, body, reply)
        served_replies = iter(served.replies)
        replies = [refusals.get(position) or next(served_replies) for position in range(len(request.requests))]
        return CallReply(epoch=served.epoch, replies=replies)

    async def _authorize(self, credential: Credential, sub: SubRequest) -> Message | None:
        """Return the parsed body of a sub-request, if it has one. Raises TenfoldError unless it is allowed.

        An allowed one is changed in place: its body is encoded again, and its session id is decrypted for the shard.

        Besides the rights that its body needs, a sub-request needs the write right on each lock whose fencing token it
        carries in `fences`.
        """
        for fence in sub.fences:
            credential.require(Right.WRITE, "lock", fence.name)
        if sub.session:
            sub.session = decrypt_session(sub.session, credential.session_key)
        if sub.mode == OPEN_SESSION:
            return None
        try:
            if sub.mode == QUERY:
                body = await self._check_query(credential, sub.capability, sub.body)
            else:
                body = await self._check_command(credential, sub.capability, sub.body, sub.shard)
        except DecodeError:
            raise invalid("body", "not a valid message") from None
        sub.body = body.SerializeToString()
        return body

    async def _check_command(self, credential: Credential, service: str, body: bytes, shard: int) -> Message:
        """Parse and check a command, and return the message to pass on. Raises PermissionDenied or DecodeError."""
        match service:
            case "kv":
                kv_command = KvCommand.FromString(body)
                machine_rights.check_kv_command(credential, kv_command)
                return kv_command
            case "lock":
                lock_command = LockCommand.FromString(body)
                machine_rights.check_lock_command(credential, lock_command)
                return lock_command
            case "stream":
                stream_command = StreamCommand.FromString(body)
                for op in stream_command.ops:
                    machine_rights.check_stream_op(credential, op)
                return stream_command
            case "txn":
                txn_command = TxnCommand.FromString(body)
                for txn in txn_command.ops:
                    await self._check_step(credential, txn, shard)
                return txn_command
            case "cache":
                return _limit_to(credential, body)
        raise credential.refusal(f"admin:all, which a command of {service[:QUOTED_SERVICE_MAX]} needs")

    async def _check_step(self, credential: Credential, txn: Txn, shard: int) -> None:
        """Check a step of a transaction, and replace its idempotency token by one that is private to the credential.

        The step needs the rights of its operations, and a proof for its id. Only RUN may omit the id. A step that is
        not in CLIENT_STEPS, or whose id has another length, needs an administrator.
        """
        has_valid_id = len(txn.id) == ID_BYTES or (txn.step == Txn.RUN and not txn.id)
        if txn.step not in CLIENT_STEPS or not has_valid_id:
            credential.require_admin("this step of a transaction")
        if txn.id:
            transaction_proofs.check_proof(credential, txn, shard)
        for op in txn.ops:
            await store_rights.check_op(credential, op, self.names)
        if txn.token:
            txn.token = scope_token(txn.token, credential.session_key)

    async def _check_query(self, credential: Credential, service: str, body: bytes) -> Message:
        """Parse and check a query, and return the message to pass on. Raises PermissionDenied or DecodeError.

        A transaction query of the kind LAYER reads one of the stores in the shard's database. One of the kind STATE
        asks for the outcome of a transaction, by its id or its idempotency token. A token is replaced by the one that
        is private to the credential.
        """
        match service:
            case "kv":
                kv_query = KvQuery.FromString(body)
                machine_rights.check_kv_query(credential, kv_query)
                return kv_query
            case "lock":
                lock_query = LockQuery.FromString(body)
                machine_rights.check_lock_query(credential, lock_query)
                return lock_query
            case "stream":
                stream_query = StreamQuery.FromString(body)
                machine_rights.check_stream_query(credential, stream_query)
                return stream_query
            case "txn":
                txn_query = TxnQuery.FromString(body)
                if txn_query.kind == TxnQuery.LAYER:
                    await store_rights.check_query(credential, txn_query.op, self.names)
                elif txn_query.kind == TxnQuery.STATE:
                    is_idempotency_token = len(txn_query.op.key) != ID_BYTES
                    if is_idempotency_token:
                        txn_query.op.key = scope_token(txn_query.op.key, credential.session_key)
                else:
                    credential.require_admin("listing unfinished transactions")
                return txn_query
            case "cache":
                return _limit_to(credential, body)
        raise credential.refusal(f"admin:all, which a query of {service[:QUOTED_SERVICE_MAX]} needs")


def _limit_to(credential: Credential, body: bytes) -> CacheRequest:
    """Name the credential in a cache request, so that the node that serves it checks each command as Redis's."""
    request = CacheRequest.FromString(body)
    request.credential = credential.name
    return request


def _filter_reply(credential: Credential, body: Message | None, reply: SubReply) -> None:
    """Encrypt the session id of a reply, remove the keys and locks that the credential must not see, and add proofs.

    `body` is that of the sub-request.
    """
    if reply.session:
        reply.session = encrypt_session(reply.session, credential.session_key)
    if reply.code:
        return
    if isinstance(body, KvQuery) and body.HasField("scan"):
        page = KvAnswer.FromString(reply.body)
        readable = [item for item in page.items if can_read_key(credential, item.key)]
        count = page.count - (len(page.items) - len(readable))
        filtered = KvAnswer(items=readable, count=count, more=page.more, next=page.next, locks=page.locks)
        reply.body = filtered.SerializeToString()
    elif isinstance(body, LockQuery) and body.HasField("edges"):
        graph = LockAnswer.FromString(reply.body)
        edges = [edge for edge in graph.edges if credential.allows(Right.WRITE, "lock", edge.name)]
        reply.body = LockAnswer(edges=edges, more=graph.more).SerializeToString()
    elif isinstance(body, TxnQuery) and body.kind == TxnQuery.STATE:
        reply.body = transaction_proofs.prove_state(credential, reply.body)


def filter_key_events(credential: Credential, reply: WatchReply) -> None:
    """Remove from a reply of a key watch, in place, the events of keys that the credential may not read."""
    reply.events[:] = [event for event in reply.events if can_read_key(credential, KvEvent.FromString(event).key)]
