"""TLS for the clients of a protocol such as Redis or Postgres, on the same port as plaintext.

The first bytes of a connection show whether it is TLS. They are only peeked at, so the protocol or the TLS library
then gets the whole stream. Where TLS is required, plaintext is answered with an error that its client can show. The
exception is a node's calls to its own endpoints, which never leave the process.

A cluster without TLS has no `SSLContext`, and its connections go straight to their protocol.
"""

import asyncio
import os
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from tenfold.cluster.security.closed_clients import IdentifiedProtocol, identify_client
from tenfold.node.protocols.endpoints.connection_limit import ProtocolFactory
from tenfold.node.protocols.endpoints.siblings import wait_readable

HANDSHAKE_RECORD = b"\x16"
"""The first byte of every TLS connection. No plaintext protocol here starts with it."""
FIRST_BYTES_TIMEOUT_S = 60.0
REFUSAL_TIMEOUT_S = 2.0  # how long a refused client has to read the error and close
INCOMPLETE_PAUSE_S = 0.01  # between two peeks while only a part of the first bytes has arrived
READ_BYTES = 1 << 16

# A Postgres client's first message starts with a 4-byte length and a 4-byte code. The codes below are 1234.5679
# (SSLRequest), 1234.5680 (GSSENCRequest) and 1234.5678 (CancelRequest), each as two 16-bit numbers.
POSTGRES_HEADER_BYTES = 8
POSTGRES_SSL_REQUEST = b"\0\0\0\x08\x04\xd2\x16\x2f"
POSTGRES_GSS_REQUEST = b"\0\0\0\x08\x04\xd2\x16\x30"
POSTGRES_CANCEL_CODE = b"\x04\xd2\x16\x2e"

REQUIRES_TLS = b"this endpoint requires TLS; `tenfold env` prints its URL and the CA file"
HTTP_REFUSAL = b"HTTP/1.1 400 Bad Request\r\ncontent-length: %d\r\nconnection: close\r\n\r\n%b\n" % (
    len(REQUIRES_TLS) + 1,
    REQUIRES_TLS,
)


@dataclass
class EndpointTls:
    """How one protocol's port treats TLS.

    `protocol` is the protocol's name. `context` returns the server's TLS context, or None while the port offers no TLS.
    With `is_required`, plaintext is answered with `refusal` whenever there is a context. With `identifies_clients`,
    each client's user is looked up first, because the client may have closed by the end of the handshake.
    """

    protocol: str
    context: Callable[[], ssl.SSLContext | None]
    is_required: bool = False
    refusal: bytes = HTTP_REFUSAL
    identifies_clients: bool = False
    _handovers: set[asyncio.Task[None]] = field(default_factory=set, init=False)  # keeps `_hand_over` tasks alive

    def serve_closing_clients(self, own_context: ssl.SSLContext | None) -> None:
        """Support clients that send and close without reading. `own_context` must serve no other protocol."""
        assert own_context is not None
        own_context.num_tickets = 0  # A client that closes with unread input resets the connection, and loses output.
        self.context = lambda: own_context
        self.identifies_clients = True

    def wrap(self, factory: ProtocolFactory) -> ProtocolFactory:
        """Return a factory that gives `factory` each connection after its TLS handshake, or as permitted plaintext."""
        return lambda: factory() if self.context() is None else _TakeSocket(partial(self._start_handover, factory))

    def _start_handover(
        self, factory: ProtocolFactory, transport: asyncio.BaseTransport, connection: socket.socket
    ) -> None:
        """Run `_hand_over` for a new connection in the background."""
        if self.identifies_clients:
            factory = partial(_create_identified, factory, identify_client(transport))
        task = asyncio.ensure_future(self._hand_over(factory, connection))
        self._handovers.add(task)
        task.add_done_callback(self._handovers.discard)

    async def _hand_over(self, factory: ProtocolFactory, connection: socket.socket) -> None:
        """Detect TLS by a connection's first bytes, and pass it to `factory` unless it is forbidden plaintext."""
        loop = asyncio.get_running_loop()
        with connection, suppress(OSError):  # That includes a timeout and a failed handshake.
            async with asyncio.timeout(FIRST_BYTES_TIMEOUT_S):
                start = await self._first_bytes(connection)
            is_tls = start.startswith(HANDSHAKE_RECORD)
            if is_tls or self._allows_plaintext(connection, start):
                context = self.context() if is_tls else None
                accepted = socket.socket(fileno=connection.detach())  # From here on, the loop closes it.
                await loop.connect_accepted_socket(factory, accepted, ssl=context)
            else:
                await _refuse(connection, self.refusal)

    async def _first_bytes(self, connection: socket.socket) -> bytes:
        """Return the start of the stream without consuming it.

        A Postgres client negotiates encryption first, and those messages are consumed and answered here: GSSAPI is
        declined and TLS is accepted. After accepting, this returns HANDSHAKE_RECORD, which the client sends next.
        """
        if self.protocol != "postgres":
            return await _peek(connection, 1)
        has_declined_gss = False
        while True:
            header = await _peek(connection, POSTGRES_HEADER_BYTES)
            if header == POSTGRES_SSL_REQUEST:
                connection.recv(POSTGRES_HEADER_BYTES)
                connection.send(b"S")
                return HANDSHAKE_RECORD
            if header != POSTGRES_GSS_REQUEST or has_declined_gss:
                return header
            connection.recv(POSTGRES_HEADER_BYTES)
            connection.send(b"N")
            has_declined_gss = True

    def _allows_plaintext(self, connection: socket.socket, start: bytes) -> bool:
        """Return whether TLS is optional, or the connection is exempt: a Postgres cancel request, or the node's own.

        `start` is the first bytes of the connection, as `_first_bytes` returns them.
        """
        is_cancel_request = start.endswith(POSTGRES_CANCEL_CODE)  # libpq before 17 never encrypts it.
        return not self.is_required or is_cancel_request or _is_from_this_process(connection)


