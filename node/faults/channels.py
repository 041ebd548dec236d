"""RPC channels and streams that follow the network rules. They carry Raft, snapshots, chunks and the in-process client.

A *rule* is an injected fault of the network. A `Path` is one direction between two nodes, a `Route` is both
directions, and a `DelayLine` holds the messages in flight on a path (see network.py). `Channel`, `Stream` and `Dial`,
the function that opens a channel, are the RPC interfaces of cluster/ports.py.

These are hot paths. While no rule exists, each method checks `Network.has_rules` and calls the wrapped object directly.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing
from functools import partial
from typing import Any
from weakref import WeakSet

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.shaper import WINDOW_BYTES
from tenfold.cluster.ports import Channel, ChannelBroken, Dial, Stream
from tenfold.node.faults.network import CONNECT_TIMEOUT_S, DelayLine, Network, Path, Route

STALL_LIMIT_S = 2.4
"""A call or stream breaks when a partition has held it this long.

This is about the time that a client's keepalive needs to detect a dead connection.
"""


def faulty_dial(network: Network, dial: Dial) -> Dial:
    """Return a `Dial` whose channels follow the rules."""
    return lambda address: FaultyChannel(dial(address), network, address)


def _no_response(*, sent: bool) -> ChannelBroken:
    """Return the error for a peer behind a partition. `sent` is whether the request may have reached it."""
    return ChannelBroken("the peer does not respond", sent=sent)


class FaultyChannel:
    """A `Channel` to `address` that wraps a real one, and delays or holds its messages as the network rules say."""

    def __init__(self, channel: Channel, network: Network, address: str) -> None:
        self._channel = channel
        self._network = network
        self._address = address
        self._streams = WeakSet[FaultyStream]()

    def _current_route(self) -> Route:
        """Return the route to this channel's node.

        It is not cached, because the address may have become known or have passed to another node.
        """
        return self._network.route(self._network.node_at(self._address))

    async def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Any:
        """Make a unary call. Raises TimeoutError if the call and its injected delays take longer than `timeout_s`.

        The inbound rules delay the reply or the peer's error, even if they were added while the call was in progress.
        """
        deadline = time.monotonic() + timeout_s
        if not self._network.has_rules:
            return await self._call_and_delay_reply(service, method, request, timeout_s, deadline)
        async with asyncio.timeout(timeout_s):
            await self._delay_request(request)
            return await self._call_and_delay_reply(service, method, request, timeout_s, deadline)

    async def _call_and_delay_reply(
        self, service: str, method: str, request: Any, timeout_s: float, deadline: float
    ) -> Any:
        """Make a call, and hold its reply or the peer's error for as long as the inbound rules say.

        `timeout_s` is passed to the wrapped channel. `deadline`, on the monotonic clock, limits the reply's delay.
        """
        try:
            reply = await self._channel.call(service, method, request, timeout_s=timeout_s)
        except TenfoldError:
            await self._delay_reply(None, deadline)
            raise
        if self._network.has_rules:
            await self._delay_reply(reply, deadline)
        return reply

    async def _delay_request(self, request: Any) -> None:
        """Wait while a request crosses the outbound path. Raises ChannelBroken if a partition holds it for too long."""
        if not await _cross(self._current_route().outbound, request, CONNECT_TIMEOUT_S):
            raise _no_response(sent=False)

    async def _delay_reply(self, reply: Any, deadline: float) -> None:
        """Wait while a reply, or None for an error, crosses the inbound path.

        Raises ChannelBroken if a partition holds it for too long, and TimeoutError at `deadline`.
        """
        async with asyncio.timeout(deadline - time.monotonic()):
            if not await _cross(self._current_route().inbound, reply, STALL_LIMIT_S):
                raise _no_response(sent=True)

    async def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any]:
        """Make a server-streaming call.

        Replies pass directly until a rule exists. From then on they pass through a `_Transit`, and so does the end of
        the stream or its error.
        """
        if self._network.has_rules:
            await _connect(self._current_route())
            await self._delay_request(request)
        async with aclosing(self._channel.replies(service, method, request)) as replies:
            read_reply = partial(anext, replies, None)
            item = await _read_item(read_reply)
            while not self._network.has_rules:
                if isinstance(item, Exception):
                    raise item
                if item is None:
                    return
                yield item
                item = await _read_item(read_reply)
            inbound = _Transit(self._current_route().inbound)
            inbound.start_reading(item, read_reply)
            try:
                while (reply := await inbound.take()) is not None:
                    yield reply
            finally:
                # The transit's task may be reading `replies`, and `aclosing` cannot close a generator that is running.
                inbound.close()
                await inbound.wait_closed()

    def stream(self, service: str, method: str) -> Stream:
        """Open a bidirectional stream that follows the rules."""
        stream = FaultyStream(self._channel.stream(service, method), self._network, self._current_route)
        self._streams.add(stream)
        return stream

    async def close(self) -> None:
        """Drop the delayed messages of this channel's streams, and close the wrapped channel."""
        for stream in self._streams:
            stream.drop_messages()
        await self._channel.close()


