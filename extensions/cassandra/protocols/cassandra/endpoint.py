"""Accepts the connections of Cassandra clients, and handles their handshake, login and events.

Statements are passed on to `CassandraService`. The requests of a connection run concurrently, and each response carries
its request's stream number.

If the cluster has a secret, every client must log in, even one that runs as the same operating system user as the
cluster. A driver sends its password only when the server asks for it. If such a client were admitted without a login,
it would have all rights even though it was configured with a restricted credential or a wrong password.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial

import structlog

from tenfold.cluster.access.grants import Right
from tenfold.cluster.errors import TenfoldError, Unauthenticated
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.cassandra.protocols.cassandra import wire
from tenfold.extensions.cassandra.protocols.cassandra.cql.types import PROTOCOL_VERSION, pack
from tenfold.extensions.cassandra.protocols.cassandra.definitions import SchemaChange
from tenfold.extensions.cassandra.protocols.cassandra.errors import (
    CassandraError,
    ErrorCode,
    invalid_request,
    protocol_error,
    unsupported,
)
from tenfold.extensions.cassandra.protocols.cassandra.replication import ClusterSize
from tenfold.extensions.cassandra.protocols.cassandra.service import SERVICE, CassandraService, Session
from tenfold.extensions.cassandra.protocols.cassandra.system_tables import CQL_VERSION, Address
from tenfold.extensions.cassandra.protocols.cassandra.wire import Opcode
from tenfold.node.engines.memory_pool import Reservation
from tenfold.node.faults.ticket import Origin
from tenfold.node.protocols.endpoints.registry import Endpoints
from tenfold.node.protocols.endpoints.stream_server import StreamConnection, StreamServer
from tenfold.node.protocols.endpoints.tls import REQUIRES_TLS
from tenfold.node.transport.steady_clock import SteadyClock

PLAINTEXT_REFUSAL = wire.frame(0, Opcode.ERROR, wire.error_body(protocol_error(REQUIRES_TLS.decode())))
FRAME_BYTES_MAX = 2 << 20
"""The limit for the body of a statement: a QUERY, PREPARE, EXECUTE or BATCH."""
HANDSHAKE_BYTES_MAX = 64 << 10
"""The limit for every message that is not a statement."""
DISCARDED_BYTES_MAX = 256 << 20
"""The body of a frame that is too large is skipped up to this size. Beyond it, the connection is closed."""
REQUESTS_IN_FLIGHT_MAX = 256
"""A connection with this many unanswered requests is not read until one is answered."""
SEND_TIMEOUT_S = 60
"""A client that has not taken its responses after this long is disconnected, which frees their memory."""
SCHEMA_POLL_S = 2.0
AUTHENTICATOR = "org.apache.cassandra.auth.PasswordAuthenticator"
SUPPORTED = {"CQL_VERSION": [CQL_VERSION], "COMPRESSION": [], "PROTOCOL_VERSIONS": ["4/v4"]}
EVENT_TYPES = ("TOPOLOGY_CHANGE", "STATUS_CHANGE", "SCHEMA_CHANGE")
STATEMENT_OPCODES = (Opcode.QUERY, Opcode.PREPARE, Opcode.EXECUTE, Opcode.BATCH)
FRAME_FLAGS = {0x01: "compression", 0x02: "tracing", 0x04: "custom payloads"}
"""The feature that each flag of a frame asks for. None of them is supported."""

log = structlog.get_logger("cassandra")


async def open_endpoint(endpoints: Endpoints, sockets: Sequence[socket.socket]) -> Callable[[], Awaitable[None]]:
    """Serve Cassandra's native protocol on `sockets`, and return the function that stops the server.

    `endpoints` provides what all protocol servers of the node share, such as the node's own client and the settings.
    """
    client = await endpoints.client()
    clock = SteadyClock(endpoints.node.ports.clock, endpoints.node.peers.cluster_clock)

    def wall_clock_s() -> float:
        """Return the Unix time in seconds on which the nodes agree."""
        clock.synchronize()
        return clock.wall_ns() / 1e9

    def cluster_size() -> ClusterSize:
        return ClusterSize(1 + len(endpoints.node.peers.members()), endpoints.node.map.current.replication_factor)

    service = CassandraService(client.txn, cluster_size, endpoints.hook(SERVICE), wall_clock_s)
    endpoints.reset_hooks[SERVICE] = service.catalog  # A reset of the data must also drop the cached schema.
    return await CassandraServer(service, endpoints.settings).listen(sockets)


class CassandraServer(StreamServer["Connection"]):
    """Accepts and tracks the connections of one node, and notifies them of schema changes."""

    def __init__(self, service: CassandraService, settings: ProtocolSettings) -> None:
        self.service = service
        self.settings = settings
        super().__init__(partial(Connection, self))
        self._schema_poller: asyncio.Task[None] | None = None
        service.catalog.on_change = self._publish

    async def stop(self) -> None:
        if self._schema_poller is not None:
            self._schema_poller.cancel()
        await super().stop()

    def watch_schema(self) -> None:
        """Start polling for schema changes made through other nodes. It stops when no connection wants events."""
        if self._schema_poller is None or self._schema_poller.done():
            self._schema_poller = asyncio.ensure_future(self._poll_schema())

    async def _poll_schema(self) -> None:
        """Keep this node's copy of the schema fresh. The catalog reports each change to `_publish`."""
        while any(connection.wants_schema_events for connection in self.connections):
            with suppress(TenfoldError, TimeoutError):
                await self.service.catalog.current()
            await asyncio.sleep(SCHEMA_POLL_S)

    def _publish(self, change: SchemaChange) -> None:
        """Send a schema change to every connection that has registered for such events and may read the object."""
        for connection in self.connections:
            connection.send_event(change)


