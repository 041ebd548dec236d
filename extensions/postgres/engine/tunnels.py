"""Makes the Postgres servers of other hosts reachable through Unix sockets in this node's folder.

    postgres/peers/n2/.s.PGSQL.1 ──> peer stream, mutual TLS ──> n2: postgres/.s.PGSQL.1

A *tunnel* is such a socket. It forwards each connection over a *peer stream*, a byte stream between two nodes.

No server listens on TCP, and all other code addresses a server by a socket path, wherever it runs. A connection to a
tunnel always succeeds. If the server cannot be reached, the connection is then closed before it has received any data.
"""

import asyncio
import contextlib
import shutil
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from tenfold.extensions.postgres.engine.relay import ForwardingConnection
from tenfold.extensions.postgres.engine.sockets import TUNNELS_FOLDER, tunnel_socket
from tenfold.extensions.postgres.engine.sync_marks import MARKS, AcknowledgementRecorder
from tenfold.node.transport.detours import Detours
from tenfold.node.transport.peer_streams import CONNECT_TIMEOUT_S, PeerStreams

SERVICE = "postgres"
"""The name under which a node accepts peer streams for its Postgres server."""
EARLY_BYTES_MAX = 64 * 1024
"""Reading pauses if a client sends more than this before the other end is connected."""
SSL_REQUEST = (8).to_bytes(4) + (80877103).to_bytes(4)
"""Postgres's SSLRequest message: its length, followed by its fixed request code.

It serves as a probe, because a server answers it with one byte, without starting a session or logging anything.
"""


class TunnelEnd(ForwardingConnection):
    """An accepted connection whose data is forwarded to a second connection.

    `connect` opens that second connection, and attaches it to the asyncio protocol that it gets as its argument.
    """

    def __init__(self, connect: Callable[[asyncio.Protocol], Awaitable[object]]) -> None:
        self._connect = connect
        self._early_data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._pairing = asyncio.create_task(self._pair())

    async def _pair(self) -> None:
        """Open the other connection and start forwarding. If either side fails first, both are aborted."""
        other_end = ForwardingConnection()
        other_end.peer = self
        try:
            await self._connect(other_end)
        except OSError:
            self.transport.abort()
            return
        if self.transport.is_closing() or other_end.transport.is_closing():
            self.transport.abort()
            other_end.transport.abort()
            return
        self.peer = other_end
        self.transport.resume_reading()
        other_end.transport.write(self._early_data)
        self._early_data = b""

    def data_received(self, data: bytes) -> None:
        if self.peer is not None:
            super().data_received(data)
            return
        self._early_data += data
        if len(self._early_data) > EARLY_BYTES_MAX:
            self.transport.pause_reading()


class ServerEnd(TunnelEnd):
    """The end of a tunnel at this node's server. It records what the standbys of other hosts acknowledge."""

    def __init__(self, connect: Callable[[asyncio.Protocol], Awaitable[object]]) -> None:
        super().__init__(connect)
        self._recorder = AcknowledgementRecorder([MARKS])

    def data_received(self, data: bytes) -> None:
        if self._recorder.feed(data):
            super().data_received(data)
        else:
            self.transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._recorder.close()
        super().connection_lost(error)


def connect_to_own_server(socket_path: str) -> TunnelEnd:
    """Return the protocol for a stream that another node has opened to this node's server."""

    async def connect(protocol: asyncio.Protocol) -> None:
        await asyncio.get_running_loop().create_unix_connection(lambda: protocol, socket_path)

    return ServerEnd(connect)


class Tunnels:
    """The sockets that lead to the servers of the other nodes. Each is created when its path is first requested."""

    def __init__(self, streams: PeerStreams | Detours, folder: Path = TUNNELS_FOLDER) -> None:
        self._folder = folder
        self._streams = streams
        self._acceptors: dict[str, asyncio.Task[None]] = {}  # by node
        shutil.rmtree(folder, ignore_errors=True)  # from a run that was killed

    def socket_of(self, node: str) -> str:
        """Return the path at which the server of `node` can be reached from now on."""
        path = tunnel_socket(node, self._folder)
        if node not in self._acceptors:
            Path(path).parent.mkdir(parents=True, exist_ok=True)
            listener = socket.socket(socket.AF_UNIX)
            listener.bind(path)
            listener.listen(socket.SOMAXCONN)
            self._acceptors[node] = asyncio.create_task(self._accept(listener, node))
        return path

    async def _accept(self, listener: socket.socket, node: str) -> None:
        """Forward the connections on `listener` to the server of `node`, until cancelled."""
        connect = partial(self._streams.connect, node, SERVICE)
        loop = asyncio.get_running_loop()
        server = await loop.create_unix_server(lambda: TunnelEnd(connect), sock=listener, backlog=socket.SOMAXCONN)
        with contextlib.closing(server):
            await loop.create_future()  # until cancelled

    def close(self) -> None:
        """Stop accepting and delete the sockets. Established connections are not affected."""
        for acceptor in self._acceptors.values():
            acceptor.cancel()
        shutil.rmtree(self._folder, ignore_errors=True)


async def probe_server(tunnel_path: str) -> bool:
    """Return whether the server at the other end of a tunnel is reachable and listening."""
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(tunnel_path)
            with contextlib.closing(writer):
                writer.write(SSL_REQUEST)
                return bool(await reader.read(1))
    except OSError:  # includes TimeoutError
        return False
