"""Streams behave the same over a Unix socket as over gRPC."""

import asyncio
import gc
import os
import socket
from contextlib import ExitStack

import pytest
import uvloop

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.wire import local
from tenfold.cluster.wire.channel import dial
from tenfold.cluster.wire.frames import PONG, ClientFrameStream, FrameStream, adopt
from tenfold.cluster.wire.services import method
from tenfold.node.transport.local import LocalServer
from tenfold.node.transport.server import Server
from tenfold.proto.gen.blob_pb2 import Block, ReadChunk, Stored
from tenfold.proto.gen.node_pb2 import CallRequest

LARGE = 300_000


class Chunk:
    def __init__(self):
        self.left = asyncio.Event()

    async def read(self, request, context):
        for number in range(request.size):
            yield Block(data=bytes([number]) * LARGE)
        raise TenfoldError(Code.NOT_LEADER, "not me", leader="n2")

    async def write(self, requests, context):
        self.left.clear()
        try:
            async for other_socket in requests:
                if other_socket.chunk == "refused":
                    raise TenfoldError(Code.DISK_FULL, "disk is full")
                if other_socket.last:
                    yield Stored()
        finally:
            self.left.set()

    list = None
    unseal = None


@pytest.mark.parametrize("stream_type", ["LocalStream", "GrpcStream"])
async def test_streams_and_their_errors_arrive(stream_type, monkeypatch):
    handler = Chunk()
    server = Server([("Chunk", handler)], address="127.0.0.1:0")
    channel = dial(f"127.0.0.1:{await server.start()}")
    if stream_type == "GrpcStream":
        monkeypatch.setattr(local, "socket_name", lambda address: f"\0nobody {address}")
    received = []
    with pytest.raises(TenfoldError, match="not me") as raised:
        async for block in channel.replies("Chunk", "Read", ReadChunk(size=20)):
            received.append(block.data)
    assert received == [bytes([number]) * LARGE for number in range(20)]
    assert (raised.value.code, raised.value.details) == (Code.NOT_LEADER, {"leader": "n2"})
    for last, answer in ((True, Stored()), (False, None)):
        stream = channel.stream("Chunk", "Write")
        assert type(stream).__name__ == stream_type
        await stream.write(Block(data=bytes(LARGE)))
        if last:
            await stream.write(Block(last=True))
            assert await stream.read() == answer
        stream.cancel()
    await asyncio.wait_for(handler.left.wait(), 5)  # its caller went away
    stream = channel.stream("Chunk", "Write")
    await stream.write(Block(chunk="refused"))
    with pytest.raises(TenfoldError, match="disk is full"):
        await stream.read()
    stream = channel.stream("Chunk", "Write")
    await stream.write(Block())
    reading = asyncio.ensure_future(stream.read())
    await asyncio.sleep(0)
    await channel.close()
    with pytest.raises(ChannelBroken):
        await asyncio.wait_for(reading, 5)
    await server.stop(0)


async def test_a_stream_that_ends_before_its_request_does_not_reach_the_handler():
    requests = []

    class RecordingChunk(Chunk):
        async def read(self, request, context):
            requests.append(request)
            yield Block()

    server = Server([("Chunk", RecordingChunk())], address="127.0.0.1:0")
    pipe = local.Pipe(local.connect_local(f"127.0.0.1:{await server.start()}", method("Chunk", "Read")))
    try:
        async with asyncio.timeout(30):
            await pipe.send(local.END)
            kind, _ = await pipe.receive()
        assert requests == []
        assert kind == local.END
    finally:
        pipe.close()
        await server.stop(0)


@pytest.mark.parametrize("over_unix_socket", [True, False])
@pytest.mark.parametrize(("service", "name"), [("Chunk", "Write"), ("Peer", "Frames")])
async def test_a_method_that_the_node_does_not_serve_is_refused(service, name, over_unix_socket, monkeypatch):
    server = Server([], address="127.0.0.1:0")
    channel = dial(f"127.0.0.1:{await server.start()}")
    if not over_unix_socket:
        monkeypatch.setattr(local, "socket_name", lambda address: f"\0nobody {address}")
    try:
        async with asyncio.timeout(30):
            with pytest.raises(TenfoldError) as raised:
                await channel.stream(service, name).read()
        assert raised.value.code is Code.UNKNOWN_CAPABILITY
    finally:
        await channel.close()
        await server.stop(0)


async def test_frozen_node_does_not_count_as_connected(connect):
    """Its kernel accepts connections, but no greeting arrives."""
    with socket.socket(socket.AF_UNIX) as frozen:
        frozen.bind(local.socket_name("127.0.0.1:1"))
        frozen.listen()
        with pytest.raises(ChannelBroken, match="does not respond", check=lambda broken: not broken.sent):
            await connect(1, keepalive_ms=100).call("Node", "Call", CallRequest(), timeout_s=5)


