"""Locks on a whole node: how requests share log entries, lease ownership, and failover."""

from dataclasses import replace

import pytest

from tenfold.cluster.errors import Code
from tenfold.node.engines.lock import records
from tenfold.proto.gen import lock_pb2, node_pb2
from tests.node.cluster_world import FAST, ClusterWorld, Context, first_replica

pytestmark = pytest.mark.virtual_time


def lock_request(world, name, **command):
    return world.request("lock", name.encode(), lock_pb2.LockCommand(**command))


def acquire(world, name, lease, **fields):
    defaults = {"attempt": 1, "owner": f"w{lease}", "ttl_ms": 60_000, "new_lease": True}
    return lock_request(world, name, acquire=lock_pb2.LockAcquire(name=name, lease=lease, **{**defaults, **fields}))


def parse_result(reply):
    assert reply.code == Code.OK, reply
    return lock_pb2.LockResult.FromString(reply.body)


async def holders_of(world, name):
    reply = await world.call(world.request("lock", name.encode(), lock_pb2.LockQuery(get=name), mode=node_pb2.QUERY))
    return list(lock_pb2.LockAnswer.FromString(reply.body).locks[0].holders)


async def test_requests_of_one_lock_or_one_lease_do_not_share_an_entry():
    async with ClusterWorld(nodes=1) as world:
        await world.call(acquire(world, "first", 9))
        requests = [
            acquire(world, "a", 1),
            acquire(world, "b", 2),
            lock_request(world, "", renew=lock_pb2.LockRenew(lease=2, ttl_ms=1000)),
            acquire(world, "a", 3, wait_ms=5000),
            lock_request(world, "", end_lease=lock_pb2.LockEndLease(lease=1)),
            acquire(world, "c", 3, attempt=2),
            acquire(world, "d", 2, attempt=2),
        ]
        node = world.nodes["n1"]
        replies = (
            await node.service.call(node_pb2.CallRequest(requests=requests, principal="anna"), Context())
        ).replies
        assert [reply.code for reply in replies] == [Code.OK] * 7
        first_index = replies[0].index
        assert [reply.index - first_index for reply in replies] == [0, 0, 0, 1, 2, 3, 3]
        (holder,) = await holders_of(world, "a")
        assert holder.token == first_index + 2, "the end of the lease let the next one in"
        release = lock_request(world, "a", release=lock_pb2.LockRelease(name="a", lease=3, attempt=1))
        for principal, code in (("otto", Code.NOT_HOLDER), ("", Code.NOT_HOLDER), ("anna", Code.OK)):
            request = node_pb2.CallRequest(requests=[release], principal=principal)
            assert (await node.service.call(request, Context())).replies[0].code == code


@pytest.mark.long
async def test_a_failover_does_not_restart_a_lease(world):
    assert parse_result(await world.call(acquire(world, "a", 1))).granted
    for _ in range(3):
        await world.advance_time(10)
        await world.restart((await world.wait_for_leader()).config.node, keep=True)
    await world.call(acquire(world, "b", 2))
    assert (await holders_of(world, "a"))[0].remaining_ms < 35_000


@pytest.mark.long
async def test_a_received_snapshot_is_decoded_while_the_event_loop_runs(monkeypatch):
    async with ClusterWorld(limits=replace(FAST, log_entries_kept_max=4)) as world:
        leader = await world.wait_for_leader()
        name = next(name for name in world.names if name != leader.config.node)
        await world.crash(name)
        await world.advance_time(3)
        for lease in range(1, 31):
            await world.call(acquire(world, f"lock {lease}", lease))
        decode_claim = records.decode_claim
        in_this_iteration, runs = [], []

        def decode_slowly(key, record):
            world.loop.spend(0.005)
            world.loop.call_soon(in_this_iteration.clear)
            in_this_iteration.append(key)
            runs.append(len(in_this_iteration))
            return decode_claim(key, record)

        monkeypatch.setattr(records, "decode_claim", decode_slowly)
        await world.start(name)
        await world.until(lambda: world.nodes[name].snapshots.installer.installed, "the snapshot is installed")
        assert len(runs) == 30 and max(runs) <= 2
        first_replica(world.nodes[name]).applier.check_invariants()
