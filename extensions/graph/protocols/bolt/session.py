"""The state machine of one connection in Bolt, the protocol of Neo4j's drivers.

A client greets with HELLO and logs in. It then sends a query with RUN, and reads the rows with PULL or skips them with
DISCARD. A query outside BEGIN and COMMIT is committed on its own.

Requests are answered in order. After a FAILURE, the transaction is over and every request is IGNORED until a RESET.
"""

import asyncio
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.graph.engine import limits
from tenfold.extensions.graph.engine.cypher.classification import Operation
from tenfold.extensions.graph.engine.element_ids import ElementIds
from tenfold.extensions.graph.engine.errors import GraphError, Status
from tenfold.extensions.graph.engine.messages import NEO4J_VERSION, Result
from tenfold.extensions.graph.engine.transaction import Transaction
from tenfold.extensions.graph.protocols.bolt import codec, framing
from tenfold.extensions.graph.protocols.bolt.codec import Metadata, Request, Tag
from tenfold.extensions.graph.protocols.bolt.errors import BoltError
from tenfold.extensions.graph.protocols.bolt.options import (
    ALL_ROWS,
    LAST_QUERY,
    Login,
    StreamOptions,
    TransactionOptions,
    parse_options,
)
from tenfold.extensions.graph.protocols.bolt.requests import GraphCall, Statement, StatementRunner, prepare_statement
from tenfold.node.protocols.endpoints.stream_server import StreamConnection

SERVER_AGENT = f"Neo4j/{NEO4J_VERSION}-tenfold"
"""Some drivers refuse a server whose name does not start with `Neo4j/`."""
BOOKMARK = "tenfold:latest"
"""Every transaction sees all earlier commits, so a bookmark need not name one."""
FIRST_VERSION_WITH_LOGON = 1
"""From Bolt 5.1 on, a client logs in with a separate LOGON. In 5.0, HELLO contains the login."""
ROUTING_TTL_S = 300
"""How long a driver may cache the answer to ROUTE."""
INLINE_BYTES_MAX = 16 << 10
"""More than this is decoded or encoded in a thread, so that the event loop keeps running."""
ROW_BATCH_BYTES = INLINE_BYTES_MAX // 4
"""How many bytes of rows are encoded and sent at once, unless a single row is larger."""
UNREAD_BYTES_MAX = 2 * limits.RESULT_BYTES_MAX
"""A transaction cannot run another query while its unread results are larger than this."""
QUOTED_SCHEME_CHARS = 50
"""How much of an unsupported authentication scheme an error message quotes."""


class State(Enum):
    """Where a connection is in its life. It can have a transaction and results only while it is READY."""

    AWAITING_HELLO = auto()
    AWAITING_LOGON = auto()
    READY = auto()
    FAILED = auto()
    CLOSED = auto()


@dataclass
class Stream:
    """A result that the client has not read to its end."""

    result: Result
    summary: Metadata
    """What the SUCCESS after the last row reports."""
    size_bytes: int
    """The size of all rows, including those that have been read."""
    next_row: int = 0


