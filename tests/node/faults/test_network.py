"""Streams, calls and connections under partitions and latency, and the node's clock."""

import asyncio
import socket
import time
from statistics import fmean
from types import SimpleNamespace

import pytest

from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.ports import ChannelBroken
from tenfold.node.faults import channels, connections, network
from tenfold.node.faults.node_faults import NodeFaults
from tenfold.proto.gen.node_pb2 import CallFrame
from tenfold.proto.gen.peer_pb2 import Frame

LATENCY = Rule("latency", ("n2",), amount_s=0.02, jitter_s=0.01, id="latency")


def partition(direction):
    return Rule("partition", ("n1",), direction=direction, id="partition")


class Echo:
    """A channel, and also its one stream, whose peer returns what it receives."""

    def __init__(self):
        self.received = []
        self._replies = asyncio.Queue()

    async def call(self, service, method, request, *, timeout_s):
        self.received.append(getattr(request, "number", None))
        return request

    async def replies(self, service, method, request):
        while (reply := await self._replies.get()) is not None:
            yield reply

    def stream(self, service, method):
        return self

    async def write(self, message):
        self.received.append(getattr(message, "number", None))
        self._replies.put_nowait(message)

    async def read(self):
        return await self._replies.get()

    def cancel(self):
        self._replies.put_nowait(None)


@pytest.fixture
async def faults(monkeypatch):
    monkeypatch.setattr(network, "CONNECT_TIMEOUT_S", 0.01)
    monkeypatch.setattr(channels, "CONNECT_TIMEOUT_S", 0.01)
    faults = NodeFaults("n1")
    faults.network.node_at = lambda address: address
    return faults


@pytest.fixture
def peer():
    return Echo()


@pytest.fixture
def channel(faults, peer):
    return channels.FaultyChannel(peer, faults.network, "n2")


async def is_pending(task):
    await asyncio.wait([task], timeout=0.05)
    return not task.done()


async def test_latency_delays_an_open_stream_both_ways_and_keeps_its_order(faults, peer, channel):
    stream = channel.stream("Peer", "Frames")
    faults.add(LATENCY)
    started_at = time.monotonic()
    for number in range(200):
        await stream.write(CallFrame(number=number))
    assert peer.received == [], "the writer does not wait for each message"
    assert (await stream.read()).number == 0 and time.monotonic() - started_at > 0.019
    faults.remove(LATENCY.id)
    await stream.write(CallFrame(number=200))
    assert [(await stream.read()).number for _ in range(200)] == list(range(1, 201))
    stream.cancel()


@pytest.mark.parametrize(("direction", "crossings"), [("out", 1), ("in", 1), ("both", 2)])
@pytest.mark.parametrize("carrier", ["call", "stream", "connection"])
async def test_each_kind_of_traffic_takes_its_size_from_the_bandwidth(faults, channel, carrier, direction, crossings):
    frame = Frame(padding=bytes(20_000))
    faults.add(Rule("bandwidth", ("n1",), direction=direction, bytes_per_s=1_000_000, id="narrow"))
    started_at = time.monotonic()
    if carrier == "call":
        await channel.call("Peer", "Call", frame, timeout_s=60)
    elif carrier == "stream":
        stream = channel.stream("Peer", "Frames")
        await stream.write(frame)
        assert await stream.read() == frame
        stream.cancel()
    else:
        reader, writer, far_reader, far_writer = await open_pair(faults)
        writer.write(frame.padding)
        far_writer.write(await far_reader.readexactly(len(frame.padding)))
        far_writer.close()
        assert await reader.read() == frame.padding
    assert time.monotonic() - started_at > crossings * 0.02


@pytest.mark.parametrize("iteration_s", [0.0001, 0.002])
async def test_a_busy_event_loop_does_not_lengthen_the_latency(faults, channel, monkeypatch, iteration_s):
    """The clock advances by `iteration_s` with each iteration of the loop, as if other work took that long."""
    loop = asyncio.get_running_loop()
    timers = {}
    now_s = 0.0

    def call_later(after_s, callback):
        timer = asyncio.Handle(callback, (), loop)
        timers[timer] = (now_s + after_s, callback)
        return timer

    async def time_call():
        started_s = now_s
        await channel.call("Node", "Call", CallFrame(), timeout_s=60)
        return now_s - started_s

    faults.add(Rule("latency", ("n2",), amount_s=0.02, id="latency"))
    delays_s = []
    with monkeypatch.context() as patch:
        patch.setattr(network, "time", SimpleNamespace(monotonic=lambda: now_s))
        patch.setattr(loop, "call_later", call_later)
        for _ in range(60):
            call = asyncio.create_task(time_call())
            while not call.done():
                await asyncio.sleep(0)
                now_s += iteration_s
                for timer, (due_s, callback) in list(timers.items()):
                    if due_s <= now_s and timers.pop(timer) and not timer.cancelled():
                        loop.call_soon(callback)
            delays_s.append(call.result())
    assert fmean(delays_s[30:]) == pytest.approx(0.04, abs=0.001)


