"""Applies the injected faults of the network, its *rules*, to plain TCP connections between nodes.

Such connections carry forwarded Redis commands, Postgres traffic, and the requests of one node's HTTP cache to another.
A `Route` has the rules for both directions to a peer, and a `DelayLine` holds the data in flight in one direction (see
network.py).
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any, cast

from tenfold.cluster.faults.shaper import WINDOW_BYTES
from tenfold.node.faults.network import DelayLine, Route


def with_network_faults(route: Route, protocol: asyncio.Protocol) -> asyncio.Protocol:
    """Return `protocol`, wrapped so that its connection follows the rules of `route` unless it stays in this node."""
    return FaultyConnection(route, protocol) if route.leaves_node else protocol


class FaultyConnection(asyncio.Protocol):
    """Sits between a real transport and `protocol`, to which it acts as the transport.

    A partition holds data for as long as it lasts, as TCP does, and the protocols have their own timeouts. After
    `abort`, nothing that was in flight reaches either side. Call `Route.wait_until_connectable` before connecting.
    """

    def __init__(self, route: Route, protocol: asyncio.Protocol) -> None:
        self._protocol = protocol
        self._transport: asyncio.Transport
        self._outbound = DelayLine(route.outbound)
        self._inbound = DelayLine(route.inbound)
        self._outbound_bytes = 0  # the data in flight in each direction
        self._inbound_bytes = 0
        self._is_closing = False
        self._has_reported_loss = False
        self._protocol_paused_reading = False  # what the wrapped protocol has asked of this object
        self._transport_paused_writing = False  # what the real transport has asked of this object
        self._is_reading_paused = False  # what this object has asked of the real transport
        self._is_writing_paused = False  # what this object has asked of the wrapped protocol

    # -- the protocol of the real transport ----------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._protocol.connection_made(cast("asyncio.Transport", self))

    def data_received(self, data: bytes) -> None:
        """Pass data to the protocol, at once or after the inbound rules' delay. It is dropped after a close."""
        if self._is_closing:
            return
        if self._inbound.is_clear:
            self._protocol.data_received(data)
            return
        self._inbound_bytes += len(data)
        self._inbound.send(partial(self._deliver_inbound, data), len(data))
        self._update_reading()

    def _deliver_inbound(self, data: bytes) -> None:
        """Pass delayed data to the wrapped protocol, and resume reading if the window has space again."""
        self._inbound_bytes -= len(data)
        self._update_reading()
        self._protocol.data_received(data)

    def connection_lost(self, error: Exception | None) -> None:
        """Drop the outbound data in flight, and report the loss to the protocol after the inbound data in flight."""
        self._outbound.clear()
        if not self._is_closing:
            self._inbound.send(partial(self._report_loss, error))

    def _report_loss(self, error: Exception | None) -> None:
        """Mark the connection as closed, and call `connection_lost` of the wrapped protocol at most once."""
        self._is_closing = True
        if not self._has_reported_loss:
            self._has_reported_loss = True
            self._protocol.connection_lost(error)

    def pause_writing(self) -> None:
        self._transport_paused_writing = True
        self._update_writing()

    def resume_writing(self) -> None:
        self._transport_paused_writing = False
        self._update_writing()

    # -- the transport of the wrapped protocol -------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Write data to the transport, at once or after the outbound rules' delay. It is dropped after a close."""
        if self._is_closing:
            return
        if self._outbound.is_clear:
            self._write_if_open(data)
            return
        self._outbound_bytes += len(data)
        self._outbound.send(partial(self._deliver_outbound, bytes(data)), len(data))
        self._update_writing()

    def writelines(self, pieces: Iterable[bytes]) -> None:
        for piece in pieces:
            self.write(piece)

    def _deliver_outbound(self, data: bytes) -> None:
        """Write delayed data to the real transport, and resume the protocol's writes if the window has space again."""
        self._outbound_bytes -= len(data)
        self._write_if_open(data)
        self._update_writing()

    def _write_if_open(self, data: bytes) -> None:
        """Write to the real transport, or drop the data if that has closed.

        The wrapped protocol may keep writing for a while, because the report of the close is delayed like data.
        """
        if not self._transport.is_closing():
            self._transport.write(data)

    def is_closing(self) -> bool:
        """Return whether the connection is closing. A close by the peer is seen as late as inbound data would be."""
        return self._is_closing or (self._transport.is_closing() and self._inbound.is_clear)

    def close(self) -> None:
        """Close the connection after the data in flight has been written."""
        if not self._is_closing:
            self._stop_receiving()
            self._outbound.send(self._transport.close)

    def abort(self) -> None:
        """Close the connection at once, and drop the data in flight in both directions."""
        self._stop_receiving()
        self._outbound.clear()
        self._transport.abort()

    def _stop_receiving(self) -> None:
        """Drop the inbound data in flight, and report the connection as closed to the protocol."""
        self._is_closing = True
        self._inbound.clear()
        asyncio.get_running_loop().call_soon(self._report_loss, None)

    def pause_reading(self) -> None:
        self._protocol_paused_reading = True
        self._update_reading()

    def resume_reading(self) -> None:
        self._protocol_paused_reading = False
        self._update_reading()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._transport.get_extra_info(name, default)

    # -- flow control --------------------------------------------------------------------------------------------------

    def _update_reading(self) -> None:
        """Pause reading while the protocol asks for that or too much delayed data is buffered, and else resume it."""
        should_pause = self._protocol_paused_reading or self._inbound_bytes > WINDOW_BYTES
        if should_pause == self._is_reading_paused or self._transport.is_closing():
            return
        self._is_reading_paused = should_pause
        if should_pause:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def _update_writing(self) -> None:
        """Pause the protocol's writes while the transport is full or too much data is delayed, and else resume them."""
        should_pause = self._transport_paused_writing or self._outbound_bytes > WINDOW_BYTES
        if should_pause == self._is_writing_paused or self._is_closing:
            return
        self._is_writing_paused = should_pause
        if should_pause:
            self._protocol.pause_writing()
        else:
            self._protocol.resume_writing()