class Session:
    """One connection, after its handshake."""

    def __init__(
        self, requests: StatementRunner, settings: ProtocolSettings, connection: StreamConnection, minor_version: int
    ) -> None:
        self.state = State.AWAITING_HELLO
        self._requests = requests
        self._settings = settings
        self._writer = connection.writer
        self._minor_version = minor_version
        self._credential: Credential | None = None
        """After the login, None means that the client is the cluster's owner."""
        self._revocation = connection.revocation
        self._transaction: Transaction | None = None
        self._options = TransactionOptions()
        """The options of the open transaction, or else of the latest transaction or query."""
        self._streams: dict[int, Stream] = {}
        """The unread results by query ID. The queries of a connection are numbered from 0."""
        self._last_query_id = -1
        """The ID of the latest query. It starts one below the first ID, where it names no result."""

    @property
    def is_logged_in(self) -> bool:
        return self.state in (State.READY, State.FAILED)

    @property
    def is_idle(self) -> bool:
        """Whether closing the connection would lose neither a transaction nor a result."""
        return self._transaction is None and not self._streams

    def close(self) -> None:
        """Enter the state CLOSED, and roll back any open transaction."""
        self.state = State.CLOSED
        self._end_transaction()

    async def answer(self, message: bytes | None) -> None:
        """Answer one message, which is None if it was too long.

        A GraphError is sent as a FAILURE. It ends the transaction, and before the login also the session. Raises
        BoltError, Dropped or UnknownCommitOutcome, after which the caller closes the connection.
        """
        try:
            if message is None:
                limit = framing.MESSAGE_BYTES_MAX if self.is_logged_in else framing.LOGIN_MESSAGE_BYTES_MAX
                raise GraphError(Status.INVALID_REQUEST, f"a message has at most {limit} bytes; send less at once")
            request = await _offload_if_large(len(message), codec.decode_request, message)
            if request.tag is Tag.GOODBYE:
                self.close()
            elif self.state is State.FAILED and request.tag is not Tag.RESET:
                self._writer.write(codec.ignored())
            elif self.is_logged_in:
                metadata = await self._dispatch(request, len(message))
                self._writer.write(codec.success(metadata))
            else:
                metadata = await self._answer_hello_or_logon(request)
                self._writer.write(codec.success(metadata))
        except GraphError as error:
            self._writer.write(codec.failure(error.status, error.message))
            self._end_transaction()
            self.state = State.FAILED if self.is_logged_in else State.CLOSED

    # -- logging in ----------------------------------------------------------------------------------------------------

    async def _answer_hello_or_logon(self, request: Request) -> Metadata:
        """Carry out the HELLO or LOGON of a client that has not logged in, and return the metadata of its SUCCESS.

        Raises BoltError if the request is not the one that is due, and GraphError if the login fails.
        """
        expected = Tag.HELLO if self.state is State.AWAITING_HELLO else Tag.LOGON
        if request.tag is not expected:
            raise BoltError(f"expected {expected.name}, but received {request.tag.name}")
        self.state = State.AWAITING_LOGON
        if request.tag is Tag.LOGON:
            await self._log_in(parse_options(request.fields[0], Login))
            return {}
        if self._minor_version < FIRST_VERSION_WITH_LOGON:  # This HELLO contains the login.
            await self._log_in(parse_options(request.fields[0], Login))
        return {"server": SERVER_AGENT, "connection_id": f"bolt-{secrets.token_hex(4)}", "hints": {}}

    async def _log_in(self, login: Login) -> None:
        """Check the user's name and password, and enter the state READY. Raises GraphError.

        Revoking the credential later ends the connection.
        """
        secret = self._settings.secret  # The owner's password. It is empty if authentication is off.
        if secret and login.scheme != "basic":
            scheme = login.scheme[:QUOTED_SCHEME_CHARS]
            message = f"the authentication scheme {scheme!r} is not supported; use a name and a password"
            raise GraphError(Status.UNAUTHORIZED, message)
        try:
            self._credential = await self._requests.hook.credentials.log_in(login.principal, login.credentials, secret)
        except TenfoldError as error:
            if error.code is not Code.UNAUTHENTICATED:
                raise GraphError(Status.UNAVAILABLE, error.message) from None
            raise GraphError(Status.UNAUTHORIZED, "wrong user name or password; see `tenfold env`") from None
        self._revocation.follow(self._credential or self._requests.hook.credentials.cluster_secret)
        self.state = State.READY

    # -- requests of a client that has logged in -----------------------------------------------------------------------

    async def _dispatch(self, request: Request, size_bytes: int) -> Metadata:
        """Carry out a request, whose message had `size_bytes`, and return the metadata of its SUCCESS.

        Raises BoltError if the request is not allowed now. For example, a RUN outside a transaction is allowed only
        once the previous result has been read.
        """
        match request.tag:
            case Tag.RUN if self._transaction is not None or not self._streams:
                return await self._run(request, size_bytes)
            case Tag.PULL | Tag.DISCARD:
                return await self._consume(parse_options(request.fields[0], StreamOptions), request.tag)
            case Tag.BEGIN if self.is_idle:
                self._options = parse_options(request.fields[0], TransactionOptions)
                self._transaction = Transaction(self._requests.graphs, self._options.graph, self._options.timeout_s)
            case Tag.COMMIT if self._transaction is not None:
                await (self._serve(None) if self._transaction.has_written else self._transaction.commit())
                self._end_transaction()
                return {"bookmark": BOOKMARK}
            case Tag.ROLLBACK if self._transaction is not None:
                self._end_transaction()
            case Tag.RESET:
                self._end_transaction()
                self.state = State.READY
            case Tag.ROUTE:
                return _routing_table(request)
            case Tag.LOGOFF if self.is_idle:
                self._revocation.follow(None)
                self.state = State.AWAITING_LOGON
            case Tag.TELEMETRY:
                pass  # It only says which API of the driver is in use.
            case _:
                raise BoltError(f"{request.tag.name} is not allowed in this state of the connection")
        return {}

    async def _run(self, request: Request, size_bytes: int) -> Metadata:
        """Run a query to its end, and keep its result for PULL. Outside a transaction, it is also committed.

        The returned metadata has the names of the columns, the milliseconds until the result was available, and the
        query's ID.
        """
        text, parameters, options = request.fields
        started_at = time.monotonic()
        if self._transaction is None:
            self._options = parse_options(options, TransactionOptions)
        if sum(stream.size_bytes for stream in self._streams.values()) > UNREAD_BYTES_MAX:
            raise GraphError(Status.LIMIT_EXCEEDED, f"a transaction has at most {UNREAD_BYTES_MAX} unread result bytes")
        statement = await _offload_if_large(size_bytes, prepare_statement, str(text), parameters)
        result = await self._serve(statement)
        summary = {"type": _query_type(statement.classification.operation, result), "db": self._options.graph}
        self._last_query_id += 1
        self._streams[self._last_query_id] = Stream(result, summary, sum(map(len, result.rows)))
        elapsed_ms = int((time.monotonic() - started_at) * 1000)
        return {"fields": result.columns, "t_first": elapsed_ms, "qid": self._last_query_id}

    async def _serve(self, statement: Statement | None) -> Result:
        """Pass a statement, or with None the commit of a transaction that has written, through the request pipeline."""
        call = GraphCall(statement, self._options, self._transaction, self._credential)
        return await self._requests.serve(call, self._writer.transport)

    async def _consume(self, options: StreamOptions, tag: Tag) -> Metadata:
        """Send the next rows of a result for PULL, or skip them for DISCARD, and return the metadata of the SUCCESS.

        After the last row, the result is removed and the metadata is its summary. Raises BoltError if there is no such
        result.
        """
        query_id = self._last_query_id if options.qid == LAST_QUERY else options.qid
        stream = self._streams.get(query_id)
        if stream is None:
            raise BoltError(f"{tag.name} names no open result")
        rows = stream.result.rows
        end = len(rows) if options.n == ALL_ROWS else min(len(rows), stream.next_row + options.n)
        if tag is Tag.PULL:
            await self._send_rows(rows[stream.next_row : end])
        stream.next_row = end
        if end < len(rows):
            return {"has_more": True}
        del self._streams[query_id]
        # `t_last` is the time spent on producing rows after RUN, which has already computed them all.
        summary = {**stream.summary, "t_last": 0, "stats": stream.result.counters}
        return summary if self._transaction is not None else {**summary, "bookmark": BOOKMARK}

    async def _send_rows(self, rows: list[bytes]) -> None:
        """Send rows in small batches, between which other tasks run and a slow client is waited for."""
        ids = ElementIds.of_graph(self._options.graph)
        batch: list[bytes] = []
        batch_bytes = 0
        for row in rows:
            if batch and batch_bytes + len(row) > ROW_BATCH_BYTES:
                self._writer.write(await _offload_if_large(batch_bytes, codec.records, batch, ids))
                await self._writer.drain()
                await asyncio.sleep(0)
                batch = []
                batch_bytes = 0
            batch.append(row)
            batch_bytes += len(row)
        self._writer.write(await _offload_if_large(batch_bytes, codec.records, batch, ids))

    def _end_transaction(self) -> None:
        """Discard all unread results, and close any transaction, which rolls it back unless it has committed."""
        self._streams.clear()
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            transaction.close()


