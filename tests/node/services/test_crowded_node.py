"""On a crowded node, calls for keys wait for a seat, and the renewal of a lease does not."""

import asyncio

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.node.replication.admission import SEATS_AT_START
from tenfold.node.services.node_service import CROWDED_CALLS, FEW_CALLS
from tenfold.proto.gen import kv_pb2, node_pb2
from tests.node.cluster_world import ClusterWorld, Context
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time

CALLS = CROWDED_CALLS + 100


def start_puts(node, deadline_ms, value=b"1", calls=CALLS):
    def put(number):
        body = kv_pb2.KvCommand(ops=[kv_pb2.KvOp(key=b"%d" % number, value=value)]).SerializeToString()
        sub = node_pb2.SubRequest(capability="kv", shard=1, mode=node_pb2.COMMAND, body=body)
        return node.service.call(node_pb2.CallRequest(deadline_ms=deadline_ms, requests=[sub]), Context())

    return [asyncio.ensure_future(put(number)) for number in range(calls)]


@pytest.mark.parametrize(("value_bytes", "crowd"), [(1, CROWDED_CALLS), (40_000, FEW_CALLS)])
async def test_every_put_of_a_crowd_is_served(value_bytes, crowd):
    calls = crowd + SEATS_AT_START + 10
    async with ClusterWorld(nodes=1, limits=DEFAULT) as world, world.client() as client:
        await client.kv.put("warm", "up")
        node = world.leader(1)
        replies = await asyncio.gather(*start_puts(node, 5000, bytes(value_bytes), calls))
        assert {reply.replies[0].code for reply in replies} == {Code.OK}
        assert node.ports.admission.queued == 10
        assert await client.kv.count() == 1 + calls


async def test_a_renewal_overtakes_waiting_puts_and_a_refused_put_has_no_effect():
    async with ClusterWorld(nodes=3, limits=DEFAULT) as world, world.client() as client:
        held = await client.lock.acquire("leader", ttl=60)
        node = world.leader(1)
        for other in world.nodes.keys() - {node.config.node}:
            world.network.block(other, node.config.node)
        puts = start_puts(node, 40)
        await advance_time(0.001)
        accepted = node.shards.replicas[1].proposals.accepted_count
        renewal = asyncio.ensure_future(client.lock.renew(held))
        await advance_time(0.03)
        assert node.shards.replicas[1].proposals.accepted_count == accepted + 1
        outcomes = await asyncio.gather(*puts, return_exceptions=True)
        world.network.heal()
        await renewal
        refused = [number for number, outcome in enumerate(outcomes) if isinstance(outcome, TenfoldError)]
        assert refused and {outcomes[number].code for number in refused} == {Code.OVERLOADED}
        assert await client.kv.get("0") is not None, "an accepted write completes"
        assert not any([await client.kv.get(str(number)) for number in refused])
