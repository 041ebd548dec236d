"""Tests of sending snapshots: the concurrency limit, releasing frozen states, and keeping the log for a follower."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.ports import ChannelBroken, StorageFailed
from tenfold.cluster.raft.messages import Message, MessageKind
from tenfold.cluster.types import META_SHARD
from tenfold.node.storage.snapshot import SnapshotSource
from tenfold.node.storage.view import SnapshotSink
from tenfold.proto.gen.meta_pb2 import SetRebalancing
from tests.node.cluster_world import ClusterWorld, first_replica
from tests.node.replication.snapshot_world import (
    SHORT_LOGS,
    FreezeCounter,
    LaggingWorld,
    ReceiverTap,
    never,
    pause_ready_loop,
)
from tests.refused import refused

pytestmark = pytest.mark.virtual_time

WORLD = LaggingWorld


def snapshot_request(world):
    """Build the message with which the leader's core asks for a snapshot."""
    core = world.leader_replica.core
    return Message(MessageKind.SNAPSHOT, core.replica, world.lagging_id, core.term)


@pytest.mark.long
async def test_concurrent_transfers_are_limited():
    async with ClusterWorld(shards=3, limits=replace(SHORT_LOGS, snapshots_sending_max=1)) as world:
        lagging_node = world.names[-1]
        await world.crash(lagging_node, keep=True)
        await world.fill(240)
        leaders = {node.config.node: node for node in [await world.wait_for_leader(shard) for shard in (1, 2, 3)]}
        frozen = [FreezeCounter(node) for node in leaders.values()]
        node = await world.start(lagging_node)
        tap = ReceiverTap(node)
        await world.until(lambda: node.snapshots.installer.installed == 3, "all are installed")
        assert {header.message.shard for header in tap.headers} == {1, 2, 3}
        assert sum(counter.total for counter in frozen) == 3 and len(frozen) < 3, "one node had to send two"
        await world.until(lambda: not any(counter.open for counter in frozen), "let go")
        assert all(counter.max_open == 1 for counter in frozen), "one after the other"


@pytest.mark.parametrize("how", ["stops", "is abandoned", "is deposed", "follower goes"])
async def test_the_frozen_state_is_released_when_the_transfer_ends(world, how):
    await world.start_lagging_node({7: never}, received=7)
    assert world.frozen.open == 1
    if how == "stops":
        await world.sender.stop()
    elif how == "is abandoned":
        await world.sender.abandon()
    else:
        if how == "is deposed":
            world.depose()
            await world.wait_for_leader(excluding=world.sender.config.node)
        await world.crash(world.lagging_node, keep=True)
        world.leader_replica.core._progress.pop(world.lagging_id, None)
        await world.until(lambda: world.frozen.open == 0, "let go")
    assert world.frozen.open == 0


async def test_dropping_the_follower_from_the_map_only_ends_its_transfer(world):
    snapshots, begun = world.sender.snapshots, asyncio.Event()
    send = snapshots.send

    def send_and_drop(replica, message):
        send(replica, message)
        replica.node_of = {peer: node for peer, node in replica.node_of.items() if node != world.lagging_node}
        begun.set()

    snapshots.send = send_and_drop
    await world.start(world.lagging_node)
    await begun.wait()
    await world.until(lambda: snapshots._slots.unfinished == snapshots._slots.active == 0, "given up")
    assert not world.sender.stopped.done() and (await world.put(b"k0", b"last")).code == 0


async def test_a_cancelled_freeze_or_a_deposed_leader_freezes_nothing(world):
    message, resume = snapshot_request(world), await pause_ready_loop(world.sender)
    freezing = asyncio.ensure_future(world.sender.snapshots._freeze(world.leader_replica, message))
    await world.until(lambda: bool(world.sender.ready_loop._jobs), "it waits for its turn")
    freezing.cancel()
    await asyncio.gather(freezing, return_exceptions=True)
    await resume()
    world.depose()
    await world.wait_for_leader(excluding=world.sender.config.node)
    with refused(Code.NOT_LEADER):  # else it would send in its successor's name
        await world.sender.snapshots._freeze(world.leader_replica, message)
    assert not world.frozen.total


@pytest.mark.long
async def test_a_later_request_replaces_an_earlier_transfer():
    """A receiver accepts one stream at a time, so two transfers would interrupt each other forever."""
    async with LaggingWorld(writes=200, snapshot_bytes_per_s=32 * 1024) as world:
        node = await world.start_lagging_node(received=4)
        snapshots = world.sender.snapshots
        snapshots.send(world.leader_replica, snapshot_request(world))
        await world.installed(node)
        await world.until(lambda: snapshots._slots.unfinished == 0, "both are over")
        assert len({header.id for header in world.tap.headers}) == len(world.tap.headers) == 2
        assert snapshots.sent == 1 and not snapshots._requests


async def test_entries_written_during_a_transfer_stay_in_the_log(world):
    """Otherwise the follower would need one snapshot after another."""
    await world.start_lagging_node({7: never}, received=7)
    core = world.leader_replica.core
    frozen_at = core.leadership.progress[world.lagging_id].snapshot
    await world.fill(5 * SHORT_LOGS.log_entries_kept_max)
    assert core.log.base_index <= frozen_at


