"""A client gives up on a node that is silent, but does not take its own delay for that silence."""

import asyncio
import socket

import pytest
import uvloop

from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.wire.frames import PONG, ClientFrameStream
from tenfold.cluster.wire.local import FRAME, MESSAGE
from tenfold.proto.gen.node_pb2 import CallRequest
from tests.waiting import keep_fault_for

KEEPALIVE_S = 0.02
GREETING = FRAME.pack(PONG, 0)

pytestmark = pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])


def run_busy_client(new_loop, from_node, use):
    """Call `use` with a new stream, on a loop of which each iteration takes longer than the node may."""

    def hold_loop():
        keep_fault_for(KEEPALIVE_S)
        asyncio.get_running_loop().call_soon(hold_loop)

    async def connect_and_use():
        stream = ClientFrameStream(client_socket, bytes, 1000, KEEPALIVE_S)
        hold_loop()
        try:
            async with asyncio.timeout(30):
                return await use(stream)
        finally:
            stream.cancel()

    client_socket, node_socket = socket.socketpair()
    with node_socket, asyncio.Runner(loop_factory=new_loop) as runner:
        node_socket.sendall(from_node)
        return runner.run(connect_and_use())


def test_a_busy_client_connects_to_a_node_that_has_greeted(new_loop):
    assert run_busy_client(new_loop, GREETING + FRAME.pack(MESSAGE, 3) + b"map", ClientFrameStream.read) == b"map"


def test_a_busy_client_sends_nothing_to_a_node_that_never_greets(new_loop):
    with pytest.raises(ChannelBroken, match="the node does not respond") as raised:
        run_busy_client(new_loop, b"", lambda stream: stream.write(CallRequest()))
    assert not raised.value.sent


def test_a_busy_client_gives_up_on_a_node_that_is_silent_after_its_greeting(new_loop):
    with pytest.raises(ChannelBroken, match="the peer does not respond"):
        run_busy_client(new_loop, GREETING, ClientFrameStream.read)
