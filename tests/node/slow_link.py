"""A client's link with limited bandwidth, in virtual time, which its connections share packet by packet."""

import asyncio
import math
from collections import Counter
from types import SimpleNamespace

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.wire.channel import CallMultiplexer
from tenfold.cluster.wire.services import METHODS
from tenfold.node.transport import calls

TWO_MBIT = 250_000
PACKET_BYTES = 16_000


class SlowLink:
    """`carried` counts the bytes that went "up" and "down". At a rate of 0, nothing moves."""

    def __init__(self, bytes_per_s=math.inf):
        self.bytes_per_s = bytes_per_s
        self.carried = Counter()
        self.frames = Counter()
        self._turns = {"up": asyncio.Lock(), "down": asyncio.Lock()}
        self._tasks = set()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for task in list(self._tasks):
            task.cancel()

    def start(self, work):
        self._tasks.add(asyncio.create_task(work))

    async def carry(self, direction, size):
        for offset in range(0, size, PACKET_BYTES):
            packet_bytes = min(PACKET_BYTES, size - offset)
            async with self._turns[direction]:
                while not self.bytes_per_s:
                    await asyncio.sleep(0.1)
                await asyncio.sleep(packet_bytes / self.bytes_per_s)
            self.carried[direction] += packet_bytes

    def connect(self):
        """Return the client's and the node's end of a stream. Like a kernel's buffer, it accepts every write."""
        write_up, read_up = self._open_lane("up")
        write_down, read_down = self._open_lane("down")
        client = SimpleNamespace(write=write_up, read=read_down, write_now=lambda _: False, cancel=lambda: None)
        return client, SimpleNamespace(write=write_down, read=read_up)

    def _open_lane(self, direction):
        sent, arrived = asyncio.Queue(), asyncio.Queue()

        async def deliver():
            while True:
                message = await sent.get()
                await self.carry(direction, message.ByteSize())
                self.frames[direction] += 1
                arrived.put_nowait(message)

        self.start(deliver())
        return sent.put, arrived.get

    def multiplex(self, serve):
        """Return the product's multiplexer, connected to the product's server side, which calls `serve`."""
        client, node = self.connect()
        method, bytes_max = METHODS["Node", "Call"], DEFAULT.message_bytes_max
        self.start(calls.CallMultiplexer(method, serve, node, bytes_max=bytes_max, calls_max=100).run(lambda: False))
        return CallMultiplexer(client, method, self._tasks, bytes_max)

    def wrap(self, channel):
        """Return a channel whose calls cross this link before they continue on `channel`."""
        near_end = self.multiplex(lambda request, _: channel.call("Node", "Call", request, timeout_s=60))

        def call(service, method, request, *, timeout_s):
            return near_end.call(request.SerializeToString(), timeout_s, request.transfer_ms / 1000)

        return SimpleNamespace(call=call, replies=channel.replies, close=channel.close)