def _create_identified(factory: ProtocolFactory, is_owner: bool) -> asyncio.BaseProtocol:
    protocol = factory()
    assert isinstance(protocol, IdentifiedProtocol)
    protocol.is_owner = is_owner
    return protocol


class _TakeSocket(asyncio.Protocol):
    """Takes a connection away from the event loop before the loop has read from it.

    `on_socket` also gets a duplicate of the socket, which keeps the connection open when the transport is closed.
    """

    def __init__(self, on_socket: Callable[[asyncio.BaseTransport, socket.socket], None]) -> None:
        self._on_socket = on_socket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        with suppress(OSError):
            connection = socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno()))
            connection.setblocking(False)
            self._on_socket(transport, connection)
        transport.close()


async def _peek(connection: socket.socket, size: int) -> bytes:
    """Return the first `size` bytes, and leave them in the socket. Raises OSError if the client closes at once."""
    while True:
        try:
            data = connection.recv(size, socket.MSG_PEEK)
        except BlockingIOError:
            await wait_readable(connection)
            continue
        if not data:
            raise ConnectionResetError
        if len(data) == size:
            return data
        await asyncio.sleep(INCOMPLETE_PAUSE_S)  # The socket stays readable, so waiting for that would spin.


async def _refuse(connection: socket.socket, answer: bytes) -> None:
    """Send an error, and read until the client closes. Closing with unread input would discard the error."""
    connection.send(answer)
    connection.shutdown(socket.SHUT_WR)
    async with asyncio.timeout(REFUSAL_TIMEOUT_S):
        while await asyncio.get_running_loop().sock_recv(connection, READ_BYTES):
            pass


def _is_from_this_process(connection: socket.socket) -> bool:
    """Return whether the other end of a TCP connection is one of this process's own sockets."""
    local_end, remote_end = _ends_of(connection)
    if remote_end.host != local_end.host and not remote_end.host.startswith("127."):
        return False  # the other end is on another host
    for descriptor in reversed(os.listdir("/proc/self/fd")):  # a new socket tends to have a high number
        with suppress(OSError):  # The descriptor is not a connected socket.
            candidate = socket.socket(fileno=int(descriptor))
            try:
                is_tcp = candidate.family in (socket.AF_INET, socket.AF_INET6) and candidate.type == socket.SOCK_STREAM
                if is_tcp and _ends_of(candidate) == (remote_end, local_end):
                    return True
            finally:
                candidate.detach()  # the descriptor belongs to other code and must stay open
    return False


class _ConnectionEnd(NamedTuple):
    host: str
    port: int


def _ends_of(connection: socket.socket) -> tuple[_ConnectionEnd, _ConnectionEnd]:
    """Return the local and the remote address. An IPv4-mapped IPv6 address is converted to plain IPv4."""
    local_host, local_port, *_ = connection.getsockname()
    remote_host, remote_port, *_ = connection.getpeername()
    return (
        _ConnectionEnd(local_host.removeprefix("::ffff:"), local_port),
        _ConnectionEnd(remote_host.removeprefix("::ffff:"), remote_port),
    )
