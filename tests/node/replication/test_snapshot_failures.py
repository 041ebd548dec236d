"""Snapshots that meet a stalled or failing state engine, a malformed stream, or a replica that no longer needs them."""

import asyncio
from copy import deepcopy
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.ports import ChannelBroken, StorageFailed
from tenfold.cluster.raft.messages import MessageKind
from tenfold.proto.gen.peer_pb2 import SnapshotChunk
from tests.node.cluster_world import first_replica
from tests.node.replication.snapshot_world import LaggingWorld, never, pause_ready_loop, slow_flush
from tests.refused import refused

pytestmark = pytest.mark.virtual_time

IDLE_TIMEOUT_S = 0.5
WORLD = partial(LaggingWorld, writes=20, snapshot_idle_ms=int(1000 * IDLE_TIMEOUT_S), snapshot_resume_ms=1000)


async def final_reply(world, header, *chunks, sender=""):
    """Offer the lagging node a stream with these chunks, by default in the leader's name."""
    node = world.nodes[world.lagging_node]
    stream = Mock(next=AsyncMock(side_effect=chunks))
    replies = node.snapshots.installer.receive(first_replica(node), sender or world.sender.config.node, header, stream)
    return [reply async for reply in replies][-1]


async def pause_before_the_switch(world):
    """Let the whole snapshot arrive. Return the receiver, and a coroutine function that lets it continue."""
    may_receive = asyncio.Event()
    node = await world.start_lagging_node({1: may_receive.wait}, received=1)
    resume = await pause_ready_loop(node)
    may_receive.set()
    await world.until(lambda: first_replica(node).installing and node.ready_loop._jobs, "the switch is queued")
    return node, resume


async def test_chunks_wait_for_a_stalled_engine(world):
    medium = world.states[world.lagging_node]
    node = await world.start_lagging_node({2: lambda: setattr(medium, "stalled", True)}, received=3)
    await world.advance_time(IDLE_TIMEOUT_S / 4)
    medium.stalled = False
    await world.installed(node)
    assert world.tap.start_chunks == [0]


async def test_the_switch_waits_for_a_stalled_engine(world):
    node, resume = await pause_before_the_switch(world)
    world.states[world.lagging_node].stalled = True
    await resume()
    await world.advance_time(IDLE_TIMEOUT_S / 2)
    assert first_replica(node).installing
    world.states[world.lagging_node].stalled = False
    await world.installed(node)
    assert world.tap.start_chunks == [0]


async def test_a_long_stall_rejects_the_snapshot_and_keeps_the_old_state(world):
    node, resume = await pause_before_the_switch(world)
    digest = first_replica(node).state.digest()
    world.states[world.lagging_node].stalled = True
    await resume()
    await world.until(lambda: world.tap.last, "the receiver gives up", timeout_s=2 * IDLE_TIMEOUT_S)
    assert not world.tap.last[0].accepted and "stalled" in world.tap.last[0].reason
    assert first_replica(node).state.digest() == digest
    world.states[world.lagging_node].stalled = False
    await world.installed(node)


async def test_the_switch_does_not_overtake_applied_changes_that_the_engine_has_refused(world, monkeypatch):
    """The stall may end between the two writes. The old changes would then be written over the snapshot's header."""
    node, resume = await pause_before_the_switch(world)
    state = first_replica(node).state
    with monkeypatch.context() as patched:
        patched.setattr(node.state, "write_batch", lambda batch: False)
        state.view("kv").put(b"unwritten", b"")
        await resume()
        await world.advance_time(IDLE_TIMEOUT_S / 4)
        assert state.applied_index < world.tap.headers[0].message.index
    await world.installed(node)


async def test_a_slow_installation_keeps_its_stream_alive(world):
    node = await world.start_lagging_node()
    flushing, may_flush = slow_flush(node)
    await flushing.wait()
    await world.advance_time(2 * IDLE_TIMEOUT_S)
    may_flush.set()
    await world.installed(node)
    assert len(world.tap.headers) == 1 and world.tap.last[0].accepted


