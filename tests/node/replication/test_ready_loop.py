"""Tests of the ready loop: leaders apply at once, followers at the next tick, and deferred work is bounded."""

import asyncio
from contextlib import contextmanager
from dataclasses import replace

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.raft.messages import Message, MessageKind
from tenfold.node.replication import apply_scheduler
from tenfold.node.replication.apply_scheduler import BATCH_TICKS_MAX, DEFERRED_ENTRIES_MAX
from tenfold.node.replication.replica import DEFERRED_MESSAGES_MAX
from tenfold.proto.gen import kv_pb2, node_pb2
from tests.node.cluster_world import FAST, ClusterWorld, Context, first_replica

pytestmark = pytest.mark.virtual_time


@contextmanager
def no_ticks(world):
    """Suspend all ticks. They are not resumed if the test fails, because the world then ends anyway."""
    for node in world.nodes.values():
        node.ready_loop._ticked_at = world.loop.time() + 3600
    yield
    for node in world.nodes.values():
        node.ready_loop._ticked_at = world.loop.time()


async def settle_cluster(world):
    """Wait until all replicas have applied everything. Returns the leader, its first follower, and the other one."""
    await world.put(b"before", b"0")
    leader = await world.wait_for_leader()
    core, nodes = first_replica(leader).core, world.nodes

    def applied():
        return all(
            first_replica(node).core.applied_index >= core.log.last_index and not node.ready_loop.has_deferred_work
            for node in nodes.values()
        )

    await world.until(lambda: bool(core.front) and applied(), "everybody has applied it")
    front = first_replica(leader).node_of[core.front[0]]
    (other,) = set(world.names) - {leader.config.node, front}
    return leader, nodes[front], nodes[other]


async def test_a_write_is_answered_before_the_deferred_work(world):
    leader, front, other = await settle_cluster(world)
    with no_ticks(world):
        for number in range(3):
            reply = await world.put(b"key", b"%d" % number)
            assert reply.code == 0 and first_replica(leader).core.applied_index == reply.index
        assert first_replica(front).core.log.last_index == reply.index, "a quorum holds it"
        assert first_replica(other).core.log.last_index < reply.index, "the third is asked at the tick"
        assert first_replica(front).core.applied_index < reply.index, "the reply does not wait for a follower"
        assert leader.ready_loop.apply_scheduler.batch_pending, "the engine gets it at the tick"
        assert (await world.get(b"key", node=leader)).value == b"2", "reads see it nevertheless"
    await world.until(
        lambda: all(first_replica(node).core.applied_index == reply.index for node in world.nodes.values()),
        "the tick brings it everywhere",
    )
    with no_ticks(world):
        for number in range(2 * DEFERRED_ENTRIES_MAX):
            reply = await world.put(b"key", b"%d" % number)
        assert reply.index - first_replica(front).core.applied_index <= DEFERRED_ENTRIES_MAX + 1, (
            "a follower's backlog is bounded"
        )
        assert leader.ready_loop.apply_scheduler.batch_pending and front.ready_loop.has_deferred_work
        for node in (front, leader):
            node.ready_loop.stop()
            await world.until(
                lambda node=node: not node.ready_loop.has_deferred_work, "a stop leaves nothing to replay"
            )


@pytest.mark.parametrize("limit", ["keys", "bytes"])
async def test_a_large_overlay_is_written_at_once(world, monkeypatch, limit):
    leader, *_ = await settle_cluster(world)
    if limit == "keys":
        monkeypatch.setattr(apply_scheduler, "BATCH_KEYS_MAX", 40)
    else:
        leader.ready_loop.apply_scheduler._limits = replace(FAST, flush_log_bytes=1000)
    with no_ticks(world):
        for number in range(60):
            await world.put(b"%d" % number, b"value")
        assert len(leader.ready_loop.apply_scheduler._batch) < 60


async def test_a_growing_overlay_is_written_within_its_tick_limit(world):
    leader, *_ = await settle_cluster(world)
    began, size = world.loop.time(), 0
    while len(leader.ready_loop.apply_scheduler._batch) >= size:
        size = len(leader.ready_loop.apply_scheduler._batch)
        await world.put(b"%d" % size, b"value")
    ticks = (world.loop.time() - began) * 1000 / FAST.tick_ms
    assert BATCH_TICKS_MAX / 2 < ticks < BATCH_TICKS_MAX + 1


async def test_a_finished_sync_is_acknowledged_before_more_is_applied(monkeypatch):
    async with ClusterWorld(nodes=1) as world:
        await world.put(b"key", b"value")
        leader, slices = await world.wait_for_leader(), []

        class SlowLog:
            async def sync(self):
                while len(slices) < 3:
                    await asyncio.sleep(0)

        def apply_slice(started_at):
            slices.append(len(slices))
            assert len(slices) < 10, "there is always more to apply"
            return 0.0

        with no_ticks(world), monkeypatch.context() as patch:
            patch.setattr(leader.ready_loop, "_log", SlowLog())
            patch.setattr(leader.ready_loop.apply_scheduler, "_apply_slice", apply_slice)
            patch.setitem(leader.ready_loop.apply_scheduler._apply_now, first_replica(leader), None)
            await leader.ready_loop._sync()
        assert len(slices) >= 3


async def test_a_non_urgent_response_starts_no_round(world):
    leader, *_ = await settle_cluster(world)
    replica = first_replica(leader)
    core, peer = replica.core, replica.core.peers[0]
    await world.until(
        lambda: core.leadership.progress[peer].match == core.log.last_index and not (replica.dirty or replica._inbox),
        "replicated",
    )
    response = Message(
        MessageKind.HEARTBEAT_REPLY, peer, core.replica, core.term, context=core.leadership.progress[peer].acked
    )
    replica.receive(response)
    assert replica._inbox == [response] and not replica.dirty
    await world.until(lambda: not replica._inbox, "taken by the next tick")
    for _ in range(DEFERRED_MESSAGES_MAX + 1):
        assert not replica.dirty
        replica.receive(response)
    assert replica.dirty, "they are bounded"


async def test_reads_are_bounded_while_the_engine_stalls():
    async with ClusterWorld(limits=replace(FAST, reads_pending_max=10)) as world:
        await world.put(b"k", b"v")
        leader = await world.wait_for_leader()
        replica, engine = first_replica(leader), world.states[leader.config.node]
        engine.stalled = True

        async def reply_code(sub):
            request = node_pb2.CallRequest(requests=[sub], deadline_ms=100)
            return (await leader.service.call(request, Context())).replies[0].code

        while await reply_code(world.command(b"k", kv_pb2.KvOp(key=b"k"))) == 0:
            pass  # what is applied already may still be answered
        codes = set()
        for _ in range(6):
            codes |= set(await asyncio.gather(*[reply_code(world.get_request(b"k")) for _ in range(8)]))
            size = (
                len(replica.reads.queued)
                + sum(map(len, replica.reads._confirming.values()))
                + len(replica.reads._confirmed)
            )
            assert size == replica.reads.pending_count <= 10
        assert Code.OVERLOADED in codes
        engine.stalled = False
        await world.until(lambda: replica.reads.pending_count == 0, "the reads are released")
        assert (await world.get(b"k")).version > 0
