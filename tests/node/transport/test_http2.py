"""The gRPC streams that run on the event loop, against each other and against grpcio in both roles."""

import asyncio
import os
import socket
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import hpack
import pytest
import uvloop

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.wire.channel import GrpcChannel, GrpcStream
from tenfold.cluster.wire.credentials import Credentials
from tenfold.node.transport import http2, raft_listener
from tenfold.node.transport.http2 import CALL, DATA, HEADERS, PREFACE, Http2ClientStream, encode_frame
from tenfold.node.transport.peer_channel import PeerChannel
from tenfold.node.transport.server import Server
from tenfold.proto.gen.peer_pb2 import Frame, LocateReply
from tests.refused import refused

HOST = "127.0.0.1"
TCP = Credentials(unix_socket=False)
PAIRS = pytest.mark.parametrize(("client", "server"), [("loop", "loop"), ("loop", "grpcio"), ("grpcio", "loop")])


class Echo:
    async def frames(self, requests, context):
        async for frame in requests:
            if frame.hello.node == "refuse":
                raise TenfoldError(Code.INVALID_ARGUMENT, "100% größer", epoch=7)
            if frame.hello.node == "end":
                return
            yield frame

    snapshot = frames


class Network(AsyncExitStack):
    async def serve(self):
        """Start a server, and return the port of each implementation."""
        server = self.server = Server([("Peer", Echo())], address=f"{HOST}:0")
        port = await server.start()
        self.push_async_callback(server.stop, 0)
        return {"grpcio": port, "loop": (await server._raft_listener.locate(None, None)).port}

    def channel(self, kind, port):
        channel = kind(f"{HOST}:{port}", DEFAULT, TCP)
        self.push_async_callback(channel.close)
        return channel

    async def connect(self, client, port, limits=DEFAULT):
        if client == "grpcio":
            return self.channel(GrpcChannel, port).stream("Peer", "Frames")
        stream = Http2ClientStream(raft_listener.RAFT_STREAM, HOST, limits)
        await asyncio.get_running_loop().create_connection(lambda: stream, HOST, port)
        self.callback(stream.cancel)
        return stream


@pytest.fixture
async def network():
    async with Network() as network:
        yield network


async def check_echo(stream, size=1):
    frame = Frame(messages=[{"configuration": os.urandom(size)}]) if size else Frame()
    await stream.write(frame)
    assert await stream.read() == frame


@PAIRS
async def test_messages_larger_than_frames_and_windows_arrive_whole(network, client, server, monkeypatch):
    monkeypatch.setattr(http2, "RECEIVE_WINDOW_BYTES", 100_000)
    stream = await network.connect(client, (await network.serve())[server])
    for size in (70_000, 0, 1, *range(16_370, 16_390), 5_000_000, 1):
        await check_echo(stream, size)
    await stream.write(Frame(hello={"node": "end"}))
    assert await stream.read() is None


@PAIRS
async def test_an_error_keeps_its_code_message_and_details(network, client, server):
    stream = await network.connect(client, (await network.serve())[server])
    await check_echo(stream)
    await stream.write(Frame(hello={"node": "refuse"}))
    with pytest.raises(TenfoldError, match="100% größer") as raised:
        await stream.read()
    assert (raised.value.code, raised.value.details) == (Code.INVALID_ARGUMENT, {"epoch": 7})


async def test_frames_may_arrive_byte_by_byte(network, monkeypatch):
    receive = http2.Http2Stream.data_received
    monkeypatch.setattr(
        http2.Http2Stream, "data_received", lambda stream, data: [receive(stream, bytes([byte])) for byte in data]
    )
    await check_echo(await network.connect("loop", (await network.serve())["loop"]), 100)


async def test_other_methods_are_refused(network):
    stream = network.channel(GrpcChannel, (await network.serve())["loop"]).stream("Peer", "Snapshot")
    with refused(Code.UNKNOWN_CAPABILITY, "serves only"):
        await stream.read()


async def test_another_user_is_disconnected(network, monkeypatch):
    monkeypatch.setattr(raft_listener, "is_own_user", lambda *_: False)
    with pytest.raises(ChannelBroken):
        await check_echo(await network.connect("loop", (await network.serve())["loop"]))


async def test_invalid_input_closes_only_its_connection(network, monkeypatch):
    monkeypatch.setattr(http2.Http2Stream, "_check_liveness", lambda _: None)
    port = (await network.serve())["loop"]
    healthy = await network.connect("loop", port)
    path = hpack.Encoder().encode({":path": raft_listener.RAFT_STREAM.path})
    request = PREFACE + encode_frame(HEADERS, http2.END_HEADERS, CALL, path)
    for data in (
        b"GET / HTTP/1.1\r\n\r\n",
        PREFACE + b"\xff" * 9,
        PREFACE + encode_frame(HEADERS, http2.END_HEADERS, CALL, b"\xff\xff"),
        PREFACE + encode_frame(HEADERS, 0, CALL) + 2 * encode_frame(http2.CONTINUATION, 0, CALL, bytes(10_000)),
        request + encode_frame(DATA, 0, CALL, b"\0\xff\xff\xff\xff"),
        request + encode_frame(DATA, 0, CALL, b"\1\0\0\0\0"),
        request + encode_frame(DATA, http2.PADDED, CALL, b"\x09"),
        PREFACE + encode_frame(http2.SETTINGS, 0, 0, b"\0"),
    ):
        reader, writer = await asyncio.open_connection(HOST, port)
        writer.write(data)
        with suppress(ConnectionResetError):
            await reader.read()
        writer.close()
    await check_echo(healthy)