async def _connect(route: Route) -> None:
    """Wait until a connection over `route` could be made. Raises ChannelBroken if it stays partitioned."""
    try:
        await route.wait_until_connectable()
    except TimeoutError:
        raise _no_response(sent=False) from None


async def _cross(path: Path, message: Any, stall_limit_s: float) -> bool:
    """Wait while one message crosses a path. Return False if a partition holds it for `stall_limit_s`."""
    if not path.is_faulty:
        return True
    outcome = asyncio.Queue[bool]()  # gets True when the message arrives, or False when it has stalled
    line = DelayLine(path, stall_limit_s, partial(outcome.put_nowait, False), wakes_task=True)
    line.send(partial(outcome.put_nowait, True), _size_of(message))
    try:
        return await outcome.get()
    finally:
        line.clear()  # After a stall or a cancellation, the message would otherwise stay on the path.


def _is_end(item: Any) -> bool:
    """Return whether an item of a stream is not a message but the stream's end: None, or the error that ended it."""
    return item is None or isinstance(item, Exception)


async def _read_item(read: Callable[[], Awaitable[Any]]) -> Any:
    """Return the result of `read`, or the exception that it raised, so that an error can be delayed like a message."""
    try:
        return await read()
    except Exception as error:  # The caller raises it again after the delay.
        return error


class _Transit:
    """The messages of a stream in one direction, from their sending until the other side takes them.

    Besides messages, it carries the end of the stream: None or an exception.

    `on_stalled` is called if a partition holds a message for STALL_LIMIT_S. By default the transit then closes.
    """

    def __init__(self, path: Path, on_stalled: Callable[[], None] | None = None) -> None:
        self._line = DelayLine(path, STALL_LIMIT_S, on_stalled or self.close, wakes_task=True)
        self._arrived = asyncio.Queue[Any]()
        self._bytes = 0  # the size of the messages that were put and not yet taken
        self._has_space = asyncio.Event()
        self._is_closed = False
        self._task: asyncio.Task[None] | None = None

    async def put(self, message: Any) -> None:
        """Send a message, and wait while the window is full. Raises ChannelBroken after `close`."""
        if self._is_closed:
            raise _no_response(sent=True)
        size_bytes = _size_of(message)
        self._bytes += size_bytes
        self._line.send(partial(self._arrived.put_nowait, message), size_bytes)
        while self._bytes > WINDOW_BYTES and not self._is_closed:
            self._has_space.clear()
            await self._has_space.wait()

    async def take(self) -> Any:
        """Wait for the next message to arrive and return it, or None at the end of the stream.

        Raises the stream's error, or ChannelBroken after `close`.
        """
        message = None if self._is_closed else await self._arrived.get()
        if self._is_closed:
            raise _no_response(sent=True)
        self._bytes -= _size_of(message)
        self._has_space.set()
        if _is_end(message):
            self._arrived.put_nowait(message)  # Later calls get the same end.
        if isinstance(message, Exception):
            raise message
        return message

    def start_reading(self, first: Any, read: Callable[[], Awaitable[Any]]) -> None:
        """Start a task that sends `first` and then everything that `read` returns, up to the end of the stream.

        The task does not wait for a message to arrive before it reads the next, so delays overlap as on a real link.
        """

        async def read_all() -> None:
            """Send `first` and each item read after it, until the stream ends or this side is closed."""
            item = first
            while not self._is_closed:
                await self.put(item)
                if _is_end(item):
                    return
                item = await _read_item(read)

        self._task = asyncio.create_task(read_all(), name="read delayed messages")

    def start_writing(self, write: Callable[[Any], Awaitable[None]]) -> None:
        """Start a task that passes each message to `write` when it arrives.

        If `write` fails, the task closes this transit and discards the error, so later calls of `put` raise
        ChannelBroken. The wrapped stream reports the original error on its next read or write.
        """

        async def write_all() -> None:
            """Pass each arriving message to `write`, and close on a channel error or a TenfoldError."""
            try:
                while True:
                    await write(await self.take())
            except ChannelBroken, TenfoldError:
                self.close()

        self._task = asyncio.create_task(write_all(), name="write delayed messages")

    def close(self) -> None:
        """Drop the messages in flight, and fail `put` and `take`."""
        self._is_closed = True
        self._line.clear()
        self._has_space.set()
        self._arrived.put_nowait(None)  # Wakes a waiting `take`.
        if self._task is not None:
            self._task.cancel()

    async def wait_closed(self) -> None:
        """Wait until the task that `close` has cancelled has ended."""
        if self._task is not None:
            await asyncio.wait([self._task])


