"""Multiplexed calls are answered independently, but lose their connection together."""

import asyncio
import time
from contextlib import suppress

import pytest

from tenfold.cluster.errors import Code, Overloaded, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.wire import local
from tenfold.node.transport.calls import CallMultiplexer
from tenfold.proto.gen import node_pb2
from tests.refused import refused


@pytest.fixture(autouse=True, params=["over grpc", "on one host"])
def transport(request, monkeypatch):
    if request.param == "over grpc":
        monkeypatch.setattr(local, "socket_name", lambda address: f"\0nobody {address}")


async def ask(channel, number=0, timeout_s=5):
    return await channel.call("Node", "Call", node_pb2.CallRequest(deadline_ms=number), timeout_s=timeout_s)


class GatedHandler:
    """A handler that answers each call once the test releases its number."""

    def __init__(self):
        self.entered = [asyncio.Event() for _ in range(4)]
        self.open = [asyncio.Event() for _ in range(4)]

    async def call(self, incoming, context):
        self.entered[incoming.deadline_ms].set()
        await self.open[incoming.deadline_ms].wait()
        return node_pb2.CallReply(epoch=incoming.deadline_ms)

    async def held(self, channel, count):
        """Start calls and wait until the handler holds all of them."""
        calls = [asyncio.create_task(ask(channel, number, 600)) for number in range(count)]
        for number in range(count):
            await self.entered[number].wait()
        return calls


@pytest.fixture
def gates(node):
    gates = GatedHandler()
    node.call = gates.call
    return gates


async def test_cancelled_call_affects_no_other_and_replies_may_be_reordered(channel, gates):
    """This also holds if a large request is cancelled while it is being written."""
    calls = await gates.held(channel, 3)
    calls[0].cancel()
    gates.open[0].set()  # the server still replies
    large = node_pb2.CallRequest(requests=[node_pb2.SubRequest(body=b"x" * 15_000_000)])
    for given_up in (ask(channel, 3, 0.05), *(channel.call("Node", "Call", large, timeout_s=0.001) for _ in range(3))):
        with pytest.raises(TimeoutError):
            await given_up
    for number in (2, 1):
        gates.open[number].set()
        assert (await calls[number]).epoch == number


async def test_channel_works_after_all_tasks_are_cancelled(channel):
    """Programs do this at exit. Here the first call is still connecting. The server's tasks are not cancelled."""
    begun = asyncio.create_task(ask(channel))
    await asyncio.sleep(0)
    ours = [begun, *(task for task in asyncio.all_tasks() if task.get_name() == "calls")]
    for task in ours:
        task.cancel()
    await asyncio.wait(ours)
    assert len(ours) == 2 and await ask(channel) is not None


async def test_calls_fail_together_and_reconnect_quickly(serve, server, channel, gates):
    calls = await gates.held(channel, 2)
    await server.stop(0)
    for call in calls:
        with pytest.raises(ChannelBroken, check=lambda broken: broken.sent):  # the outcome is unknown
            await call
    down_until = time.monotonic() + 1.2  # long enough for grpc's default backoff to have grown past a second
    while time.monotonic() < down_until:
        with pytest.raises(ChannelBroken):
            await ask(channel, 2)
        await asyncio.sleep(0.02)
    await serve(server.port)
    gates.open[2].set()
    async with asyncio.timeout(0.6):
        while True:
            with suppress(ChannelBroken):
                assert (await ask(channel, 2)).epoch == 2
                break
            await asyncio.sleep(0.01)


async def test_oversized_reply_affects_no_other_call(serve, connect, node):
    async def call(incoming, context):
        return node_pb2.CallReply(replies=[node_pb2.SubReply(body=b"x" * incoming.deadline_ms)])

    node.call = call
    small = {"message_bytes_max": 64 * 1024}
    channel = connect((await serve(**small)).port, **small)
    first, large, last = await asyncio.gather(
        *(ask(channel, size) for size in (10, 70_000, 20)), return_exceptions=True
    )
    assert [len(task.replies[0].body) for task in (first, last)] == [10, 20]
    assert isinstance(large, TenfoldError) and large.code is Code.INTERNAL