async def test_a_silent_server_breaks_the_stream(network):
    server = await asyncio.get_running_loop().create_server(asyncio.Protocol, HOST, 0)
    network.callback(server.close)
    stream = await network.connect("loop", server.sockets[0].getsockname()[1], replace(DEFAULT, keepalive_ms=200))
    with pytest.raises(ChannelBroken, match="does not respond"):
        await check_echo(stream, 100_000)  # This waits for a window update.


@pytest.mark.parametrize("is_older_release", [False, True])
async def test_a_node_uses_grpcio_only_for_an_older_peer(network, monkeypatch, is_older_release):
    if is_older_release:
        register = Server._register_services
        monkeypatch.setattr(
            Server,
            "_register_services",
            lambda server, tables: register(server, {"tenfold.v1.Peer": tables["tenfold.v1.Peer"]}),
        )
    else:
        monkeypatch.setattr("tenfold.node.transport.context.GrpcServerStream.read", None)
    stream = network.channel(PeerChannel, (await network.serve())["grpcio"]).stream("Peer", "Frames")
    await check_echo(stream)
    assert type(stream._stream) is (GrpcStream if is_older_release else Http2ClientStream)


async def test_a_peer_can_connect_while_clients_use_every_call_slot(network):
    ports = await network.serve()
    network.server._calls.used = DEFAULT.calls_in_flight_max
    await check_echo(network.channel(PeerChannel, ports["grpcio"]).stream("Peer", "Frames"))


RESPONSE = encode_frame(HEADERS, http2.END_HEADERS, CALL, hpack.Encoder().encode({":status": "200"}))
STATUS_OK = encode_frame(
    HEADERS, http2.END_HEADERS | http2.END_STREAM, CALL, hpack.Encoder().encode({"grpc-status": "0"})
)
EMPTY_MESSAGE = bytes(5)


def stream_that_received(data):
    stream = Http2ClientStream(raft_listener.RAFT_STREAM, HOST, DEFAULT)
    stream.connection_made(Mock())
    stream.data_received(data)
    stream.connection_lost(None)
    return stream


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"", id="data before headers"),
        pytest.param(RESPONSE + encode_frame(DATA, 0, 0, EMPTY_MESSAGE), id="data outside the call"),
        pytest.param(RESPONSE + encode_frame(HEADERS, 0, CALL), id="data inside a header block"),
        pytest.param(RESPONSE + encode_frame(http2.CONTINUATION, http2.END_HEADERS, CALL), id="stray continuation"),
        pytest.param(RESPONSE + encode_frame(DATA, 0, CALL, b"\0\xff\xff\xff\xff"), id="oversized message"),
        pytest.param(RESPONSE + encode_frame(DATA, 0, CALL, b"\0\0\0\0\1\xff"), id="not protobuf"),
        pytest.param(RESPONSE + encode_frame(DATA, 0, CALL, b"\0\0\0\0\1") + STATUS_OK, id="truncated message"),
    ],
)
async def test_nothing_is_delivered_after_a_protocol_violation(data):
    with pytest.raises(ChannelBroken):
        await stream_that_received(data + encode_frame(DATA, 0, CALL, EMPTY_MESSAGE)).read()


async def test_split_headers_unknown_frames_and_the_reserved_bit_are_accepted():
    stream = stream_that_received(
        encode_frame(HEADERS, 0, CALL)
        + encode_frame(http2.CONTINUATION, http2.END_HEADERS, CALL, RESPONSE[http2.HEADER.size :])
        + encode_frame(0xFE, 0, 0)
        + encode_frame(DATA, 0, 1 << 31 | CALL, EMPTY_MESSAGE)
        + STATUS_OK
    )
    assert [await stream.read(), await stream.read()] == [Frame(), None]


def test_an_attempt_that_is_cancelled_as_it_connects_stops_its_pings(monkeypatch):
    monkeypatch.setattr(GrpcChannel, "call", AsyncMock(return_value=LocateReply()))
    connection_made = Http2ClientStream.connection_made

    async def connect():
        def connect_and_cancel(stream, transport):
            connection_made(stream, transport)
            timers.append(stream._timer)
            attempt.cancel()

        timers = []
        monkeypatch.setattr(Http2ClientStream, "connection_made", connect_and_cancel)
        with socket.create_server((HOST, 0)) as listener:
            attempt = PeerChannel(f"{HOST}:{listener.getsockname()[1]}", DEFAULT, TCP).stream("Peer", "Frames")
            with pytest.raises(ChannelBroken):
                await attempt.read()
        assert timers[0].cancelled()

    uvloop.run(connect())
