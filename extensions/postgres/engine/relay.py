"""Forwards the replication stream between this node's standby and the primary.

The standby is this node's Postgres server. It connects to the relay's Unix socket, and the relay connects to its
*target*, the socket of the current primary. The standby has no other route to a primary, so removing the target fences
a deposed primary: it gets no more acknowledgements from this standby. Each acknowledgement is recorded before it is
forwarded (sync_marks.py).
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import cast

import structlog

from tenfold.extensions.postgres.engine.sockets import peer_of
from tenfold.extensions.postgres.engine.sync_marks import MARKS, AcknowledgementRecorder
from tenfold.node.faults.connections import with_network_faults
from tenfold.node.faults.network import Network, faultless_network

log = structlog.get_logger("postgres")


class ForwardingConnection(asyncio.Protocol):
    """One of a pair of connections. It writes what it receives to its `peer`, with backpressure."""

    transport: asyncio.Transport
    peer: ForwardingConnection | None = None
    """None until the connections are paired."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        assert self.peer is not None, "a server sends nothing before it gets a request"
        if not self.peer.transport.is_closing():
            self.peer.transport.write(data)

    def pause_writing(self) -> None:
        if self.peer is not None:
            self.peer.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.peer is not None and not self.peer.transport.is_closing():
            self.peer.transport.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        if self.peer is not None:
            self.peer.transport.close()


class Relay:
    """Connects the standby to the server at the target path. Without a target, the standby waits.

    Invariant: once `set_target` has changed the target, no WAL and no acknowledgement passes to or from the old one.

    The owner must set `wait_until_ready` and `may_connect` before the first target. `network` applies injected faults
    to the connections.
    """

    def __init__(self, network: Network | None = None) -> None:
        self._network = network or faultless_network()
        self.on_disconnect: Callable[[], None] = lambda: None
        """Called when a connection of the standby has ended."""
        self.wait_until_ready: Callable[[str], Awaitable[bool]]
        """Called with the target before connecting to it. The attempt ends unless it returns True."""
        self.may_connect: Callable[[str], Awaitable[bool]]
        """Called with the target after connecting to it. Nothing is forwarded unless it returns True.

        It must not query the target. A server that is shutting down waits for the silent connection, and meanwhile
        leaves new ones unanswered.
        """
        self._target: str | None = None
        self._has_target = asyncio.Event()
        self._connections: set[ForwardingConnection] = set()
        """Those that belong to the target, including the standby's connections that are not yet paired."""

    @property
    def connection(self) -> StandbyConnection | None:
        """A connection of the standby that is being forwarded, if there is one."""
        for connection in self._connections:
            if isinstance(connection, StandbyConnection) and connection.peer and not connection.transport.is_closing():
                return connection
        return None

    def set_target(self, target: str | None) -> None:
        """Forward to the socket path `target` from now on, and abort the connections to any other.

        With None, nothing is forwarded, and new connections of the standby wait for the next target.
        """
        if target != self._target:
            self._target = target
            for connection in self._connections:
                connection.transport.abort()
            self._connections.clear()
        if target is None:
            self._has_target.clear()
        else:
            self._has_target.set()

    async def listen(self, path: str) -> asyncio.AbstractServer:
        """Accept the standby's connections on the Unix socket `path`."""
        listener = await asyncio.get_running_loop().create_unix_server(lambda: StandbyConnection(self), path)
        os.chmod(path, 0o666)  # the permissions of the folder control access
        return listener

    async def connect_to_target(self, standby: StandbyConnection) -> None:
        """Wait for a target and pair `standby` with a new connection to it. Abort `standby` if that fails."""
        while (target := self._target) is None:
            await self._has_target.wait()
        self._connections = {other for other in self._connections if not other.transport.is_closing()} | {standby}
        if not await _passes(self.wait_until_ready, target):
            standby.transport.abort()
            return
        # With `follows_disk`, a slow or full disk delays messages too.
        route = self._network.route(peer_of(target), follows_disk=True)
        primary = ForwardingConnection()
        try:
            await route.wait_until_connectable()
            await asyncio.get_running_loop().create_unix_connection(lambda: with_network_faults(route, primary), target)
        except OSError:
            standby.transport.abort()
            return
        try:
            is_allowed = await _passes(self.may_connect, target)
        except asyncio.CancelledError:  # The standby has disconnected, or the target has changed.
            primary.transport.abort()
            raise
        # These checks follow the last await, since the target may change or a connection end during any of them.
        has_disconnected = standby.transport.is_closing() or primary.transport.is_closing()
        if not is_allowed or target != self._target or has_disconnected:
            standby.transport.abort()
            primary.transport.abort()
            return
        # A primary on another host has no marks beside `target`. The far end of the tunnel keeps them.
        standby.pair(primary, AcknowledgementRecorder([MARKS, Path(target).with_name(MARKS.name)]))
        self._connections.add(primary)


async def _passes(check: Callable[[str], Awaitable[bool]], target: str) -> bool:
    """Return the result of a check of `target`, or False if the check itself fails."""
    try:
        return await check(target)
    except Exception:
        log.exception("could not check the primary", target=target)
        return False


class StandbyConnection(ForwardingConnection):
    """A connection from this node's standby to the relay."""

    def __init__(self, relay: Relay) -> None:
        self._early_data = b""
        """What arrived before the pairing. It stays small, because the standby waits for a response."""
        self._relay = relay
        self._recorder = AcknowledgementRecorder([])

    def pair(self, primary: ForwardingConnection, recorder: AcknowledgementRecorder) -> None:
        """Start forwarding in both directions."""
        self.peer = primary
        primary.peer = self
        self._recorder = recorder
        self.data_received(self._early_data)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._connect_task = asyncio.create_task(self._relay.connect_to_target(self))

    def data_received(self, data: bytes) -> None:
        if self.peer is None:
            self._early_data += data
        elif self._recorder.feed(data):
            self.peer.transport.write(data)
        else:
            self.transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._connect_task.cancel()
        self._recorder.close()
        super().connection_lost(error)
        self._relay.on_disconnect()
