"""A client's connection to the proxy: its startup, the wait for a server, and the end of its session.

Every node runs a Postgres server, which is the primary or a standby, and a proxy that connects SQL clients to the right
server. A server is identified by the path of its Unix socket. If the primary runs on another node, the proxy first
tries a handoff: it passes the client's socket to that node (see `handoff.py`). Otherwise it forwards the bytes itself.

A node is isolated if it cannot serve (node/placement/serving.py). The proxy's `hook` applies the rules of fault
injection and counts requests.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from functools import partial

from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.security.local_user import is_own_user
from tenfold.extensions.postgres.engine import wire_messages as messages
from tenfold.extensions.postgres.engine.errors import CANNOT_CONNECT_NOW
from tenfold.extensions.postgres.engine.relay import ForwardingConnection
from tenfold.extensions.postgres.engine.sockets import peer_of
from tenfold.extensions.postgres.engine.wire_messages import LENGTH_BYTES, STARTUP_HEADER_BYTES
from tenfold.extensions.postgres.protocols.postgres.errors import (
    ADMIN_SHUTDOWN,
    INVALID_AUTHORIZATION,
    PROTOCOL_VIOLATION,
    TOO_MANY_CONNECTIONS,
    TRANSACTION_RESOLUTION_UNKNOWN,
    PostgresError,
)
from tenfold.extensions.postgres.protocols.postgres.handoff import hand_off, hang_up
from tenfold.extensions.postgres.protocols.postgres.interceptor import Interceptor
from tenfold.extensions.postgres.protocols.postgres.proxy import (
    ISOLATION_CHECK_S,
    POLL_S,
    SERVER_TIMEOUT_S,
    Proxy,
    StartupParameters,
    asks_for_standby,
)
from tenfold.extensions.postgres.protocols.postgres.server_connection import ServerConnection
from tenfold.node.faults.connections import with_network_faults
from tenfold.node.faults.details import (
    OK,
    Details,
    Outcome,
)
from tenfold.node.faults.hook import INJECTED
from tenfold.node.faults.ticket import Dropped, Origin, Ticket

# The codes that a client's first message may carry in place of a protocol version.
CANCEL_REQUEST = 80877102
SSL_REQUEST = 80877103
GSS_REQUEST = 80877104

NO_ENCRYPTION = b"N"
STARTUP_BYTES_MAX = 10_000  # the limit of Postgres itself

WAIT_FOR_SERVER_S = 90.0
"""How long a client waits for a server. The first base backups can take this long on a busy machine."""
WAIT_WHILE_ISOLATED_S = 10.0
"""How long a client waits for a primary at a node that has no contact with a majority."""

OWN_USER_ONLY = (
    "this cluster has a superuser, so it serves SQL only to the operating-system user who runs it; "
    "to admit others, create it with TENFOLD_SQL_SUPERUSER=0"
)


class ClientConnection(ForwardingConnection):
    """Finds a server for a client, and then forwards the client's bytes to it.

    If another node has handed off the client, `handoff_data` is what that node had received from it.
    """

    def __init__(self, proxy: Proxy, handoff_data: bytes = b"") -> None:
        self.on_close: Callable[[], None] | None = None
        """Called when the connection ends. It is set for a client that another node has handed off."""
        self._proxy = proxy
        self._handoff_data = handoff_data
        self._was_handed_off = False
        self._is_encrypted = False
        """Whether the client uses TLS. Its socket then cannot be handed off, as the TLS state is in this process."""
        self._buffer = b""
        """What the client has sent before it has a server."""
        self._held = b""
        """What it has sent while a reset is pending."""
        self._startup_task: asyncio.Task[None] | None = None
        self._server: ServerConnection | None = None
        self._interceptor: Interceptor | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._is_encrypted = transport.get_extra_info("ssl_object") is not None
        if self._handoff_data:
            self.data_received(self._handoff_data)

    def data_received(self, data: bytes) -> None:
        """Forward the client's bytes once it has a server. Until then, buffer them and read its first message."""
        if self._interceptor is not None:
            if self._held:
                self._hold(data)
            elif (reset := self._pending_reset()) is not None:
                reset.add_done_callback(self._release)
                self._hold(data)
            else:
                self._interceptor.feed(data)
            return
        self._buffer += data
        if self._startup_task is None:
            self._read_first_message()
        elif len(self._buffer) > STARTUP_BYTES_MAX:
            # Reading does not pause earlier, because a paused transport does not notice that the client disconnects.
            self.transport.pause_reading()

    def _pending_reset(self) -> asyncio.Future[None] | None:
        return self._proxy.pending_reset(self._server is None or not self._server.read_only)

    def _hold(self, data: bytes) -> None:
        self._held += data
        if len(self._held) > STARTUP_BYTES_MAX:
            self.transport.pause_reading()

    def _release(self, reset: asyncio.Future[None]) -> None:
        """Forward what the client has sent during a pending reset, unless the session has ended."""
        held, self._held = self._held, b""
        if not self.transport.is_closing():
            if len(held) > STARTUP_BYTES_MAX:
                self.transport.resume_reading()
            self.data_received(held)

    def connection_lost(self, error: Exception | None) -> None:
        """End the session and its startup, and shut the socket down unless it was handed off or is encrypted.

        Closing the socket is not enough, because another node may hold a copy of its descriptor.
        """
        self._proxy.sessions.discard(self)
        if self._startup_task is not None:
            self._startup_task.cancel()
        if self._interceptor is not None:
            self._interceptor.close()
            self.peer = None  # The interceptor closes the connection to the server.
        if not (self._was_handed_off or self._is_encrypted):
            hang_up(self.transport.get_extra_info("socket").fileno())
        if self.on_close is not None:
            self.on_close()
        super().connection_lost(error)

    # -- ending the session -------------------------------------------------------------------------------------------

    def fail(self, error: PostgresError) -> None:
        """Send `error` and close the connection."""
        if not self.transport.is_closing():
            self.transport.write(error.encode())
            self.transport.close()

    def dismiss(self, reason: str = "the primary has changed") -> None:
        """End the session, with an error unless the client has received half of a message or a fatal error.

        The error gives `reason` and says that the outcome of the statement in progress is unknown. A session on a
        standby cannot have committed, so its error only says that the standby has stopped.
        """
        self._proxy.sessions.discard(self)
        can_send_error = self._server is None or self._server.can_append_error
        was_read_only = self._server is not None and self._server.read_only
        if can_send_error:
            if was_read_only:
                self.fail(PostgresError(ADMIN_SHUTDOWN, "the standby has stopped"))
            else:
                message = f"{reason}; it is unknown whether the statement in progress was committed"
                self.fail(PostgresError(TRANSACTION_RESOLUTION_UNKNOWN, message))
        self.transport.close()

    async def roll_back(self) -> None:
        if self._interceptor is not None:
            await self._interceptor.roll_back()

    def on_primary_changed(self) -> None:
        """End the session because another node knows of a new primary. A client without a server keeps waiting."""
        if self._server is not None:
            self.dismiss()

    # -- startup ------------------------------------------------------------------------------------------------------

    def _read_first_message(self) -> None:
        """Decline requests for encryption, and start to handle a complete StartupMessage or CancelRequest."""
        while len(self._buffer) >= STARTUP_HEADER_BYTES:
            length = int.from_bytes(self._buffer[:LENGTH_BYTES])
            if not STARTUP_HEADER_BYTES <= length <= STARTUP_BYTES_MAX:  # not a Postgres client
                self.transport.abort()
                return
            if len(self._buffer) < length:
                return
            message = self._buffer[:length]
            self._buffer = self._buffer[length:]
            code = int.from_bytes(message[LENGTH_BYTES:STARTUP_HEADER_BYTES])
            if code in (SSL_REQUEST, GSS_REQUEST):
                self.transport.write(NO_ENCRYPTION)
            elif code == CANCEL_REQUEST:
                self.transport.pause_reading()  # the request counts even if the client disconnects at once
                self._startup_task = asyncio.create_task(self._broadcast_cancel_request(message))
                return
            else:
                self._startup_task = asyncio.create_task(self._start_session(message))
                return

    async def _broadcast_cancel_request(self, request: bytes) -> None:
        """Send a CancelRequest to all servers, since only the right one knows its key. Closing is the only reply."""
        servers = self._proxy.reachable_servers()
        await asyncio.gather(*(_send_cancel_request(server, request) for server in servers))
        self.transport.close()

    async def _start_session(self, startup_message: bytes) -> None:
        """Connect the client to a server or hand it off, or else send it an error.

        The error reports another user of the host, too many clients, an invalid startup message, or that no server was
        available in time.
        """
        if self._proxy.has_superuser_clients and not self._is_own_user():
            self.fail(PostgresError(INVALID_AUTHORIZATION, OWN_USER_ONLY))
            return
        hook = self._proxy.hook
        # The node that has handed a client off has already taken it through the pipeline.
        if hook.is_active and not self._handoff_data and not await self._passes_pipeline():
            hook.count("CONNECT", 0.0, failed=True)
            return
        started_at = time.monotonic()
        try:
            async with asyncio.timeout(WAIT_FOR_SERVER_S) as deadline, self._expire_if_isolated(deadline):
                server = await self._wait_for_server(startup_message)
        except ValueError as error:
            self.fail(PostgresError(PROTOCOL_VIOLATION, str(error)))
        except PostgresError as error:
            hook.count("CONNECT", time.monotonic() - started_at, failed=True)
            self.fail(error)
        except TimeoutError:
            hook.count("CONNECT", time.monotonic() - started_at, failed=True)
            self.fail(PostgresError(CANNOT_CONNECT_NOW, "there is no primary: a majority of the nodes is needed"))
        else:
            if server is not None:
                hook.count("CONNECT", time.monotonic() - started_at, failed=False)
                self._pair_with(server)

    def _is_own_user(self) -> bool:
        """Return whether the client certainly runs on this host, as the same user as the node."""
        transport = self.transport
        return is_own_user(transport.get_extra_info("peername") or (), transport.get_extra_info("sockname") or ())

    async def _passes_pipeline(self) -> bool:
        """Return whether the client may connect. Otherwise it has been refused or dropped."""
        hook = self._proxy.hook
        with Ticket(hook, hook.describe("CONNECT"), Origin.of(self.transport)) as ticket, contextlib.suppress(Dropped):
            rejection = await ticket.before(Details, [Kind.THROTTLE])
            await ticket.after(partial(Outcome, code=TOO_MANY_CONNECTIONS if rejection else OK))
            if rejection is None:
                return True
            self.fail(PostgresError(TOO_MANY_CONNECTIONS, f"sorry, too many clients already ({INJECTED})"))
        return False

    def _pair_with(self, server: ServerConnection) -> None:
        """Start forwarding in both directions. A session on the primary is registered, so that a failover ends it."""
        self._server = server
        self.peer = server
        server.peer = self
        if not server.to_standby:
            self._proxy.sessions.add(self)
        server.attach(self)
        self._interceptor = Interceptor(self._proxy.hook, self.transport, server)
        self.transport.resume_reading()
        if self._buffer:
            self.data_received(self._buffer)

    @contextlib.asynccontextmanager
    async def _expire_if_isolated(self, deadline: asyncio.Timeout) -> AsyncIterator[None]:
        """Expire `deadline` early if this node is isolated, because it then cannot get a primary.

        The checks begin after `WAIT_WHILE_ISOLATED_S`, and continue until the block ends.
        """
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check() -> None:
            """Expire the deadline if the node is isolated, and otherwise schedule the next check."""
            nonlocal timer
            if not self._proxy.is_isolated():
                timer = loop.call_later(ISOLATION_CHECK_S, check)
            elif not deadline.expired():
                deadline.reschedule(0)  # a time in the past, so it expires at once

        timer = loop.call_later(WAIT_WHILE_ISOLATED_S, check)
        try:
            yield
        finally:
            timer.cancel()

    async def _wait_for_server(self, startup_message: bytes) -> ServerConnection | None:
        """Try until a server answers. Return None if the primary's node has taken the client instead.

        Raises ValueError if the startup message is malformed or too long, and PostgresError if the server is full.
        """
        version = startup_message[LENGTH_BYTES:STARTUP_HEADER_BYTES]
        parameters = messages.parse_startup_message(startup_message)
        while True:
            may_hand_off = not (self._is_encrypted or asks_for_standby(parameters))
            if may_hand_off and await self._try_handoff(startup_message):
                return None
            if server := await self._connect_unless_primary_changes(version, parameters):
                return server
            await asyncio.sleep(POLL_S)

    async def _try_handoff(self, startup_message: bytes) -> bool:
        """Offer the client to the primary's node, and return whether that node has taken it.

        If so, this connection is closed without ending the client's session. No offer is made if the primary is local,
        unknown or unreachable, or if the client was handed off to this node.
        """
        proxy = self._proxy
        primary = proxy.primary
        if self._handoff_data or proxy.has_local_primary or primary is None or not proxy.can_reach(primary):
            return False
        client_fd = self.transport.get_extra_info("socket").fileno()
        self.transport.pause_reading()
        session = await hand_off(client_fd, startup_message + self._buffer, primary, proxy.remote_sessions.discard)
        if session is None:
            self.transport.resume_reading()
            return False
        proxy.remote_sessions.add(session)
        if not proxy.can_reach(primary):  # a partition began during the handoff
            hang_up(client_fd)
        if proxy.primary not in (None, primary):  # the primary changed during the handoff
            session.dismiss()
        self._was_handed_off = True
        self.transport.abort()
        return True

    async def _connect_unless_primary_changes(
        self, version: bytes, parameters: StartupParameters
    ) -> ServerConnection | None:
        """Make one attempt to connect. Return None if no server is available, or if `Proxy.set_primary` interrupts."""
        with contextlib.suppress(TimeoutError):
            # The attempt has no deadline of its own. `set_primary` interrupts it by expiring this timeout.
            async with asyncio.timeout(None) as attempt:
                self._proxy.connection_attempts.add(attempt)
                try:
                    return await self._connect(version, parameters)
                finally:
                    self._proxy.connection_attempts.discard(attempt)
        return None

    async def _connect(self, version: bytes, parameters: StartupParameters) -> ServerConnection | None:
        """Return a connection to a server that has begun to answer, or None if no server is available now.

        `version` is the protocol version from the client's startup message. A connection to the primary also needs
        its commit barrier, which confirms that a majority has a commit, and waits until the primary's lease is
        valid. Raises ValueError if the startup message for the server would be too long.
        """
        route = await self._proxy.choose_route(parameters)
        if route is None:
            return None
        message = messages.encode_startup_message(version, route.parameters)
        if len(message) > STARTUP_BYTES_MAX:
            raise ValueError(f"user, database and options have {len(message)} bytes, at most {STARTUP_BYTES_MAX}")
        # The barrier connects first. If its connection is still there later, the server has not crashed in between.
        barrier = None if route.to_standby else self._proxy.get_barrier(route.server)
        if barrier is not None and not await barrier.wait_until_open():
            return None
        if self._proxy.is_full(route.server):
            raise PostgresError(TOO_MANY_CONNECTIONS, "sorry, too many clients already")
        server = ServerConnection(self._proxy, route, barrier)
        # The wrapper applies injected network faults to a connection that leaves this node.
        connection = with_network_faults(self._proxy.network.route(peer_of(route.server)), server)
        try:
            await asyncio.get_running_loop().create_unix_connection(lambda: connection, route.server)
        except BaseException as error:  # also if the attempt is interrupted
            server.release()
            if isinstance(error, OSError):
                return None
            raise
        usable = False
        try:
            server.transport.write(message)
            if await server.can_serve:
                usable = route.to_standby or await self._wait_for_valid_lease(route.server, server)
        finally:
            if not usable:  # also if the attempt is interrupted, so that the connection does not leak
                server.transport.abort()
        return server if usable else None

    async def _wait_for_valid_lease(self, primary: str, server: ServerConnection) -> bool:
        """Return True once `primary` is certainly the only primary, or False if it is replaced or disconnects.

        The client has received nothing so far, so it can still be given another server.
        """
        proxy = self._proxy
        while proxy.primary and primary == proxy.path_to(proxy.primary) and not server.transport.is_closing():
            if proxy.has_valid_lease:
                return True
            await asyncio.sleep(POLL_S)
        return False


async def _send_cancel_request(server: str, request: bytes) -> None:
    """Send `request` to the socket path `server`, and wait until the server closes the connection.

    This is best effort. It ignores a connection error, and gives up after SERVER_TIMEOUT_S.
    """
    with contextlib.suppress(OSError):  # includes TimeoutError
        async with asyncio.timeout(SERVER_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(server)
            with contextlib.closing(writer):
                writer.write(request)
                await reader.read()
