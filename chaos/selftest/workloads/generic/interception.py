"""Intercepts a client's requests to shards, in order to lose their replies or to send them elsewhere."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any

from tenfold.client.client import Client
from tenfold.cluster.ports import Channel, Stream
from tenfold.proto.gen import node_pb2

Interceptor = Callable[[Channel, node_pb2.CallRequest, float], Awaitable[node_pb2.CallReply]]
"""Makes a client's call in its place, given the channel, the request and the timeout in seconds."""


def intercept_calls(client: Client, current_interceptor: Callable[[], Interceptor | None]) -> None:
    """Hand the calls of a client that has not started yet to the current interceptor, whenever there is one."""
    router = client._router
    dial = router._dial
    router._dial = lambda address: InterceptedChannel(dial(address), current_interceptor)


async def send_call(channel: Channel, request: node_pb2.CallRequest, timeout_s: float) -> node_pb2.CallReply:
    reply: node_pb2.CallReply = await channel.call("Node", "Call", request, timeout_s=timeout_s)
    return reply


class InterceptedChannel:
    """A connection that hands the client's requests to shards to the current interceptor, if there is one."""

    def __init__(self, inner: Channel, current_interceptor: Callable[[], Interceptor | None]) -> None:
        self.inner = inner
        self._current_interceptor = current_interceptor

    async def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Any:
        interceptor = self._current_interceptor()
        if interceptor is not None and (service, method) == ("Node", "Call") and request.requests:
            return await interceptor(self.inner, request, timeout_s)
        return await self.inner.call(service, method, request, timeout_s=timeout_s)

    def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any, None]:
        return self.inner.replies(service, method, request)

    def stream(self, service: str, method: str) -> Stream:
        return self.inner.stream(service, method)

    async def close(self) -> None:
        await self.inner.close()
