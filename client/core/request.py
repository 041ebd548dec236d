"""A caller's request, and the interface through which a service defines how its requests are batched.

The batcher (batch.py) combines requests for the same shard into a sub-request, and sends several sub-requests in one
RPC. A fence is a lock's fencing token, which the shard checks before it applies a write.

Invariant: a request finishes exactly once. Its future always gets a result. An error is delivered as a result too, so
that a cancelled caller leaves no unretrieved exception behind.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from tenfold.cluster.errors import TenfoldError
from tenfold.proto.gen import node_pb2
from tenfold.proto.gen.entry_pb2 import Fence

type Payload = Any
"""The content of a request. Each RequestKind defines its own type, which the batcher never looks at."""

type Outcome = Any
"""The result of a request: a TenfoldError, or a value of the type that its RequestKind defines."""

FENCE_FRAMING_BYTES = 4  # the protobuf tag and length around each fence in a sub-request


class RequestKind:
    """Define how requests of one type are encoded, and how a reply is divided among them.

    Requests that refer to the same RequestKind object are batched into one sub-request, up to `count_max` operations.
    This base class does not batch: the payload is the encoded body, and the outcome is the whole reply.

    `capability` is the name of the service on the node, such as "kv". `mode` says whether the requests are commands,
    which write, or queries. `consistency` says whether a query must be linearizable or may be stale.
    """

    item_bytes = 0
    """The estimated reply size of one operation. It is used for requests that do not set `reply_bytes`."""
    is_hedge = False
    """Whether the requests repeat ones that the presumed leader has not answered, and so go to the other replicas."""
    own_queue = ""
    """Names a separate queue per shard, for a service that recognizes retries without the shard's session table. The
    client chooses the ID of that queue's session, which has one sub-request of commands in flight at a time."""

    def __init__(
        self,
        capability: str,
        mode: node_pb2.Mode.ValueType = node_pb2.COMMAND,
        consistency: node_pb2.Consistency.ValueType = node_pb2.LINEARIZABLE,
        count_max: int = 0,
    ) -> None:
        self.capability = capability
        self.mode = mode
        self.consistency = consistency
        self.count_max = count_max

    def body(self, requests: list[Request]) -> bytes:
        """Encode the requests as the body of one sub-request."""
        body: bytes = requests[0].payload
        return body

    def outcomes(self, requests: list[Request], reply: node_pb2.SubReply) -> Sequence[Outcome]:
        """Return one outcome per request, in order. Requests beyond the last outcome were not served and are resent."""
        return (reply,)


@dataclass(slots=True, eq=False)
class Request:
    """One or more operations that a caller has submitted to one shard."""

    future: asyncio.Future[Outcome]
    deadline: float  # on the client's monotonic clock
    kind: RequestKind
    payload: Payload
    size: int  # bytes on the wire
    count: int = 1  # operations
    keys: Sequence[bytes] = ()  # Requests that share a key never share a sub-request.
    fences: Sequence[Fence] = ()  # A fenced request is sent alone, so that its rejection affects no other caller.
    reply_bytes: int = 0  # the maximum size of the reply, or 0 if it is not known
    error: TenfoldError | None = None  # why the last attempt failed
    in_doubt: bool = False  # whether an attempt of this command may have been applied before it was resent
    is_alone: bool = False  # whether it shares no sub-request, because one that it was in lacked a right
    finished: bool = False
    outcome: Outcome = None

    async def wait_after_cancel(self) -> Outcome:
        """Return the outcome to a caller whose wait was cancelled, or None if the request was dropped unsent.

        Cancelling the wait also cancelled `future`, so it is replaced with a new one if the request has not finished.
        """
        if not self.finished:
            self.future = self.future.get_loop().create_future()
            await self.future
        return self.outcome


def fences_size(fences: Sequence[Fence]) -> int:
    """Return the number of bytes that the fences add to a sub-request."""
    return sum(fence.ByteSize() + FENCE_FRAMING_BYTES for fence in fences)


def raise_if_error(outcome: Outcome) -> Outcome:
    """Return the outcome, or raise it if it is an error.

    Several callers may share one error, so each raises a copy with a separate traceback.
    """
    if isinstance(outcome, TenfoldError):
        raise TenfoldError(outcome.code, outcome.message, **outcome.details)
    return outcome
