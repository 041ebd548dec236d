"""Concurrent calls on a link of steady speed, in virtual time, after their pieces have grown."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.wire import channel
from tenfold.cluster.wire.services import METHODS
from tenfold.node.transport import calls
from tenfold.proto.gen.node_pb2 import CallReply, CallRequest, SubReply
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time

BYTES_PER_S = 2_500_000
MEDIUM = 200_000  # This fits into one piece at that speed.
LARGE = 1_000_000
in_both_directions = pytest.mark.parametrize("direction", ["request_bytes", "reply_bytes"])


class StreamEnd:
    """A write lasts until its frame has arrived. As in gRPC, cancelling it ends the stream."""

    def __init__(self, incoming, outgoing):
        self.read = incoming.get
        self.before_write = lambda frame: asyncio.sleep(0)
        self._outgoing = outgoing

    def write_now(self, frame):
        return False

    async def write(self, frame):
        try:
            await self.before_write(frame)
            await asyncio.sleep(frame.ByteSize() / BYTES_PER_S)
        except asyncio.CancelledError:
            self.cancel()
            raise
        self._outgoing.put_nowait(frame)

    def cancel(self):
        self._outgoing.put_nowait(None)


@asynccontextmanager
async def open_link():
    async def answer(request, _):
        handlers.add(asyncio.current_task())
        return CallReply(replies=[SubReply(body=bytes(int.from_bytes(request.cluster_id[:4], "big")))])

    async def call(request_bytes=0, reply_bytes=0):
        request = CallRequest(cluster_id=reply_bytes.to_bytes(4, "big") + bytes(request_bytes))
        reply = await client.call(request.SerializeToString(), timeout_s=2, transfer_s=10)
        assert len(reply.replies[0].body) == reply_bytes

    requests, replies, handlers = asyncio.Queue(), asyncio.Queue(), set()
    method, node_end = METHODS["Node", "Call"], StreamEnd(requests, replies)
    node = calls.CallMultiplexer(method, answer, node_end, bytes_max=DEFAULT.message_bytes_max, calls_max=100)
    tasks = {asyncio.create_task(node.run(lambda: False))}
    client = channel.CallMultiplexer(StreamEnd(replies, requests), method, tasks, DEFAULT.message_bytes_max)
    try:
        await call(request_bytes=LARGE)
        await call(reply_bytes=LARGE)
        yield SimpleNamespace(call=call, node_end=node_end, handlers=handlers)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@in_both_directions
async def test_bodies_of_one_piece_are_progress_for_the_calls_behind_them(direction):
    async with open_link() as link:
        await asyncio.gather(*(link.call(**{direction: MEDIUM}) for _ in range(40)))


@in_both_directions
async def test_a_small_call_overtakes_bodies_of_one_piece(direction):
    async with open_link() as link:
        queued = [asyncio.create_task(link.call(**{direction: MEDIUM})) for _ in range(10)]
        await queued[0]
        await link.call()
        finished_before = sum(task.done() for task in queued)
        await asyncio.gather(*queued)
        assert finished_before <= 3


async def test_a_call_that_is_cancelled_while_it_writes_a_receipt_leaves_the_stream_open():
    async def cancel_during_receipt(frame):
        if frame.pieces_received and asyncio.current_task() in link.handlers:
            cancelled.cancel()
            await advance_time(0.1)

    async with open_link() as link:
        link.node_end.before_write = cancel_during_receipt
        cancelled = asyncio.create_task(link.call(LARGE, LARGE))
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        await link.call(reply_bytes=LARGE)