@pytest.mark.parametrize(("direction", "received"), [("out", []), ("in", [1])])
async def test_a_short_partition_holds_one_direction(faults, peer, channel, monkeypatch, direction, received):
    monkeypatch.setattr(channels, "STALL_LIMIT_S", 600)
    stream = channel.stream("Peer", "Frames")
    reading = asyncio.create_task(stream.read())
    faults.add(partition(direction))
    await stream.write(CallFrame(number=1))
    assert await is_pending(reading) and peer.received == received
    with pytest.raises(ChannelBroken) as refusal:
        await channel.stream("Peer", "Frames").write(CallFrame(number=2))
    assert not refusal.value.sent
    faults.remove("partition")
    assert (await reading).number == 1
    stream.cancel()


async def test_a_long_partition_breaks_streams(faults, peer, channel, monkeypatch):
    monkeypatch.setattr(channels, "STALL_LIMIT_S", 0.01)
    stream, replies = channel.stream("Peer", "Frames"), channel.replies("Node", "Watch", CallFrame())
    await stream.write(CallFrame(number=1))
    assert (await anext(replies)).number == 1
    faults.add(partition("in"))
    for read in (replies.__anext__, stream.read):
        await peer.write(CallFrame(number=2))
        with pytest.raises(ChannelBroken):
            await read()


@pytest.mark.parametrize(("direction", "received"), [("out", []), ("in", [1])])
async def test_a_failed_call_says_whether_it_was_sent(faults, peer, channel, monkeypatch, direction, received):
    monkeypatch.setattr(channels, "STALL_LIMIT_S", 0.01)
    faults.add(partition(direction))
    with pytest.raises(ChannelBroken) as failure:
        await channel.call("Node", "Call", CallFrame(number=1), timeout_s=60)
    assert (failure.value.sent, peer.received) == (bool(received), received)


async def open_pair(faults):
    """Return the reader and writer of n1's end of a connection to n2, and those of n2's end."""
    loop = asyncio.get_running_loop()
    near, far = socket.socketpair()
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    connection = connections.with_network_faults(faults.network.route("n2"), protocol)
    await loop.create_connection(lambda: connection, sock=near)
    return reader, asyncio.StreamWriter(connection, protocol, reader, loop), *await asyncio.open_connection(sock=far)


async def test_a_connection_holds_data_and_its_end_with_backpressure(faults, monkeypatch):
    monkeypatch.setattr(connections, "WINDOW_BYTES", 4)
    reader, writer, far_reader, far_writer = await open_pair(faults)
    faults.add(partition("both"))
    writer.write(b"request")
    far_writer.write(b"reply")
    tasks = [asyncio.create_task(work) for work in (writer.drain(), far_reader.read(7), reader.read(5))]
    assert all([await is_pending(task) for task in tasks])
    faults.remove("partition")
    assert await asyncio.gather(*tasks) == [None, b"request", b"reply"]
    faults.add(LATENCY)
    far_writer.write(b"bye")
    far_writer.close()
    assert await reader.read() == b"bye"


async def test_an_aborted_connection_delivers_nothing_that_was_held(faults):
    """The Postgres relay fences a primary this way."""
    reader, writer, far_reader, far_writer = await open_pair(faults)
    faults.add(partition("both"))
    writer.write(b"acknowledgement")
    far_writer.write(b"wal")
    reading = asyncio.create_task(reader.read())
    assert await is_pending(reading)
    writer.transport.abort()
    faults.remove("partition")
    assert (await reading, await far_reader.read()) == (b"", b"")
    far_writer.close()


async def test_a_skew_moves_only_the_wall_clock_and_a_rate_never_sets_the_monotonic_one_back(faults, monkeypatch):
    now = [100.0]
    monkeypatch.setattr("tenfold.node.faults.clock._uptime_s", lambda: now[0])
    faults.add(Rule("clock", ("n2",), amount_s=999, id="elsewhere"))
    faults.add(Rule("clock", ("n1",), amount_s=-60, clock_rate=2, id="clock"))
    now[0] += 10
    assert (faults.clock.monotonic(), faults.clock.wall_offset_ms()) == (120, -50_000)
    faults.remove("clock")
    now[0] += 1
    assert (faults.clock.monotonic(), faults.clock.wall_offset_ms()) == (121, 0)


async def test_a_rule_added_during_a_call_does_not_extend_its_timeout(faults, peer, channel, monkeypatch):
    async def add_partition_and_reply(service, method, request, *, timeout_s):
        faults.add(partition("in"))
        return request

    monkeypatch.setattr(peer, "call", add_partition_and_reply)
    with pytest.raises(TimeoutError):
        await channel.call("Node", "Call", CallFrame(), timeout_s=0.01)


@pytest.mark.parametrize("error", [None, ChannelBroken("reset", sent=True)])
async def test_a_partition_holds_the_end_of_a_stream_of_replies(faults, peer, channel, monkeypatch, error):
    async def reply_once(service, method, request):
        yield request
        faults.add(partition("in"))
        if error is not None:
            raise error

    monkeypatch.setattr(channels, "STALL_LIMIT_S", 600)
    monkeypatch.setattr(peer, "replies", reply_once)
    replies = channel.replies("Node", "Watch", CallFrame())
    await anext(replies)
    end = asyncio.ensure_future(anext(replies, None))
    assert await is_pending(end)
    faults.remove("partition")
    assert await asyncio.gather(end, return_exceptions=True) == [error]
