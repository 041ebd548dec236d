"""Which requests count as resends. test_overload.py covers their answers on real nodes."""

import pytest

from tenfold.cluster.errors import Code
from tenfold.node.replication.tickets import Latch, Proposal
from tenfold.proto.gen.entry_pb2 import EntryPayload, Request
from tenfold.proto.gen.kv_pb2 import KvCommand, KvOp
from tests.node.replication.loop_world import LoopWorld, code_of
from tests.node.replication.state_machine.shard_world import kv_request

pytestmark = pytest.mark.virtual_time

WORLD = LoopWorld


async def test_requests_without_a_session_are_never_taken_for_each_other(world):
    await world.lead()
    writes = [world.put(), world.put()]
    await world.acknowledge()
    assert [write.outcome.index for write in writes] == [2, 3]


async def test_a_resend_waits_for_the_first_of_two_copies_that_a_new_leader_has_inherited(world):
    await world.lead()
    opening = Proposal(Latch(), Request(open_session=True), None, None)
    world.replica.propose(opening)
    await world.acknowledge()
    command = KvCommand(ops=[KvOp(key=b"k")])
    request = kv_request(command, opening.outcome.session, sequence=1)
    await world.depose()
    await world.append(*[EntryPayload(requests=[request]).SerializeToString()] * 2, commits=False)
    await world.lead(commits=False)
    resend = Proposal(Latch(), request, command, {b"k"})
    world.replica.propose(resend)
    await world.acknowledge()
    assert (code_of(resend), resend.outcome.index, world.replica.core.log.last_index) == (Code.OK, 3, 5)
