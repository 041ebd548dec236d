"""Connect a driver to the gates of a cluster's nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from tenfold.chaos.programs.gating.driver import Driver
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.ports import Channel
from tenfold.proto.gen.trace_pb2 import ExpireRequest, GateDecision

EXPIRE_TIMEOUT_S = 30.0
"""An expiry is a few replicated writes. This only ends a search whose node hangs."""


@asynccontextmanager
async def open_gates(cluster: ClusterHandle, driver: Driver) -> AsyncIterator[None]:
    """Let the driver's scheduler decide about every request during the block.

    If a gate has broken meanwhile, requests may have passed unseen, so the end of the block raises its error.
    """
    async with AsyncExitStack() as stack:
        for address in cluster.addresses.values():
            channel = cluster.dial(address)
            stack.push_async_callback(channel.close)
            await stack.enter_async_context(NodeGate(channel).serving(driver))
        yield


class NodeGate:
    """The runner's end of a `Trace.Gate` stream."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._stream = channel.stream("Trace", "Gate")
        self._decisions: asyncio.Queue[GateDecision] = asyncio.Queue()

    def decide(self, decision: GateDecision) -> None:
        self._decisions.put_nowait(decision)

    async def expire(self, request_ids: Sequence[int]) -> Sequence[str]:
        reply = await self._channel.call("Trace", "Expire", ExpireRequest(ids=request_ids), timeout_s=EXPIRE_TIMEOUT_S)
        return list(reply.holdings)

    @asynccontextmanager
    async def serving(self, driver: Driver) -> AsyncIterator[None]:
        await self._stream.read()  # The first event says that the gate is in place.
        tasks = [asyncio.create_task(self._read_events(driver)), asyncio.create_task(self._write_decisions())]
        try:
            yield
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            self._stream.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _read_events(self, driver: Driver) -> None:
        try:
            while (event := await self._stream.read()) is not None:
                if event.HasField("request"):
                    driver.on_request(self, event.request)
                else:
                    driver.on_reply(self, event.reply)
        finally:
            self._stream.cancel()  # This releases the waiting requests.
        raise TenfoldError(Code.UNAVAILABLE, "a node has closed its gate")

    async def _write_decisions(self) -> None:
        while True:
            await self._stream.write(await self._decisions.get())