async def test_a_snapshot_that_is_discarded_before_the_switch_is_not_installed(world):
    node, resume = await pause_before_the_switch(world)
    node.snapshots.installer.forget(first_replica(node))
    await resume()
    await world.installed(node)
    assert [reply.reason for reply in world.tap.last] == ["no longer wanted", ""]


async def test_a_snapshot_that_cannot_be_read_back_stops_the_node_before_the_switch(world):
    node = await world.start_lagging_node()
    state = first_replica(node).state
    failure = StorageFailed("bad sector")
    state.incoming_view = Mock(side_effect=failure)
    await world.until(node.stopped.done, "the node stops", timeout_s=2)
    assert node.stopped.result() is failure
    assert state.applied_index < world.tap.headers[0].message.index and not world.sender.snapshots.sent


async def test_chunks_that_cannot_be_deleted_are_removed_by_the_next_start(world):
    node = await world.start_lagging_node({3: never}, received=3)
    generation = node.snapshots.installer._incoming[1].sink.generation.to_bytes(4, "big")
    await node.state.engine.flush()
    node.state.engine.delete_range = Mock(side_effect=StorageFailed("bad sector"))
    node.snapshots.installer.forget(first_replica(node))
    assert generation in world.generations()
    world.partition(world.lagging_node)
    await world.restart(world.lagging_node)
    assert generation not in world.generations()


async def test_a_repeated_snapshot_does_not_undo_later_writes(world):
    node = await world.start_lagging_node()
    await world.installed(node)
    await world.fill(1)
    await world.installed(node)
    header = deepcopy(world.tap.headers[0])
    assert (await final_reply(world, header)).accepted, "the replica has everything in it"
    header.message.term -= 1
    assert not (await final_reply(world, header)).accepted, "its sender was deposed"
    await world.installed(node)


async def test_a_malformed_stream_changes_nothing(world):
    node = await world.start_lagging_node()
    await world.installed(node)
    header = deepcopy(world.tap.headers[0])
    header.message.index += 100
    with pytest.raises(ChannelBroken, match="received chunk 1, expected 0"):
        await final_reply(world, header, SnapshotChunk(number=1))
    rejection = await final_reply(world, header, SnapshotChunk(number=0, pairs=b"x"))
    assert not rejection.accepted and "ends inside a pair" in rejection.reason
    header.message.kind = MessageKind.APPEND
    with refused(Code.INVALID_ARGUMENT, "not a snapshot message"):
        await final_reply(world, header)
    await world.installed(node)


async def test_a_second_stream_does_not_disturb_the_one_that_is_delivering(world):
    world.limits = replace(world.limits, snapshot_idle_ms=100)  # The receiver's timeout expires before the sender's.
    may_receive = asyncio.Event()
    node = await world.start_lagging_node({3: may_receive.wait}, received=3)
    (header,) = world.tap.headers
    rejection = await final_reply(world, header, sender=world.leader_replica.node_of[world.other])
    assert not rejection.accepted and "another snapshot is being received" in rejection.reason
    rejection = await final_reply(world, header)
    assert not rejection.accepted and rejection.reason == "an earlier stream has not ended"
    may_receive.set()
    await world.installed(node)
    assert world.tap.start_chunks == [0]


async def test_a_partial_snapshot_does_not_expire_after_the_node_has_stopped(world):
    """The state engine is closed by then."""
    node = await world.start_lagging_node({3: never}, received=3)
    await world.crash(world.sender.config.node, world.leader_replica.node_of[world.other])
    await world.until(node.snapshots.installer._incoming[1].idle.is_set, "the stream ends")
    await node.stop()
    node.state.engine.delete_range = Mock()
    await world.advance_time(2 * world.limits.snapshot_resume_ms / 1000)
    node.state.engine.delete_range.assert_not_called()
