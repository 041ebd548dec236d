"""The server: binding, limits, errors and clean shutdown."""

import asyncio
import errno

import grpc.aio
import pytest
import structlog
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from tenfold.cluster.errors import Code
from tenfold.node.transport.server import Server
from tenfold.proto.gen import node_pb2
from tests.refused import refused

WATCH = node_pb2.WatchRequest()


@pytest.mark.parametrize("address", ["nonsense", "127.0.0.1:http", "127.0.0.1:70000", ""])
async def test_invalid_or_used_address_is_named_in_the_error(server, address):
    other = Server([], address=address or f"127.0.0.1:{server.port}")
    with pytest.raises(OSError, match=address or str(server.port)) as caught:
        await other.start()
    assert address or caught.value.errno == errno.EADDRINUSE
    await other.stop(0)


async def test_a_handler_must_have_every_method():
    with pytest.raises(AttributeError, match="no attribute"):
        Server([("Node", object())], address="127.0.0.1:0")


async def test_stop_finishes_calls_and_ends_streams_at_once(server, channel, node):
    entered = asyncio.Event()
    go = asyncio.Event()
    cleaned = asyncio.Event()

    async def call(request, context):
        entered.set()
        await go.wait()
        return node_pb2.CallReply(epoch=1)

    async def watch(request, context):
        try:
            yield node_pb2.WatchReply()
            await asyncio.Event().wait()
        finally:
            cleaned.set()

    node.call = call
    node.watch = watch
    begun = asyncio.create_task(channel.call("Node", "Call", node_pb2.CallRequest(), timeout_s=60))
    replies = channel.replies("Node", "Watch", WATCH)
    await anext(replies)
    await entered.wait()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as other:
        assert (await HealthStub(other).Check(HealthCheckRequest())).status == HealthCheckResponse.SERVING
        health = HealthStub(other).Watch(HealthCheckRequest(service="tenfold.v1.Node"))
        assert (await health.read()).status == HealthCheckResponse.SERVING
        stopping = asyncio.create_task(server.stop(3600))
        assert (await health.read()).status == HealthCheckResponse.NOT_SERVING
        health.cancel()
    for refuses in (anext(replies), channel.call("Node", "Call", node_pb2.CallRequest(), timeout_s=60)):
        with refused(Code.SHUTTING_DOWN):
            await refuses
    assert cleaned.is_set() and not begun.done() and not stopping.done()
    go.set()
    assert (await begun).epoch == 1
    await stopping


async def test_streams_over_the_limit_are_rejected(serve, connect):
    channel = connect((await serve(callers_max=3, watches_max=1, nodes_max=1)).port)
    streams = [channel.replies("Node", "Watch", node_pb2.WatchRequest(after_index=1 << 60)) for _ in range(26)]
    for stream in streams[:25]:  # 3 for clients, 18 for watches and 4 for the peer
        await anext(stream)
    with refused(Code.OVERLOADED):
        await anext(streams[25])
    for stream in streams:
        await stream.aclose()


async def test_handler_bug_is_logged_and_its_text_is_not_sent(channel, node):
    async def fails(request, context):
        raise ZeroDivisionError("a secret")

    async def fails_later(request, context):
        yield node_pb2.WatchReply()
        raise ZeroDivisionError("a secret")

    async def has_no_answer(request, context):
        return None

    node.status = fails
    node.watch = fails_later
    node.call = has_no_answer
    replies = channel.replies("Node", "Watch", WATCH)
    with structlog.testing.capture_logs() as logs:
        await anext(replies)
        for work, expected in (
            (channel.call("Node", "Status", node_pb2.StatusRequest(), timeout_s=60), "Status: ZeroDivisionError"),
            (anext(replies), "Watch: ZeroDivisionError"),
            (channel.call("Node", "Call", node_pb2.CallRequest(), timeout_s=60), "Call: AssertionError"),
        ):
            with refused(Code.INTERNAL, f"^/tenfold.v1.Node/{expected}$"):
                await work
    assert {line["method"].rpartition("/")[2]: str(line["exc_info"]) for line in logs} == {
        "Status": "a secret",
        "Watch": "a secret",
        "Call": "NoneType is the wrong reply type",
    }


@pytest.mark.parametrize("replies_before", [0, 1])
async def test_a_stream_that_the_server_ends_during_a_write_tells_its_caller(channel, node, replies_before):
    """The first write is special, because it also sends the headers."""

    async def watch(request, context):
        for index in range(replies_before):
            yield node_pb2.WatchReply(index=index)
        context.cancel()  # It takes effect at the next wait, which is that of the write.
        yield node_pb2.WatchReply()
        await asyncio.Event().wait()

    node.watch = watch
    with refused(Code.UNAVAILABLE):
        async with asyncio.timeout(10):
            async for _ in channel.replies("Node", "Watch", WATCH):
                pass


async def test_a_stream_ends_although_its_handler_has_abandoned_the_first_write(channel, node):
    async def watch(request, context):
        write = asyncio.create_task(context._stream.write(node_pb2.WatchReply(index=7)))
        await asyncio.sleep(0)
        write.cancel()  # The carrier of multiplexed calls does this when its client has closed it.
        return
        yield

    node.watch = watch
    async with asyncio.timeout(10):
        assert [reply.index async for reply in channel.replies("Node", "Watch", WATCH)] == [7]


@pytest.mark.long
async def test_a_burst_of_calls_is_served_or_refused_but_never_cancelled(server):
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as raw_channel:
        stop = raw_channel.unary_unary("/tenfold.v1.Node/Stop")
        await stop(b"")
        results = await asyncio.gather(*(stop(b"") for _ in range(4000)), return_exceptions=True)
    assert {result.code() for result in results if result != b""} <= {grpc.StatusCode.RESOURCE_EXHAUSTED}