async def _offload_if_large[**Arguments, Returned](
    size_bytes: int, function: Callable[Arguments, Returned], *args: Arguments.args, **kwargs: Arguments.kwargs
) -> Returned:
    """Call `function`, in a thread if `size_bytes`, the size of its input, exceeds `INLINE_BYTES_MAX`."""
    if size_bytes <= INLINE_BYTES_MAX:
        return function(*args, **kwargs)
    return await asyncio.to_thread(function, *args, **kwargs)


def _query_type(operation: Operation, result: Result) -> str:
    """Return Bolt's code for what a query does: read, write, both, or change the schema."""
    if operation is Operation.WRITE:
        return "rw" if result.columns else "w"
    return "s" if operation in (Operation.SCHEMA, Operation.DROP) else "r"


def _routing_table(request: Request) -> Metadata:
    """Answer ROUTE, with which a driver that has a `neo4j://` address asks for the servers of the cluster.

    Any node serves any request, so the table lists the address that the driver already uses for every role.
    """
    context, _, options = request.fields
    address = context.get("address") if isinstance(context, dict) else None
    if not isinstance(address, str):
        raise GraphError(Status.INVALID_REQUEST, "the routing context has no address")
    servers = [{"role": role, "addresses": [address]} for role in ("ROUTE", "READ", "WRITE")]
    return {"rt": {"ttl": ROUTING_TTL_S, "db": parse_options(options, TransactionOptions).graph, "servers": servers}}
