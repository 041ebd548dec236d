"""Dropping a replica fails its waiting requests, and the next start finishes a drop that a crash interrupted."""

import asyncio

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.raft.messages import Entry
from tenfold.cluster.types import EntryKind
from tenfold.node.placement.cluster_map import PATH as MAP_PATH
from tenfold.node.replication.tickets import Latch, Read
from tenfold.node.storage.identity import Identity, MirroredFile
from tenfold.node.storage.view import NodeState
from tenfold.proto.gen import meta_pb2, node_pb2
from tests.node.cluster_world import CLUSTER_ID, ClusterWorld, Context, first_replica, holds_nothing

pytestmark = pytest.mark.virtual_time


async def do_nothing():
    return None


def map_without(node):
    """Return a newer map in which the node has no replica of shard 1."""
    newer = meta_pb2.ShardMap.FromString(node.map.current.SerializeToString())
    newer.epoch += 1
    row = newer.shards[1]
    row.version += 1
    remaining = [replica for replica in row.replicas if replica.node != node.config.node]
    del row.replicas[:]
    row.replicas.extend(remaining)
    return newer


async def test_dropping_a_replica_fails_its_waiting_requests(world):
    """A partitioned leader accepts requests that it cannot commit, and then a new map takes the shard away."""
    await world.put(b"k", b"1")
    node = await world.wait_for_leader()
    replica = first_replica(node)
    watch = node.service.watch(node_pb2.WatchRequest(shard=1, shard_version=1, from_now=True), Context())
    assert (await anext(watch)).code == 0
    watching = asyncio.ensure_future(anext(watch))
    world.partition(node.config.node)
    last = replica.core.log.last_index
    write = asyncio.ensure_future(world.put(b"k", b"2", node=node))
    await world.until(lambda: replica.core.log.last_index > last, "it is in the leader's log")
    read = asyncio.ensure_future(world.call(world.get_request(b"k"), node=node))
    await world.until(lambda: replica.reads.pending_count > 0, "the read waits")
    closed = []
    node.shards.on_closed.append(closed.append)
    await node.shards.follow(map_without(node))
    assert closed == [replica] and holds_nothing(node)
    assert [(await request).code for request in (write, read, watching)] == [
        Code.UNKNOWN_OUTCOME,
        Code.NOT_LEADER,
        Code.NOT_LEADER,
    ]
    for late in (replica.read, replica.lease_read):
        ticket = Read(Latch(), "kv", None)
        late(ticket)
        assert ticket.outcome is not None and ticket.outcome.code == Code.NOT_LEADER
    replica.core.propose([Entry(0, 0, EntryKind.EMPTY, b"")])
    replica.mark_dirty()
    for _ in range(2):
        await node.ready_loop.run_between_rounds(do_nothing)
    assert not node.stopped.done(), "the dropped replica must not write to the log"
    assert (await world.call(world.get_request(b"k"), node=node)).code == Code.WRONG_SHARD


async def test_start_up_drops_a_replica_that_the_persisted_map_removed(world):
    """A crash came between the map's write and the drop."""
    await world.fill()
    node = await world.follower()
    victim = node.config.node
    await node.upkeep.flush_now()
    await world.crash(victim)
    map_file = MirroredFile(world.disks[victim].attach(), MAP_PATH)
    await map_file.write(Identity(CLUSTER_ID, victim), map_without(node).SerializeToString())
    await world.start(victim)
    for _ in range(3):  # The replica stays gone, and the node starts normally.
        assert holds_nothing(world.nodes[victim]) and world.nodes[victim].shards.replica_of(0)
        await world.restart(victim)


async def test_start_up_deletes_state_that_has_no_log(world):
    """The log's record of the drop was durable, the state's deletion was not."""
    await world.fill()
    node = await world.follower()
    victim = node.config.node
    await world.until(lambda: not node.ready_loop.apply_scheduler.batch_pending, "the engine has it")
    await node.upkeep.flush_now()
    node.state.engine.flush = do_nothing
    await node.map.update(map_without(node))
    await world.until(lambda: holds_nothing(node), "dropped")
    await world.crash(victim)
    assert 1 in NodeState(world.states[victim].attach()).shards(), "the crash brought it back"
    assert holds_nothing(await world.start(victim))


def flip(disk, prefix, pattern=b""):
    """Flip a bit in each file whose name starts with `prefix`: in `pattern` if given, else in the last byte."""
    for path in [path for path in disk.names if path.startswith(prefix) and pattern in disk.names[path].data]:
        data = disk.names[path].data
        disk.flip(path, 8 * (data.index(pattern) if pattern else len(data) - 1))


async def test_a_damaged_map_drops_no_replica():
    """The first map does not list a replica that was added later. It stays, and the peers supply the newer map."""
    async with ClusterWorld(nodes=4) as world:
        await world.fill()
        target, opened = world.spare(), []
        world.nodes[target].shards.on_opened.append(lambda replica: opened.append(replica.core.applied_index))
        added, epoch = await world.move(1, target, world.row(1).replicas[-1].id), world.map().epoch
        assert opened == [0], "on_opened runs before the replica applies anything"
        await world.crash(target)
        flip(world.disks[target], MAP_PATH)
        node = await world.start(target)
        assert node.map.damaged and node.shards.replica_of(1) == added
        await world.until(lambda: node.map.epoch >= epoch, "the map is learnt again")
        await world.until(lambda: first_replica(node).node_of.get(added) == target, "it is followed")
        assert node.shards.replica_of(1) == added and not node.shards.quarantined
        await world.check()
