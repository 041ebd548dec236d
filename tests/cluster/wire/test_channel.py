"""The channel against a real server: delivery, and the meaning of each kind of failure."""

import asyncio
import socket

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.wire.channel import dial
from tenfold.proto.gen import node_pb2
from tenfold.proto.gen.peer_pb2 import Frame, NodeHeartbeat, SnapshotChunk, SnapshotReply
from tests.refused import refused
from tests.waiting import until


def call(channel, timeout_s=60):
    return channel.call("Node", "Call", node_pb2.CallRequest(), timeout_s=timeout_s)


def watch(channel, count=0):
    return channel.replies("Node", "Watch", node_pb2.WatchRequest(after_index=count))


def unsent():
    return pytest.raises(ChannelBroken, check=lambda broken: not broken.sent)


async def test_messages_arrive_in_order(channel):
    assert [reply.index async for reply in watch(channel, 50)] == list(range(50))
    stream = channel.stream("Peer", "Frames")
    for epoch in range(1, 20):
        frame = Frame(heartbeat=NodeHeartbeat(epoch=epoch))
        await stream.write(frame)
        assert await stream.read() == frame
    stream.cancel()
    for ended in (stream.read(), stream.write(Frame())):
        with pytest.raises(ChannelBroken):
            await ended


@pytest.mark.parametrize("server_stops", [False, True])
async def test_a_write_that_waits_for_the_window_fails_when_its_stream_ends(server, channel, node, server_stops):
    async def read_only_one(requests, context):
        yield await anext(requests)
        await asyncio.Event().wait()

    node.frames = read_only_one
    channel._open_local_stream = lambda *_: None
    stream = channel.stream("Peer", "Frames")
    await stream.write(Frame())
    await stream.read()
    blocked = set()
    while not blocked:
        write = asyncio.create_task(stream.write(Frame(padding=bytes(1 << 20))))
        _, blocked = await asyncio.wait([write], timeout=0.2)
    if server_stops:
        await server.stop(0)
    else:
        stream.cancel()
    with pytest.raises((ChannelBroken, TenfoldError)):
        await write
        while True:  # A write that the transport has accepted may still return.
            await stream.write(Frame())


async def test_an_error_of_the_handler_reaches_the_caller(channel, node):
    """This covers unary calls, reply streams, and both the reader and the writer of a stream."""

    async def fails(request, context):
        raise TenfoldError(Code.NOT_LEADER, "not me", leader="n2")

    async def fails_later(request, context):
        yield node_pb2.WatchReply()
        await fails(request, context)

    async def refuses(requests, context):
        await fails(requests, context)
        yield

    node.call = fails
    node.watch = fails_later
    node.frames = refuses
    replies = watch(channel)
    stream = channel.stream("Peer", "Frames")
    await anext(replies)
    for work in (call(channel), anext(replies), stream.read()):
        with refused(Code.NOT_LEADER, "^not me$") as caught:
            await work
        assert caught.value.details == {"leader": "n2"}
    with pytest.raises((TenfoldError, ChannelBroken)):
        await stream.write(Frame())


async def test_cancelling_a_call_cancels_the_handler(channel, node):
    """This covers a deadline, abandoning a reply stream and cancelling a stream."""
    running, remaining_s, timeout_s = [], [], 0.1

    async def waits(label):
        running.append(label)
        try:
            await asyncio.Event().wait()
        finally:
            running.remove(label)

    async def called(request, context):
        remaining_s.append(context.remaining_s())
        await waits("call")

    async def watched(request, context):
        yield node_pb2.WatchReply()
        await waits("watch")

    async def receive_snapshot(requests, context):
        await waits("snapshot")
        yield

    node.call = called
    node.watch = watched
    node.snapshot = receive_snapshot
    while not any(seconds > 0 for seconds in remaining_s):  # The call must arrive before its deadline.
        timeout_s *= 2
        with pytest.raises(TimeoutError):
            await call(channel, timeout_s)
    assert max(remaining_s) < 2 * timeout_s
    replies = watch(channel)
    stream = channel.stream("Peer", "Snapshot")
    await anext(replies)
    await stream.write(SnapshotChunk())
    await until(lambda: sorted(running) == ["snapshot", "watch"])
    await replies.aclose()
    stream.cancel()
    await until(lambda: not running)