@pytest.mark.parametrize("gone", ["the caller", "the client"])
async def test_call_over_the_limit_is_rejected_until_another_is_cancelled(serve, connect, gates, gone):
    server = await serve(calls_in_flight_max=2)
    channel = connect(server.port)
    other = connect(server.port)
    calls = await gates.held(channel, 2)
    with refused(Code.OVERLOADED):
        await ask(other, 2)
    assert not gates.entered[2].is_set()
    if gone == "the client":
        await channel.close()
    else:
        for call in calls:
            call.cancel()
    for ended in await asyncio.gather(*calls, return_exceptions=True):
        assert isinstance(ended, ChannelBroken if gone == "the client" else asyncio.CancelledError)
    gates.open[2].set()
    while True:  # the server learns of it a moment later
        with suppress(Overloaded):
            assert (await ask(other, 2)).epoch == 2
            break


async def test_idle_clients_do_not_count_as_calls(serve, connect):
    server = await serve(calls_in_flight_max=1, callers_max=9)  # a quarter of this is enough to connect twice
    for _ in range(9):
        await ask(connect(server.port))
    with refused(Code.OVERLOADED, "clients: this node has reached its limit of 9"):
        await ask(connect(server.port))


async def test_stopping_server_does_not_wait_for_rejected_calls(server, channel):
    """This holds however many arrive."""

    async def caller():
        while True:
            with suppress(TenfoldError, ChannelBroken):
                await ask(channel)

    callers = [asyncio.create_task(caller()) for _ in range(32)]
    await ask(channel)
    async with asyncio.timeout(5):
        await server.stop(60)
    for task in callers:
        task.cancel()


async def test_client_that_does_not_read_replies_is_not_served_further(serve, connect, node):
    count = 60
    entered = 0

    async def call(incoming, context):
        nonlocal entered
        entered += 1
        return node_pb2.CallReply(replies=[node_pb2.SubReply(body=bytes(1_000_000))])

    node.call = call
    server = await serve(calls_in_flight_max=2)
    stream = connect(server.port).stream("Node", "Calls")
    for number in range(1, count + 1):
        await stream.write(node_pb2.CallFrame(number=number, timeout_ms=9000))
    for _ in range(20):
        await connect(server.port).call("Node", "Status", node_pb2.StatusRequest(), timeout_s=5)
    assert 4 <= entered < count / 2
    assert {(await stream.read()).number for _ in range(count)} == {*range(1, count + 1)}
    stream.cancel()


async def test_malformed_request_fails_alone(channel):
    stream = channel.stream("Node", "Calls")
    for number, body, code in ((1, b"\xff", Code.INVALID_ARGUMENT), (2, b"", Code.OK)):
        await stream.write(node_pb2.CallFrame(number=number, timeout_ms=5000, body=body))
        answer = await stream.read()
        assert (answer.number, answer.code) == (number, code)
    stream.cancel()


async def test_only_a_lone_call_starts_as_its_frame_arrives(channel, gates, monkeypatch):
    started_on_arrival = []
    start_at_once = CallMultiplexer.start_at_once

    def record(multiplexer, frame):
        is_started = start_at_once(multiplexer, frame)
        started_on_arrival.append([event.is_set() for event in gates.entered[:2]])
        return is_started

    monkeypatch.setattr(CallMultiplexer, "start_at_once", record)
    gates.open[3].set()
    await ask(channel, 3)  # This opens the stream.
    for _ in range(2):  # The server forgets a call in the iteration after its reply.
        await asyncio.sleep(0)
    started_on_arrival.clear()
    calls = await gates.held(channel, 2)
    is_over_grpc = "nobody" in local.socket_name("")
    assert started_on_arrival == ([] if is_over_grpc else [[True, False], [True, False]])
    for number in range(2):
        gates.open[number].set()
    await asyncio.gather(*calls)
