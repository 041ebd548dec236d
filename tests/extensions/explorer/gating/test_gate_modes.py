"""Which requests wait at a gate in each of its modes, and what the gate reports of the others."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.extensions.explorer.gating.node_gate import NodeGate
from tenfold.node.faults.details import Details, Outcome
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.ticket import Origin, Ticket
from tenfold.proto.gen.trace_pb2 import GATE_MODE_HOLD, GATE_MODE_OUTLINE, GATE_MODE_RECORD, GateDecision


class World:
    """A node's gate and the explorer's end of it. It is their channel, their stream, and a driver that lets all run."""

    def __init__(self):
        self.hook = RequestHook("redis")
        self.seen = []
        self.decided = []
        self._decisions = asyncio.Queue()
        self._events = self.hook.tracer.gate(self._read_decisions(), None)
        self.gate = NodeGate(self)

    async def _read_decisions(self):
        while True:
            yield await self._decisions.get()

    def stream(self, *_):
        return self

    async def read(self):
        return await anext(self._events, None)

    async def write(self, decision):
        self.decided += filter(None, [decision.id])
        self._decisions.put_nowait(decision)

    def cancel(self):
        pass

    def on_request(self, gate, request):
        self.seen.append(request)
        gate.decide(GateDecision(id=request.id))

    def on_reply(self, _gate, reply):
        self.seen.append(reply.outcome)

    async def send(self, client):
        with Ticket(self.hook, self.hook.describe("SET", ["a"]), Origin(client)) as ticket:
            await ticket.before(Details)
            await ticket.after(Outcome)


@asynccontextmanager
async def gate_in(mode):
    world = World()
    async with asyncio.timeout(10), world.gate.serving(world):
        await world.gate.switch(mode)
        yield world


async def test_only_freed_clients_pass_a_recording_gate_and_a_switch_delivers_all_in_order():
    async with gate_in(GATE_MODE_RECORD) as world:
        world.gate.free("a:1")
        await world.gate.switch(GATE_MODE_RECORD)
        for client in ("a:1", "b:2", "a:1"):
            await world.send(client)
        await world.gate.switch(GATE_MODE_HOLD)
        requests, outcomes = world.seen[::2], world.seen[1::2]
        assert [request.has_passed for request in requests] == [True, False, True] and outcomes == ["ok"] * 3
        assert all(request.faults and request.digest for request in requests)
        assert requests[0].monotonic_s < requests[2].monotonic_s
        assert world.decided == [requests[1].id]


async def test_a_client_waits_again_once_the_mode_has_changed():
    async with gate_in(GATE_MODE_RECORD) as world:
        world.gate.free("a:1")
        for mode in (GATE_MODE_HOLD, GATE_MODE_RECORD):
            await world.gate.switch(mode)
            await world.send("a:1")
        assert len(world.decided) == 2


async def test_an_outline_waits_for_nothing_and_has_no_reply():
    async with gate_in(GATE_MODE_OUTLINE) as world:
        await world.send("a:1")
        await world.gate.switch(GATE_MODE_OUTLINE)
        (request,) = world.seen
        assert request.is_outline and request.is_write and not world.decided


async def test_an_unknown_mode_closes_the_gate_with_an_error():
    with pytest.raises(InvalidArgument, match="mode"):
        async with gate_in(7):
            await asyncio.sleep(0)