def _check_no_flags(flags: int) -> None:
    """Raise CassandraError, naming the unsupported feature, if a frame has any flag set."""
    for bit, feature in FRAME_FLAGS.items():
        if flags & bit:
            raise unsupported(feature)
    if flags:
        raise unsupported("these frame flags")


class Phase(Enum):
    """How far a connection's handshake has come: it awaits STARTUP, awaits AUTH_RESPONSE, or accepts statements."""

    STARTING = auto()
    LOGGING_IN = auto()
    READY = auto()


class Connection(StreamConnection):
    """One client connection."""

    def __init__(self, server: CassandraServer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.wants_schema_events = False
        super().__init__(reader, writer)
        self._server = server
        host, port, *_ = writer.get_extra_info("sockname")
        # An inet value has neither the prefix of an IPv4-mapped address nor the zone of an IPv6 address.
        plain_host = host.removeprefix("::ffff:").partition("%")[0]
        origin = Origin.of(writer.transport)._replace(survives_lost_reply=True)
        self._session = Session(Address(plain_host, port), origin=origin)
        self._phase = Phase.STARTING
        self._requests: set[asyncio.Task[None]] = set()

    async def serve(self) -> None:
        """Serve the connection until its input ends and all responses are sent."""
        with suppress(OSError, asyncio.IncompleteReadError):
            while await self._read_request():
                await self.writer.drain()
                if len(self._requests) >= REQUESTS_IN_FLIGHT_MAX:
                    await asyncio.wait(self._requests, return_when=asyncio.FIRST_COMPLETED)
        if self._requests:
            await asyncio.wait(self._requests)

    def send_event(self, change: SchemaChange) -> None:
        """Send a schema change, if the client has registered for such events and may read the changed object."""
        credential = self._session.credential
        if not self.wants_schema_events:
            return
        if credential is None or credential.allows(Right.READ, SERVICE, str(change.target)):
            self._send(wire.EVENT_STREAM, Opcode.EVENT, wire.string("SCHEMA_CHANGE") + change.encode())

    def _send(self, stream: int, opcode: Opcode, body: bytes = b"") -> None:
        """Put a frame in the send buffer without waiting, or drop it if the connection is closing."""
        if not self.writer.is_closing():
            self.writer.write(wire.frame(stream, opcode, body))

    def _send_error(self, stream: int, error: CassandraError) -> None:
        self._send(stream, Opcode.ERROR, wire.error_body(error))

    async def _read_request(self) -> bool:
        """Read one frame, and start or answer its request. Return whether the connection stays open.

        The connection ends after a wrong protocol version, a failed login, or an oversized frame that is not skipped.
        """
        version, flags, stream, opcode, size = wire.HEADER.unpack(await self.reader.readexactly(wire.HEADER.size))
        is_statement = opcode in STATEMENT_OPCODES and self._phase is Phase.READY
        if version != PROTOCOL_VERSION:
            self.writer.write(wire.version_error(stream, version))
            if size <= HANDSHAKE_BYTES_MAX:  # Closing with unread input resets the connection, and can lose the error.
                await self._discard(size)
            return False
        size_max = FRAME_BYTES_MAX if is_statement else HANDSHAKE_BYTES_MAX
        if size > size_max:
            self._send_error(stream, invalid_request(f"Request is too big: length {size} exceeds the limit {size_max}"))
            can_continue = is_statement and size <= DISCARDED_BYTES_MAX
            if can_continue:
                await self._discard(size)
            return can_continue
        body = await self.reader.readexactly(size)
        try:
            _check_no_flags(flags)
            if is_statement:  # Statements run concurrently.
                task = asyncio.ensure_future(self._run_statement(stream, opcode, body))
                self._requests.add(task)
                task.add_done_callback(self._requests.discard)
            else:  # Any other message can change the phase, so it is answered before the next frame is read.
                response_opcode, response_body = await self._handle_control(opcode, wire.BodyReader(body))
                self._send(stream, response_opcode, response_body)
        except CassandraError as error:
            self._send_error(stream, error)
            return error.code is not ErrorCode.BAD_CREDENTIALS
        return True

    async def _discard(self, size: int) -> None:
        """Read and drop `size` bytes, without holding them all in memory."""
        while size > 0:
            size -= len(await self.reader.readexactly(min(size, HANDSHAKE_BYTES_MAX)))

    async def _run_statement(self, stream: int, opcode: int, body: bytes) -> None:
        """Run a QUERY, PREPARE, EXECUTE or BATCH, and send its result or error with the number `stream`.

        The request counts against the node's memory limit until its response has left the send buffer.
        """
        service = self._server.service
        memory = Reservation(service.memory_pool)
        try:
            memory.resize(len(body))
            if opcode == Opcode.PREPARE:
                result = await service.prepare(self._session, body)
            else:
                result = await service.execute(self._session, opcode, body, memory)
            memory.force(len(body) + len(result))  # A write has taken effect, so its result cannot be refused.
            self._send(stream, Opcode.RESULT, result)
            del result  # The transport has what it still needs.
            await self._wait_until_sent()
        except CassandraError as error:
            self._send_error(stream, error)
        except Exception as error:  # A bug fails only this request. The service never lets it escape from a write.
            log.error("request failed", exc_info=error)
            self._send_error(stream, CassandraError(ErrorCode.SERVER_ERROR, "An internal error occurred; see node.log"))
        finally:
            memory.release()

    async def _wait_until_sent(self) -> None:
        """Wait until the send buffer is nearly empty. After `SEND_TIMEOUT_S`, close the connection instead."""
        if not self.writer.transport.get_write_buffer_size():
            return
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await self.writer.drain()
        except OSError:  # This includes TimeoutError.
            self.writer.transport.abort()

    async def _handle_control(self, opcode: int, body: wire.BodyReader) -> tuple[Opcode, bytes]:
        """Handle a message that is not a statement, and return the opcode and the body of its response.

        Raises CassandraError if the message is invalid, or is not expected in the connection's phase.
        """
        if opcode == Opcode.OPTIONS:
            return Opcode.SUPPORTED, wire.string_multimap(SUPPORTED)
        if opcode == Opcode.STARTUP and self._phase is Phase.STARTING:
            return self._start_up(body.string_map())
        if opcode == Opcode.AUTH_RESPONSE and self._phase is Phase.LOGGING_IN:
            token = body.value()
            await self._log_in(token if isinstance(token, bytes) else b"")
            return Opcode.AUTH_SUCCESS, pack([None])  # The final SASL token is null.
        if opcode == Opcode.REGISTER and self._phase is Phase.READY:
            event_types = body.string_list()
            if unknown := set(event_types) - set(EVENT_TYPES):
                raise protocol_error(f"Invalid value '{min(unknown)}' for an event type")
            # The other events never happen: drivers are shown a cluster of one member, which never changes.
            if "SCHEMA_CHANGE" in event_types:
                self.wants_schema_events = True
                self._server.watch_schema()
            return Opcode.READY, b""
        raise protocol_error(f"Unexpected message {opcode:#04x} while the connection is {self._phase.name}")

    def _start_up(self, options: dict[str, str]) -> tuple[Opcode, bytes]:
        """Answer STARTUP with READY, or with AUTHENTICATE if the client must log in. Raises CassandraError."""
        if not options.get("CQL_VERSION", "").startswith("3."):
            raise protocol_error(f"STARTUP needs a CQL_VERSION that is compatible with {CQL_VERSION}")
        if compression := options.get("COMPRESSION"):
            raise protocol_error(f"Tenfold does not support compression ({compression})")
        if self._server.settings.secret:
            self._phase = Phase.LOGGING_IN
            return Opcode.AUTHENTICATE, wire.string(AUTHENTICATOR)
        self._phase = Phase.READY
        return Opcode.READY, b""

    async def _log_in(self, token: bytes) -> None:
        """Check a SASL PLAIN message (RFC 4616), and make the connection ready. Raises CassandraError.

        If the credential is revoked later, the connection is closed.
        """
        _authorization_id, _, login = token.decode(errors="replace").partition("\0")
        user, _, secret = login.partition("\0")
        try:
            credential = await self._server.service.hook.credentials.log_in(user, secret, self._server.settings.secret)
        except Unauthenticated:
            message = "Provided username and/or password are incorrect. `tenfold env` prints them."
            raise CassandraError(ErrorCode.BAD_CREDENTIALS, message) from None
        except TenfoldError as error:
            raise CassandraError(ErrorCode.OVERLOADED, error.message) from None
        self._session.credential = credential
        self.revocation.follow(credential or self._server.service.hook.credentials.cluster_secret)
        self._phase = Phase.READY
