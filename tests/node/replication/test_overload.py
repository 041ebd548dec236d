"""An overloaded shard keeps its leader, appends each write once, and refuses large writes early.

Slow links between the nodes stand in for starved cores: either way a large frame takes long, and delays those behind.
"""

import asyncio
from dataclasses import replace

import pytest

from tenfold.chaos.selftest.sim.runtime.channel import SimStream
from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT, KIB, MIB
from tenfold.proto.gen import kv_pb2, node_pb2, peer_pb2
from tests.node.cluster_world import CLUSTER_ID, ClusterWorld, Context, first_replica

pytestmark = pytest.mark.virtual_time

SHIPPED_TIMEOUTS = replace(DEFAULT, driver_ms=3_600_000)
LARGE = b"x" * MIB


def limit_bandwidth(world, monkeypatch, bytes_per_s):
    write = SimStream.write

    async def write_slowly(stream, message):
        if isinstance(message, peer_pb2.Frame):
            await world.advance_time(message.ByteSize() / bytes_per_s)
        await write(stream, message)

    monkeypatch.setattr(SimStream, "write", write_slowly)
    monkeypatch.setattr(SimStream, "write_now", lambda stream, message: False)


async def open_session(world):
    request = node_pb2.SubRequest(shard=1, shard_version=1, capability="kv", mode=node_pb2.OPEN_SESSION)
    return (await world.call(request)).session


async def send(node, *requests, deadline_ms=0):
    call = node_pb2.CallRequest(cluster_id=CLUSTER_ID, requests=requests, deadline_ms=deadline_ms)
    return (await node.service.call(call, Context())).replies


def put_request(world, key, value, session, sequence):
    return world.command(key, kv_pb2.KvOp(key=key, value=value), session=session, sequence=sequence)


@pytest.mark.parametrize("nodes_down", [0, 1])
@pytest.mark.long
async def test_large_writes_on_starved_nodes_cost_no_election_and_no_extra_log(monkeypatch, nodes_down):
    async with ClusterWorld(limits=SHIPPED_TIMEOUTS) as world:
        await world.put(b"k", b"v")
        leader = await world.wait_for_leader()
        if nodes_down:
            await world.crash((await world.follower()).config.node)
        term, log_bytes = first_replica(leader).core.term, leader.log.total_bytes
        limit_bandwidth(world, monkeypatch, MIB)

        async def write(number):
            async with world.client() as client:
                for round_number in range(2):
                    await client.kv.put(f"k{number}-{round_number}", LARGE, deadline_s=100)

        await asyncio.gather(*map(write, range(8)))
        terms = first_replica(await world.wait_for_leader()).core.term - term
        amplification = (leader.log.total_bytes - log_bytes) / (16 * MIB)
        assert (terms, round(amplification, 1)) == (0, 1.0)


async def test_a_resend_gets_the_result_of_its_first_copy_without_an_entry_of_its_own():
    async with ClusterWorld() as world:
        request = put_request(world, b"k", b"v", await open_session(world), 1)
        leader = await world.wait_for_leader()
        core = first_replica(leader).core
        index = core.log.last_index + 1
        world.partition(leader.config.node)
        for _ in range(2):  # The second call has two copies, and none of them may fail definitely.
            replies = await send(leader, request, request, deadline_ms=50)
            assert [reply.code for reply in replies] == [Code.DEADLINE_EXCEEDED] * 2
        world.partition()
        (while_in_log,) = await send(leader, request)
        (after_apply,) = await send(leader, request)
        assert while_in_log == after_apply and (after_apply.code, after_apply.index) == (Code.OK, index)
        assert core.log.last_index == index


async def test_a_waiting_resend_has_an_unknown_outcome_when_its_leader_is_deposed():
    async with ClusterWorld() as world:
        request = put_request(world, b"k", b"v", await open_session(world), 1)
        leader = await world.wait_for_leader()
        world.partition(leader.config.node)
        await send(leader, request, deadline_ms=50)
        assert (await send(leader, request))[0].code == Code.UNKNOWN_OUTCOME


async def test_a_new_leader_does_not_append_a_request_that_it_inherited():
    async with ClusterWorld() as world:
        request = put_request(world, b"k", b"v", await open_session(world), 1)
        old = await world.wait_for_leader()
        name = old.config.node
        for follower in set(world.nodes) - {name}:
            world.network.block(follower, name)  # They get the entry, but it is not committed.
        await send(old, request, deadline_ms=100)
        index = first_replica(old).core.log.last_index
        await world.crash(name)
        while (new := world.leader(1)) is None:
            await asyncio.sleep(0.00005)
        core = first_replica(new).core
        assert core.applied_index < index
        (reply,) = await send(new, request)
        assert (reply.code, reply.index, core.log.last_index) == (Code.OK, index, core.term_start)


async def test_a_congested_shard_refuses_large_writes_at_once_and_takes_small_ones(monkeypatch):
    async with ClusterWorld(limits=SHIPPED_TIMEOUTS) as world:
        session = await open_session(world)
        leader = await world.wait_for_leader()
        limit_bandwidth(world, monkeypatch, 700 * KIB)
        await send(leader, put_request(world, b"a", LARGE, session, 1), deadline_ms=1100)
        started_at = world.loop.time()
        large, small = put_request(world, b"b", LARGE, session, 2), put_request(world, b"b", b"v", session, 3)
        assert [reply.code for reply in await send(leader, large, small)] == [Code.OVERLOADED] * 2, "order is kept"
        assert world.loop.time() == started_at
        assert (await send(leader, small))[0].code == Code.OK
        assert (await send(leader, large))[0].code == Code.OK


async def test_a_leader_that_waits_longer_for_its_quorum_does_not_vouch_for_stale_reads():
    """The other three nodes elect a leader meanwhile, so the old one's follower must not call its state recent."""
    async with ClusterWorld(nodes=5, replicas=5, limits=SHIPPED_TIMEOUTS) as world:
        await world.put(b"k", b"old")
        old, follower = await world.wait_for_leader(), await world.follower()
        world.partition(old.config.node, follower.config.node)
        await send(old, put_request(world, b"large", LARGE, 0, 0), deadline_ms=10)
        new = await world.wait_for_leader(excluding=old.config.node)
        assert (await world.put(b"k", b"new", node=new)).code == Code.OK
        written_at = world.loop.time()
        await world.advance_time(1.5)
        assert first_replica(old).leading
        (reply,) = await send(follower, world.get_request(b"k", node_pb2.STALE))
        assert kv_pb2.KvAnswer.FromString(reply.body).items[0].value == b"old"
        assert reply.stale_ms / 1000 >= world.loop.time() - written_at
        await world.until(lambda: not first_replica(old).leading, "the old leader steps down", timeout_s=5)