@pytest.mark.parametrize(("step", "sends"), [((SnapshotSource, "read"), True), ((SnapshotSink, "add"), False)])
async def test_a_storage_failure_during_a_transfer_stops_that_node(monkeypatch, step, sends):
    """This holds for the sender and for the receiver. The other node keeps running."""

    async def fail(*_):
        raise StorageFailed("bad sector")

    monkeypatch.setattr(*step, fail)
    async with LaggingWorld() as world:
        node = await world.start(world.lagging_node)
        failing, other = (world.sender, node) if sends else (node, world.sender)
        error = await failing.stopped
        assert isinstance(error, StorageFailed) and str(error) == "bad sector"
        assert not other.stopped.done() and node.snapshots.installer.installed == 0


@pytest.mark.long
async def test_a_new_replica_that_missed_its_first_probe_does_not_wait_for_a_heartbeat():
    limits = replace(SHORT_LOGS, heartbeat_ticks=9)
    async with ClusterWorld(nodes=4, limits=limits) as world:
        await world.fill(12)
        core = first_replica(await world.wait_for_leader()).core
        name = world.spare()
        node = world.nodes[name]
        apply_map, may_apply = node.shards.follow, asyncio.Event()

        async def apply_late(shard_map):
            await may_apply.wait()
            await apply_map(shard_map)

        node.shards.follow = apply_late
        await world.add(1, name)
        await world.until(lambda: core.configuration.learners, "the leader probes the learner")
        await world.advance_time(limits.tick_ms / 1000)
        tap = ReceiverTap(node)
        may_apply.set()
        await world.until(lambda: tap.headers, "the snapshot begins", timeout_s=3 * limits.tick_ms / 1000)


async def test_a_stalled_engine_or_a_removed_replica_is_not_frozen(world):
    """A stalled engine lacks applied writes, which a snapshot with the applied index would lose."""
    medium = world.states[world.sender.config.node]
    assert (await world.put(b"k0", b"only in the batch")).code == 0
    medium.stalled = True
    with refused(Code.OVERLOADED, "stalled"):
        await world.sender.snapshots._freeze(world.leader_replica, snapshot_request(world))
    medium.stalled = False
    world.sender.ready_loop.remove(world.leader_replica)
    with refused(Code.WRONG_SHARD, "no longer here"):
        await world.sender.snapshots._freeze(world.leader_replica, snapshot_request(world))
    assert not world.frozen.total


async def test_a_freeze_that_is_cancelled_just_after_it_ran_is_released(world):
    async def cancel():
        freezing.cancel()

    resume = await pause_ready_loop(world.sender)
    freezing = asyncio.ensure_future(world.sender.snapshots._freeze(world.leader_replica, snapshot_request(world)))
    await asyncio.gather(world.sender.ready_loop.run_between_rounds(cancel), resume())
    assert freezing.cancelled() and (world.frozen.total, world.frozen.open) == (1, 0)


async def test_a_transfer_without_progress_is_given_up_and_requested_again(monkeypatch):
    async with LaggingWorld(writes=20, snapshot_resume_ms=300) as world:
        with monkeypatch.context() as patched:
            patched.setattr(world.sender.peers, "send_snapshot", AsyncMock(side_effect=ChannelBroken("reset")))
            node = await world.start_lagging_node()
            await world.until(lambda: world.frozen.total == 2, "a second transfer begins", timeout_s=2)
        await world.installed(node)
        assert world.frozen.max_open == 1


async def test_a_request_that_finds_no_free_slot_is_repeated(world):
    world.sender.snapshots._slots.active = world.limits.snapshots_sending_max
    node = await world.start_lagging_node()
    await world.advance_time(1)
    assert not world.frozen.total
    world.sender.snapshots._slots.active = 0
    await world.installed(node)


async def test_a_snapshot_without_which_the_shard_has_no_majority_waits_for_no_other(world):
    world.sender.snapshots._slots.active = world.limits.snapshots_sending_max
    node = await world.start_lagging_node()
    await world.crash(world.leader_replica.node_of[world.other], keep=True)
    await world.installed(node)
    assert (await world.put(b"k0", b"second")).code == 0


async def test_a_snapshot_of_the_metadata_shard_waits_for_no_other():
    async with ClusterWorld(limits=replace(SHORT_LOGS, log_entries_kept_max=2)) as world:
        sender = await world.wait_for_leader(META_SHARD)
        lagging_node = next(name for name in world.names if name != sender.config.node)
        await world.crash(lagging_node, keep=True)
        replica = sender.shards.replicas[META_SHARD]
        behind = replica.core.log.last_index
        while replica.core.log.base_index <= behind:
            await world.change(set_rebalancing=SetRebalancing())
        sender.snapshots._slots.active = world.limits.snapshots_sending_max
        tap = ReceiverTap(node := await world.start(lagging_node))
        await world.until(lambda: node.snapshots.installer.installed, "a snapshot is installed")
        assert META_SHARD in {header.message.shard for header in tap.headers}


async def test_the_status_shows_how_much_of_a_snapshot_has_arrived(world):
    resume = asyncio.Event()
    node = await world.start_lagging_node({7: resume.wait}, received=7)
    await world.advance_time(0.01)
    assert 6 * 256 < node.shards.status()[1].snapshot_bytes <= 7 * world.limits.snapshot_chunk_bytes
    resume.set()
    await world.installed(node)
    assert node.shards.status()[1].snapshot_bytes == 0


async def test_a_transfer_that_has_not_begun_when_the_sender_closes_freezes_nothing(world):
    world.sender.snapshots.send(world.leader_replica, snapshot_request(world))
    await world.sender.snapshots.close()
    await world.advance_time(0.1)
    assert not world.frozen.total