def _size_of(message: Any) -> int:
    """Return the encoded size of a protobuf message, or 0 for the end of a stream."""
    return 0 if _is_end(message) else int(message.ByteSize())


class FaultyStream:
    """A `Stream` that follows the network rules.

    Once a rule has affected a direction, all later messages in that direction pass through a `_Transit`, even after the
    rule is removed. This keeps them in order.
    """

    def __init__(self, stream: Stream, network: Network, find_route: Callable[[], Route]) -> None:
        self._stream = stream
        self._network = network
        self._find_route = find_route
        self._is_connected = not network.has_rules  # Under rules, the first write waits for any partition to end.
        self._is_dropped = False  # Set by `drop_messages`.
        self._outbound: _Transit | None = None
        self._inbound: _Transit | None = None

    def _writes_directly(self) -> bool:
        """Return whether a write may bypass `_Transit`, because no rule affects it and it overtakes nothing."""
        if self._outbound is not None:
            return False
        return not self._network.has_rules or (self._is_connected and not self._find_route().outbound.is_faulty)

    def write_now(self, message: Any) -> bool:
        """Write a message without waiting. Return False if it was not written, so that the caller must use `write`."""
        return self._writes_directly() and self._stream.write_now(message)

    def write(self, message: Any) -> Coroutine[Any, Any, None]:
        """Return the coroutine that writes a message. If no rule applies, it is the wrapped stream's own."""
        return self._stream.write(message) if self._writes_directly() else self._write_under_rules(message)

    async def _write_under_rules(self, message: Any) -> None:
        """Write a message after the connection is possible, through a `_Transit` if a rule affects this direction."""
        if not self._is_connected:
            await _connect(self._find_route())
            self._is_connected = True
        # After `drop_messages`, the wrapped stream is ending, and a direct write raises its own error.
        if self._writes_directly() or self._is_dropped:
            await self._stream.write(message)
            return
        if self._outbound is None:
            self._outbound = _Transit(self._find_route().outbound, self.cancel)
            self._outbound.start_writing(self._stream.write)
        try:
            await self._outbound.put(message)
        except ChannelBroken:
            await self._stream.write(message)  # This fails too, and with the peer's reason if it gave one.
            raise

    async def read(self) -> Any | None:
        """Return the next message, or None at the end. Once a rule affects this direction, it uses a `_Transit`."""
        if self._inbound is not None:
            return await self._inbound.take()
        # The rules are checked after the read, because one may be added while it waits.
        try:
            item = await self._stream.read()
        except (ChannelBroken, TenfoldError) as error:
            if self._reads_directly():
                raise
            item = error  # It is delayed like a message, and `take` raises it.
        else:
            if not self._network.has_rules or self._reads_directly():  # The first test saves looking up the route.
                return item
        self._inbound = _Transit(self._find_route().inbound, self.cancel)
        self._inbound.start_reading(item, self._stream.read)
        return await self._inbound.take()

    def _reads_directly(self) -> bool:
        """Return whether a read may bypass `_Transit`, because no rule affects it or the stream is ending."""
        return self._is_dropped or not self._find_route().inbound.is_faulty

    def cancel(self) -> None:
        self.drop_messages()
        self._stream.cancel()

    def drop_messages(self) -> None:
        """Drop what is in flight, because the stream is ending."""
        self._is_dropped = True
        for transit in (self._outbound, self._inbound):
            if transit is not None:
                transit.close()