async def test_closing_the_channel_breaks_its_calls_without_cancelling_their_callers(channel, node):
    async def hangs(request, context):
        await asyncio.Event().wait()

    node.call = hangs
    stream = channel.stream("Peer", "Frames")
    replies = watch(channel, 1 << 60)
    await stream.write(Frame())
    assert await stream.read() == Frame()
    pending = [asyncio.ensure_future(operation) for operation in (call(channel), stream.read())]
    assert (await anext(replies)).index == 0
    await channel.close()
    for operation in pending:
        with pytest.raises(ChannelBroken):
            await operation
    with unsent():
        await call(channel)
    await channel.close()


@pytest.mark.parametrize("refuses", [False, True])
async def test_early_end_stops_an_endless_writer(channel, node, refuses):
    """If a write is in flight, gRPC may report only that the stream has ended."""

    async def snapshot(requests, context):
        await anext(requests)
        if refuses:
            raise TenfoldError(Code.OVERLOADED)
        yield SnapshotReply(done=True)

    node.snapshot = snapshot
    stream = channel.stream("Peer", "Snapshot")
    with pytest.raises((TenfoldError, ChannelBroken)) as caught:
        while True:
            await stream.write(SnapshotChunk(pairs=b"x" * 100_000))
    assert caught.value.sent if caught.type is ChannelBroken else refuses and caught.value.code is Code.OVERLOADED


async def test_oversized_request_is_rejected(serve, connect):
    """Both the client's limit and the server's apply."""
    small = {"message_bytes_max": 64 * 1024}
    port = (await serve(**small)).port
    big = node_pb2.CallRequest(requests=[node_pb2.SubRequest(body=b"x" * 100_000)])
    long = node_pb2.DrainRequest(node="x" * 100_000)
    for limits, method, request in ((small, "Call", big), (small, "Drain", long), ({}, "Drain", long)):
        with refused(Code.INVALID_ARGUMENT):
            await connect(port, **limits).call("Node", method, request, timeout_s=60)


async def test_every_channel_has_a_connection_of_its_own(server, connect):
    status = node_pb2.StatusRequest()
    seen = [await connect(server.port).call("Node", "Status", status, timeout_s=60) for _ in range(2)]
    assert seen[0].node != seen[1].node


def test_a_channel_needs_a_running_loop():
    with pytest.raises(RuntimeError):
        dial("127.0.0.1:1")


@pytest.fixture
def nowhere():
    """A socket that refuses connections. Once it listens, it accepts them but never answers."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        yield listener


@pytest.mark.parametrize("listens", [False, True])
async def test_failed_connection_reports_not_sent(connect, nowhere, listens):
    if listens:
        nowhere.listen()
    channel = connect(nowhere.getsockname()[1])
    for work in (call(channel), channel.stream("Peer", "Frames").write(Frame())):
        with unsent():
            await work


async def test_cancelling_while_connecting_does_not_hang(connect, nowhere):
    nowhere.listen()
    channel = connect(nowhere.getsockname()[1])
    with pytest.raises(TimeoutError):
        await call(channel, timeout_s=0.05)
    stream, other = (channel.stream("Peer", "Frames") for _ in range(2))
    pending = [
        asyncio.ensure_future(operation)
        for operation in (stream.write(Frame()), other.write(Frame()), call(channel, 60))
    ]
    await asyncio.sleep(0)
    stream.cancel()
    with pytest.raises(ChannelBroken):
        await pending[0]
    await channel.close()
    for operation in pending[1:]:
        with pytest.raises(ChannelBroken):
            await operation