def test_a_node_accepts_all_waiting_connections_in_one_iteration_of_its_event_loop():
    """With one for each iteration, the clients of a busy node give up before their turn."""

    async def count_first_accepted(clients):
        server = LocalServer({}, DEFAULT)
        address = f"test of process {os.getpid()}"
        server.start(address)
        with ExitStack() as stack:
            for _ in range(clients):
                stack.enter_context(socket.socket(socket.AF_UNIX)).connect(local.socket_name(address))
            while not (accepted := len(server._tasks)):
                await asyncio.sleep(0)
        await server.stop(grace_s=5)
        return accepted

    assert uvloop.run(count_first_accepted(20)) == 20


def test_descriptor_still_watched_by_uvloop_is_replaced():
    """Libraries leave such descriptors behind when a connection attempt is cancelled."""

    async def connect_over(former):
        loop = asyncio.get_running_loop()
        loop.add_reader(former.fileno(), lambda: None)
        await loop.run_in_executor(None, bool)  # now the loop has seen it
        number = former.fileno()
        former.close()
        ours, peer_socket = socket.socketpair()
        assert ours.fileno() == number
        await adopt(lambda sock: loop.create_unix_connection(Greeting, sock=sock), ours)
        return peer_socket.recv(5)

    assert uvloop.run(connect_over(socket.socket(socket.AF_UNIX))) == b"hello"


def test_immediate_cancel_closes_only_its_own_descriptor():
    """uvloop takes over the socket object only once connected.

    If the descriptor were closed before that, the object would close it again, when the number may belong to another
    socket.
    """

    async def cancelled():
        ours, peer_socket = socket.socketpair()
        peer_socket.setblocking(False)
        number = ours.fileno()
        stream = ClientFrameStream(ours, bytes, 99, 9.0)
        del ours
        stream.cancel()
        assert await asyncio.get_running_loop().sock_recv(peer_socket, 1) == b""
        others = socket.socketpair()
        assert number in [other_socket.fileno() for other_socket in others]
        await asyncio.wait([stream._opening])
        del stream
        await passes()
        others[0].sendall(b"mine")
        return others[1].recv(4)

    assert uvloop.run(cancelled()) == b"mine"


async def passes():
    for _ in range(3):
        await asyncio.sleep(0)
        gc.collect()


class Greeting(asyncio.Protocol):
    def connection_made(self, transport):
        transport.write(b"hello")


async def test_client_of_a_starting_node_switches_to_the_unix_socket(channel, monkeypatch):
    with monkeypatch.context() as starting:
        starting.setattr(local, "socket_name", lambda address: f"\0nobody {address}")
        early = channel.call("Node", "Call", CallRequest(), timeout_s=5)
    with pytest.raises(ChannelBroken, match="just started") as raised:
        await early
    assert not raised.value.sent
    assert (await channel.call("Node", "Call", CallRequest(requests=[{}]), timeout_s=5)).epoch == 1


async def test_a_node_answers_while_a_large_frame_arrives_because_pings_are_queued_behind_it():
    loop = asyncio.get_running_loop()
    near, far = socket.socketpair()
    transport, _ = await loop.create_unix_connection(lambda: FrameStream(bytes, LARGE, 60), sock=far)
    reader, writer = await asyncio.open_unix_connection(sock=near)
    async with asyncio.timeout(30):
        assert await reader.readexactly(local.FRAME.size) == local.FRAME.pack(PONG, 0), "the greeting"
        writer.write(local.FRAME.pack(local.MESSAGE, LARGE) + bytes(LARGE - 1))
        assert await reader.readexactly(local.FRAME.size) == local.FRAME.pack(PONG, 0)
    writer.close()
    transport.close()


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_cancelling_a_stream_ends_a_pending_read_and_the_call_on_the_node(run):
    """An injected partition cancels a stream in this way. The node must not wait for the rest of the file forever."""

    async def check():
        handler = Chunk()
        server = Server([("Chunk", handler)], address="127.0.0.1:0")
        channel = dial(f"127.0.0.1:{await server.start()}")
        stream = channel.stream("Chunk", "Write")
        await stream.write(Block(last=True))
        assert await stream.read() == Stored()
        reading = asyncio.create_task(stream.read())
        for _ in range(3):  # The read yields once before it waits for the socket.
            await asyncio.sleep(0)
        stream.cancel()
        try:
            async with asyncio.timeout(10):
                with pytest.raises(ChannelBroken):
                    await reading
                await handler.left.wait()
                with pytest.raises(ChannelBroken):
                    await stream.write(Block())
        finally:
            await channel.close()
            await server.stop(0)

    run(check())
