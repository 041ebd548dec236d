"""Makes a client in a zone pay the declared round trip to each node (see cluster/topology.py).

Every message waits for half the round trip, in both directions. The messages of a stream overlap, as on a real link.
The waits use the event loop's timers, so they also work in the simulator.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ports import Channel, Stream
from tenfold.proto.gen.blob_pb2 import Stored

ZONE_VARIABLE = "TENFOLD_ZONE"
MESSAGES_IN_FLIGHT_MAX = 64
"""How many replies of a stream are read ahead, so that a slow reader still slows the node."""


def zone_in_environment() -> str:
    return os.environ.get(ZONE_VARIABLE, "").strip()


class DistantChannel:
    """A `Channel` with a delay. `round_trip_s` is asked each time, because the node's zone is known only from a map."""

    def __init__(self, channel: Channel, round_trip_s: Callable[[], float]) -> None:
        self._channel = channel
        self._round_trip_s = round_trip_s

    def _one_way_s(self) -> float:
        return self._round_trip_s() / 2

    async def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Any:
        """Make a unary call. `timeout_s` is the node's time, to which the round trip is added."""
        await _sleep(self._one_way_s())
        try:
            reply = await self._channel.call(service, method, request, timeout_s=timeout_s)
        except TenfoldError:
            await _sleep(self._one_way_s())
            raise
        await _sleep(self._one_way_s())
        return reply

    async def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any, None]:
        await _sleep(self._one_way_s())
        async with aclosing(self._channel.replies(service, method, request)) as replies:
            inbound = _InboundMessages(partial(anext, replies, None), self._one_way_s)
            try:
                while (reply := await inbound.take()) is not None:
                    yield reply
            finally:
                await inbound.close()  # A generator cannot be closed while another task is reading it.

    def stream(self, service: str, method: str) -> Stream:
        return _DistantStream(self._channel.stream(service, method), self._round_trip_s)

    async def close(self) -> None:
        await self._channel.close()


class _InboundMessages:
    """Reads a stream ahead, and hands out each message, its end or its error when it would have arrived."""

    def __init__(self, read: Callable[[], Awaitable[Any]], one_way_s: Callable[[], float]) -> None:
        self._loop = asyncio.get_running_loop()
        self._in_flight = asyncio.Queue[tuple[float, Any]](MESSAGES_IN_FLIGHT_MAX)  # each with its time of arrival
        self._reader = self._loop.create_task(self._read_all(read, one_way_s), name="read distant messages")

    async def _read_all(self, read: Callable[[], Awaitable[Any]], one_way_s: Callable[[], float]) -> None:
        while True:
            try:
                item = await read()
            except Exception as error:  # `take` raises it.
                item = error
            await self._in_flight.put((self._loop.time() + one_way_s(), item))
            if item is None or isinstance(item, Exception):
                return

    async def take(self) -> Any:
        """Return the next message, or None at the end of the stream."""
        arrives_at, item = await self._in_flight.get()
        await _sleep(arrives_at - self._loop.time())
        if isinstance(item, Exception):
            raise item
        return item

    async def close(self) -> None:
        self._reader.cancel()
        await asyncio.gather(self._reader, return_exceptions=True)


class _DistantStream:
    """The upload of a chunk, which is many writes and few replies. The final reply pays the whole round trip."""

    def __init__(self, stream: Stream, round_trip_s: Callable[[], float]) -> None:
        self._stream = stream
        self._round_trip_s = round_trip_s

    async def write(self, message: Any) -> None:
        await self._stream.write(message)

    def write_now(self, message: Any) -> bool:
        return self._stream.write_now(message)

    async def read(self) -> Any | None:
        reply = await self._stream.read()
        is_receipt = isinstance(reply, Stored) and reply.HasField("blocks_received")
        if not is_receipt:
            await _sleep(self._round_trip_s())
        return reply

    def cancel(self) -> None:
        self._stream.cancel()


async def _sleep(seconds: float) -> None:
    if seconds > 0:
        await asyncio.sleep(seconds)
