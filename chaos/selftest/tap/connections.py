"""Taps the connections of one client, to lose its replies, to send its requests elsewhere, or to disconnect it.

A run has only a few faults of nodes, and they hardly ever fall between two requests of one call. A *disconnection* can
begin at a chosen message. Unlike a network partition, it breaks the open calls and streams at once, as if all nodes had
crashed, while other clients carry on.

A client must be tapped before it starts.
"""

import asyncio
from bisect import bisect_left
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from copy import deepcopy
from functools import partial
from typing import TYPE_CHECKING, Any

from tenfold.client.client import Client
from tenfold.cluster.errors import Code
from tenfold.cluster.ports import Channel, ChannelBroken, Dial, Stream
from tenfold.proto.gen import node_pb2

if TYPE_CHECKING:
    from tenfold.chaos.nemesis.client_links import ClientLinks


DISCONNECTED = "the experiment has disconnected this client"

Interceptor = Callable[[Channel, node_pb2.CallRequest, float], Awaitable[node_pb2.CallReply]]
"""Sends a request to shards in the client's place, given the channel, the request and the timeout in seconds."""


async def send_call(channel: Channel, request: node_pb2.CallRequest, timeout_s: float) -> node_pb2.CallReply:
    reply: node_pb2.CallReply = await channel.call("Node", "Call", request, timeout_s=timeout_s)
    return reply


def without_shard(shard: int) -> Interceptor:
    """Return an interceptor with which a client finds no leader of one shard, and reaches all others."""

    async def refuse(channel: Channel, request: node_pb2.CallRequest, timeout_s: float) -> node_pb2.CallReply:
        passed = deepcopy(request)
        del passed.requests[:]
        passed.requests.extend(part for part in request.requests if part.shard != shard)
        reply = await send_call(channel, passed, timeout_s) if passed.requests else node_pb2.CallReply()
        for position, part in enumerate(request.requests):
            if part.shard == shard:
                reply.replies.insert(position, node_pb2.SubReply(code=Code.NOT_LEADER))
        return reply

    return refuse


def follow_partitions(client: Client, links: ClientLinks | None) -> Client:
    """Subject a client to the faults that cut clients off from nodes, if the run has any, and return it."""
    if links is not None:
        _wrap_dial(client, links.wrap_dial)
    return client


def _wrap_dial(client: Client, wrap: Callable[[Dial], Dial]) -> None:
    router = client._router  # A client that is created from a directory takes no `dial`.
    router._dial = wrap(router._dial)


class Tap:
    """Hands a client's requests to `interceptor` whenever there is one. All its messages cross `link`, if given."""

    def __init__(self, client: Client, interceptor: Interceptor | None = None, link: Link | None = None) -> None:
        self.interceptor = interceptor
        self.link = link
        _wrap_dial(client, lambda dial: lambda address: TappedChannel(dial(address), self))


class Link:
    """The state of a client's connections, which can be cut."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.is_cut = False
        self.cuts_ns: list[int] = []
        """When each disconnection began."""
        self._now_ns = now_ns
        self._restorations_ns: list[int] = []
        self._messages_left: int | None = None
        self._messages_until_reset: int | None = None
        self._waits: list[asyncio.Timeout] = []

    def cut_after(self, messages: int) -> None:
        """Let so many further requests, replies or blocks pass, and then cut."""
        self._messages_left = messages

    @contextmanager
    def resetting_after(self, messages: int) -> Iterator[None]:
        """Break the open calls and streams once, after so many messages of the block. New ones work at once."""
        self._messages_until_reset = messages
        try:
            yield
        finally:
            self._messages_until_reset = None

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

    async def carry[R](self, connection: int, transfer: Callable[[], Awaitable[R]]) -> R:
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
        elif self._messages_until_reset is not None and not self.is_cut:
            self._messages_until_reset -= 1
            if self._messages_until_reset < 0:
                self._messages_until_reset = None
                self.cut()
                self.restore()


class TappedChannel:
    """A connection to one node. Calls on `inner` bypass the tap."""

    def __init__(self, inner: Channel, tap: Tap) -> None:
        self.inner = inner
        self._tap = tap
        self._link = tap.link

    async def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Any:
        def send() -> Awaitable[Any]:
            interceptor = self._tap.interceptor
            if interceptor is not None and (service, method) == ("Node", "Call") and request.requests:
                return interceptor(self.inner, request, timeout_s)
            return self.inner.call(service, method, request, timeout_s=timeout_s)

        return await (send() if self._link is None else self._link.carry(self._link.connect(), send))

    def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any]:
        open_replies = partial(self.inner.replies, service, method, request)
        return open_replies() if self._link is None else _carry_replies(self._link, open_replies)

    def stream(self, service: str, method: str) -> Stream:
        stream = self.inner.stream(service, method)
        return stream if self._link is None else _LinkedStream(stream, self._link)

    async def close(self) -> None:
        await self.inner.close()


async def _carry_replies(link: Link, open_replies: Callable[[], AsyncGenerator[Any]]) -> AsyncGenerator[Any]:
    connection = link.connect()
    async with aclosing(open_replies()) as replies:
        while (reply := await link.carry(connection, lambda: anext(replies, None))) is not None:
            yield reply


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
