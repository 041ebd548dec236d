"""Disconnects one client from all nodes, as if they had crashed, while other clients carry on.

A run has only a few faults of nodes, and they hardly ever fall between two requests of one call. A disconnection can
begin at a chosen message. Unlike a network partition, it breaks the open calls and streams at once.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Any, TypeVar

from tenfold.client.client import Client
from tenfold.cluster.ports import Channel, ChannelBroken, Stream
from tenfold.proto.gen import node_pb2

R = TypeVar("R")

DISCONNECTED = "the experiment has disconnected this client"
LONG_POLL_MS_MIN = 10_000


class Link:
    """The connections of a client that has not started yet.

    `after_failed_poll` runs before the client learns that a node has failed one of its long polls.
    """

    def __init__(
        self, client: Client, now_ns: Callable[[], int], after_failed_poll: Callable[[], Awaitable[None]]
    ) -> None:
        self.is_cut = False
        self.cuts_ns: list[int] = []
        """When each disconnection began."""
        self.after_failed_poll = after_failed_poll
        self._now_ns = now_ns
        self._restorations_ns: list[int] = []
        self._messages_left: int | None = None
        self._waits: list[asyncio.Timeout] = []
        router = client._router
        dial = router._dial
        router._dial = lambda address: _LinkedChannel(dial(address), self)

    def cut_after(self, messages: int) -> None:
        """Let so many further requests, replies or blocks pass, and then cut."""
        self._messages_left = messages

    def cut(self) -> None:
        """Break the open calls and streams, and refuse new ones until `restore`."""
        self._messages_left = None
        if self.is_cut:
            return
        self.is_cut = True
        self.cuts_ns.append(self._now_ns())
        for wait in self._waits:
            if not wait.expired():
                wait.reschedule(asyncio.get_running_loop().time())

    def restore(self) -> None:
        if self.is_cut:
            self._restorations_ns.append(self._now_ns())
        self.is_cut = False

    def cuts_since(self, time_ns: int) -> list[int]:
        """Return the beginnings of the disconnections that had not ended before this time."""
        return self.cuts_ns[bisect_left(self._restorations_ns, time_ns) :]

    def connect(self) -> int:
        """Count a request, and return the number of its connection. Raises ChannelBroken."""
        self._count_message()
        if self.is_cut:
            raise ChannelBroken(DISCONNECTED, sent=False)
        return len(self.cuts_ns)

    async def carry(self, connection: int, transfer: Callable[[], Awaitable[R]]) -> R:
        """Wait for one message of a connection. Raises ChannelBroken if that has been cut, or is cut meanwhile."""
        self._require_intact(connection)
        wait = asyncio.timeout(None)
        self._waits.append(wait)
        try:
            async with wait:
                result = await transfer()
        except TimeoutError:
            self._require_intact(connection)
            raise
        finally:
            self._waits.remove(wait)
        self._count_message()
        self._require_intact(connection)
        return result

    def _require_intact(self, connection: int) -> None:
        if connection != len(self.cuts_ns):
            raise ChannelBroken(DISCONNECTED)

    def _count_message(self) -> None:
        if self._messages_left == 0:
            self.cut()
        elif self._messages_left is not None:
            self._messages_left -= 1


class _LinkedChannel:
    def __init__(self, inner: Channel, link: Link) -> None:
        self._inner = inner
        self._link = link

    async def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Any:
        async def send() -> Any:
            try:
                reply = await self._inner.call(service, method, request, timeout_s=timeout_s)
            except ChannelBroken as error:
                if error.sent and _is_long_poll(request):
                    await self._link.after_failed_poll()
                raise
            if _is_long_poll(request) and reply.replies[0].code:
                await self._link.after_failed_poll()
            return reply

        return await self._link.carry(self._link.connect(), send)

    async def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any, None]:
        connection = self._link.connect()
        async with aclosing(self._inner.replies(service, method, request)) as replies:
            while (reply := await self._link.carry(connection, lambda: anext(replies, None))) is not None:
                yield reply

    def stream(self, service: str, method: str) -> Stream:
        return _LinkedStream(self._inner.stream(service, method), self._link)

    async def close(self) -> None:
        await self._inner.close()


class _LinkedStream:
    def __init__(self, inner: Stream, link: Link) -> None:
        self._inner = inner
        self._link = link
        self._connection = -1 if link.is_cut else len(link.cuts_ns)

    async def write(self, message: Any) -> None:
        await self._link.carry(self._connection, lambda: self._inner.write(message))

    def write_now(self, message: Any) -> bool:
        return False

    async def read(self) -> Any | None:
        return await self._link.carry(self._connection, self._inner.read)

    def cancel(self) -> None:
        self._inner.cancel()


def _is_long_poll(request: object) -> bool:
    """A node gets a few seconds for one attempt of any other query."""
    if not isinstance(request, node_pb2.CallRequest) or request.deadline_ms < LONG_POLL_MS_MIN:
        return False
    return [part.mode for part in request.requests] == [node_pb2.QUERY]
