"""The simulated gRPC client and server: the guarantees that callers and handlers rely on."""

import asyncio

import pytest

from tenfold.chaos.selftest.sim.runtime.channel import SimChannel, SimStream
from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.chaos.selftest.sim.runtime.loop import Process, SimLoop, run
from tenfold.chaos.selftest.sim.runtime.network import Network
from tenfold.chaos.selftest.sim.runtime.server import SimServer
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ports import ChannelBroken
from tenfold.proto.gen import node_pb2, peer_pb2
from tests.waiting import until

ADDRESS = "10.0.0.1:7400"


class Service:
    """Answers calls after a while, and echoes frames."""

    def __init__(self):
        self.seen = []
        self.cancelled = 0

    async def call(self, request, context):
        self.seen.append(request.principal)
        if request.principal == "refuse":
            raise TenfoldError(Code.OVERLOADED, "queue is full", shard=3)
        if request.principal == "bug":
            raise KeyError("bug")
        try:
            await asyncio.sleep(100 if request.principal == "hang" else 0.1)
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return node_pb2.CallReply(epoch=7)

    async def frames(self, requests, context):
        async for frame in requests:
            yield frame

    def __getattr__(self, name):
        return None


class World:
    """A simulated network with one process per host: a client on `c1` and a service on `n1`."""

    def __init__(self):
        self.loop = SimLoop(3)
        self.network = Network(self.loop, Transcript(lambda: self.loop.now), 3, DEFAULT)
        self.handler_errors = []
        """The methods whose handlers raised an unexpected exception."""
        self.processes = {}
        self.service = Service()

    async def run_on(self, host, work):
        """Run a coroutine in that host's process."""
        process = self.processes.setdefault(host, Process(host, HostClock(self.loop)))
        return await self.loop.start(process, work, host)

    async def serve(self, address, **handlers):
        """Start a server in the calling process and return its port."""
        server = SimServer(
            self.network, list(handlers.items()), address, DEFAULT, lambda where, _: self.handler_errors.append(where)
        )
        return await server.start()


def simulated(test_body):
    """Run the decorated test in virtual time, in the client's process."""

    def test():
        world = World()

        async def run_client():
            await test_body(world, SimChannel(world.network, ADDRESS))

        async def work():
            assert await world.run_on("n1", world.serve(ADDRESS, Node=world.service, Peer=world.service)) == 7400
            await world.run_on("c1", run_client())

        run(world.loop, work())

    test.__doc__ = test_body.__doc__
    return test


async def call(channel, principal="", timeout_s=5.0):
    return await channel.call("Node", "Call", node_pb2.CallRequest(principal=principal), timeout_s=timeout_s)


async def read_echo(stream):
    return (await stream.read()).heartbeat.incarnation


def frame(number):
    return peer_pb2.Frame(heartbeat=peer_pb2.NodeHeartbeat(incarnation=number))


@simulated
async def test_calls_are_answered_and_errors_of_handlers_reach_the_caller(world, channel):
    assert (await call(channel)).epoch == 7
    with pytest.raises(TenfoldError, match="queue is full") as refused:
        await call(channel, "refuse")
    assert refused.value.code is Code.OVERLOADED and refused.value.details == {"shard": 3}
    with pytest.raises(TenfoldError) as bug:
        await call(channel, "bug")
    assert bug.value.code is Code.INTERNAL and world.handler_errors == ["/tenfold.v1.Node/Call"]


@simulated
async def test_a_deadline_cancels_the_handler(world, channel):
    with pytest.raises(TimeoutError):
        await call(channel, "hang", timeout_s=1.0)
    await call(channel)
    assert world.service.cancelled == 1


@simulated
async def test_closing_a_channel_stops_the_handler_whose_cancellation_it_discards(world, channel):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(call(channel, "hang", timeout_s=3600), 1)
    await channel.close()
    await until(lambda: world.service.cancelled, 5)


@simulated
async def test_a_dead_server_refuses_and_an_open_call_breaks(world, channel):
    def die():
        world.network.process_ended(world.processes["n1"], silent=False)
        world.loop.kill(world.processes["n1"])

    world.loop.schedule_at(world.loop.now + 0.5, die)
    for sent in (True, False):
        with pytest.raises(ChannelBroken) as broken:
            await call(channel, "hang")
        assert broken.value.sent is sent
    assert world.service.seen == ["hang"]


@simulated
async def test_blocked_messages_arrive_in_order_when_the_partition_heals(world, channel):
    stream = channel.stream("Peer", "Frames")
    await stream.write(frame(1))
    assert await read_echo(stream) == 1
    world.network.block("c1", "n1")
    for number in range(2, 6):
        await stream.write(frame(number))
    healed = world.loop.now + 1.0
    world.loop.schedule_at(healed, world.network.unblock, "c1", "n1")
    assert [await read_echo(stream) for _ in range(4)] == [2, 3, 4, 5] and world.loop.now >= healed


@simulated
async def test_a_long_partition_breaks_the_stream(world, channel):
    stream = channel.stream("Peer", "Frames")
    await stream.write(frame(1))
    await read_echo(stream)
    before = world.loop.now
    world.network.block("n1", "c1")
    with pytest.raises(ChannelBroken):
        await stream.read()
    assert world.loop.now - before == pytest.approx(3 * DEFAULT.keepalive_ms / 1000, abs=0.5)


@simulated
async def test_a_writer_waits_for_a_reader_that_does_not_read(world, channel):
    stream, large, written = channel.stream("Peer", "Frames"), peer_pb2.Frame(), 0
    large.messages.add().entries.add(payload=bytes(40_000))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(2.0):
            while True:
                await stream.write(large)
                written += 1
    assert 2 <= written < 20


@simulated
async def test_a_write_that_waits_for_the_window_fails_when_its_stream_ends(world, channel):
    """tests/cluster/wire/test_channel.py shows the same of real streams."""
    large = peer_pb2.Frame(padding=bytes(100_000))

    def kill_server(_stream):
        world.network.process_ended(world.processes["n1"], silent=False)
        world.loop.kill(world.processes["n1"])

    for end in (SimStream.cancel, kill_server):
        stream = channel.stream("Peer", "Frames")
        world.loop.schedule_at(world.loop.now + 1.0, end, stream)
        with pytest.raises(ChannelBroken):
            async with asyncio.timeout(2.0):
                while True:
                    await stream.write(large)


@simulated
async def test_a_lingering_connection_delivers_late_what_a_new_one_has_overtaken(world, channel):
    seen = world.service.seen
    await call(channel, "first")
    before = world.loop.now
    old = asyncio.ensure_future(call(channel, "old"))
    await asyncio.sleep(0)
    world.network.linger("c1", "n1", 1.0)
    with pytest.raises(ChannelBroken) as broken:
        await old
    assert broken.value.sent
    await call(channel, "new")
    assert seen == ["first", "new"] and world.loop.now < before + 1.0
    while "old" not in seen:
        await asyncio.sleep(0.1)
    await call(channel, "last")
    assert seen == ["first", "new", "old", "last"]
