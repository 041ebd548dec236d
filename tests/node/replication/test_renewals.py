"""A flood of writes to a shard costs a bystander no lock. Its renewals have a reserve, which is bounded too."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT, KIB
from tenfold.node.replication.catch_up import CatchUpThrottle
from tenfold.proto.gen import kv_pb2, node_pb2
from tenfold.proto.gen.lock_pb2 import LockCommand
from tests.node.cluster_world import ClusterWorld, Context, first_replica

pytestmark = pytest.mark.virtual_time

LIMITS = replace(
    DEFAULT,
    driver_ms=3_600_000,
    proposals_pending_max=8,
    proposal_bytes_pending_max=16 * KIB,
    log_bytes_held_max=8 * KIB,
)
RESERVE = 2
TTL_S = 1
RENEWAL = LockCommand(renew={"lease": 1, "ttl_ms": 1000})


def put(key, size=1, **fields):
    body = kv_pb2.KvCommand(ops=[kv_pb2.KvOp(key=key, value=bytes(size))]).SerializeToString()
    return node_pb2.SubRequest(capability="kv", shard=1, mode=node_pb2.COMMAND, body=body, **fields)


def lock_request(command, **fields):
    body = command.SerializeToString()
    return node_pb2.SubRequest(capability="lock", shard=1, mode=node_pb2.COMMAND, body=body, **fields)


async def open_session(world):
    return (await world.call(node_pb2.SubRequest(shard=1, capability="kv", mode=node_pb2.OPEN_SESSION))).session


async def send(world, *requests):
    reply = await world.leader(1).service.call(node_pb2.CallRequest(requests=requests), Context())
    return reply.replies


async def refusals(world, *requests):
    return [reply.code == Code.OVERLOADED for reply in await send(world, *requests)]


@asynccontextmanager
async def stalled_flood(world, monkeypatch, size):
    """Fill the shard's queue with puts that wait for a follower to catch up. They must all complete afterwards."""
    with monkeypatch.context() as patch:
        patch.setattr(CatchUpThrottle, "credit", 0)
        flood = asyncio.ensure_future(send(world, *(put(b"%d" % number, size) for number in range(20))))
        await world.until(lambda: first_replica(world.leader(1)).refused_writes, "the queue is full")
        yield
        assert not flood.done(), "only renewals overtake"
    first_replica(world.leader(1)).mark_dirty()
    assert {reply.code for reply in await flood} == {Code.OK, Code.OVERLOADED}


@pytest.mark.parametrize("size", [1, 4 * KIB - 80], ids=["count", "bytes"])
async def test_a_lock_outlasts_a_full_queue_of_writes_that_wait_for_a_follower(monkeypatch, size):
    async with ClusterWorld(nodes=1, limits=LIMITS) as world, world.client() as client:
        held = await client.lock.acquire("leader", ttl=TTL_S)
        async with stalled_flood(world, monkeypatch, size):
            await world.advance_time(2 * TTL_S)
            assert not held.lost_reason
            await client.lock.renew(held)
        assert first_replica(world.leader(1)).proposals.pending_bytes == 0


async def test_only_renewals_use_the_reserve_and_only_up_to_its_bound():
    mixed = LockCommand(join={"renewals": [RENEWAL.renew], "releases": [{"name": "other", "lease": 1}]})
    async with ClusterWorld(nodes=1, limits=LIMITS) as world:
        await world.put(b"warm", b"up")
        puts = [put(b"%d" % number) for number in range(LIMITS.proposals_pending_max)]
        beyond = [put(b"more"), lock_request(mixed), *[lock_request(RENEWAL)] * (RESERVE + 1)]
        refused = await refusals(world, *puts, *beyond)
        assert refused == [*[False] * len(puts), True, True, *[False] * RESERVE, True]


async def test_only_a_renewal_overtakes_a_refused_write_of_its_call():
    async with ClusterWorld(nodes=1, limits=LIMITS) as world:
        await world.put(b"warm", b"up")
        session = await open_session(world)
        sizes = enumerate([10 * KIB, 10 * KIB, 1], start=1)
        puts = [put(b"key", size, session=session, sequence=sequence) for sequence, size in sizes]
        assert await refusals(world, *puts, lock_request(RENEWAL)) == [False, True, True, False]


async def test_the_writes_that_a_renewal_of_their_session_overtakes_apply_once_and_in_order(monkeypatch):
    async with ClusterWorld(nodes=1, limits=LIMITS) as world, world.client() as client:
        await world.put(b"warm", b"up")
        session = await open_session(world)
        first, second = (put(b"key", size=sequence, session=session, sequence=sequence) for sequence in (1, 2))
        renewal = lock_request(RENEWAL, session=session, sequence=3)
        replica = first_replica(world.leader(1))
        with monkeypatch.context() as patch:
            patch.setattr(CatchUpThrottle, "credit", 0)
            call = asyncio.ensure_future(send(world, first, second, renewal, first, renewal))
            await world.until(lambda: replica.applier.sessions.has_result(session, 3), "the renewal is applied")
            (late_copy,) = await send(world, renewal)
        replica.mark_dirty()
        first_at, second_at, renewed_at, *copies_at = (reply.index for reply in await call)
        assert 0 < renewed_at < first_at < second_at
        assert [*copies_at, late_copy.index] == [first_at, renewed_at, renewed_at]
        assert (await client.kv.get("key")).value == bytes(2)


async def test_a_write_that_its_client_has_abandoned_is_not_applied_after_a_renewal_that_says_so(monkeypatch):
    async with ClusterWorld(nodes=1, limits=LIMITS) as world, world.client() as client:
        await world.put(b"warm", b"up")
        session = await open_session(world)
        renewal = lock_request(RENEWAL, session=session, sequence=2, low_water=1)
        replica = first_replica(world.leader(1))
        with monkeypatch.context() as patch:
            patch.setattr(CatchUpThrottle, "credit", 0)
            call = asyncio.ensure_future(send(world, put(b"key", session=session, sequence=1), renewal))
            await world.until(lambda: replica.applier.sessions.has_result(session, 2), "the renewal is applied")
        replica.mark_dirty()
        assert (await call)[0].code == Code.SESSION_EXPIRED
        assert await client.kv.get("key") is None
