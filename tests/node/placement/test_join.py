"""A new node joins the cluster, and a node that lost its disk trusts no replica until it has rejoined."""

import asyncio
from copy import deepcopy
from unittest.mock import DEFAULT, AsyncMock

import pytest
import structlog

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken, DiskFull
from tenfold.node.placement.join import NOTHING_LOST, PATH, Joiner, LossRecord
from tenfold.node.storage.identity import Identity, MirroredFile
from tenfold.node.storage.memory import CrashableDisk
from tenfold.proto.gen import meta_pb2, node_pb2
from tests.node.cluster_world import CLUSTER_ID, ClusterWorld, first_replica, holds_nothing

pytestmark = pytest.mark.virtual_time

IDENTITY = Identity(CLUSTER_ID, "n1")


def replica_placed_at(epoch):
    return meta_pb2.Replica(id=9, node="n1", epoch=epoch)


async def test_the_loss_record_survives_restarts():
    disk = CrashableDisk()

    def open_record():
        return LossRecord(MirroredFile(disk.attach(), PATH), IDENTITY)

    loss = open_record()
    assert loss.epoch == NOTHING_LOST and loss.is_new(replica_placed_at(0)), "an intact log knows all that was here"
    await loss.record_loss()
    assert open_record().epoch is None and not open_record().is_new(replica_placed_at(10**6)), (
        "not known yet, so nothing is trusted"
    )
    await open_record().record_epoch(7)
    assert open_record().epoch == 7
    assert not open_record().is_new(replica_placed_at(7)) and open_record().is_new(replica_placed_at(8))
    for path in [path for path in disk.names if path.startswith(PATH)]:
        disk.flip(path, 8 * (len(disk.names[path].data) - 1))
    assert open_record().epoch is None, "a damaged record means that the epoch is unknown"


def test_log_damage_distrusts_replicas_up_to_the_persisted_epoch():
    loss = LossRecord(MirroredFile(CrashableDisk().attach(), PATH), IDENTITY)
    loss.mark_lost_up_to(5)
    assert not loss.is_new(replica_placed_at(5)) and loss.is_new(replica_placed_at(6))
    loss.mark_lost_up_to(3)
    assert not loss.is_new(replica_placed_at(5))


def others_of(world, name):
    return sorted(set(world.nodes) - {name})


async def wait_until_connected(world, node):
    await world.until(lambda: node.peers.up() == others_of(world, node.config.node), "it is let in by all")


async def restart_with_empty_disk(world, victim):
    """Crash a node, wipe its disk and start it again."""
    await world.crash(victim)
    world.wipe(victim)
    return await world.start(victim, born=victim in world.names)


async def test_a_node_stays_joining_until_it_receives_the_join_reply(monkeypatch):
    """The reply is lost, although the node is already a member and gets the map from its peers."""
    apply_reply, answered = Joiner._apply_reply, asyncio.Event()

    async def lost_answer(arrival, reply):
        if not answered.is_set():
            raise ChannelBroken("the answer was lost")
        await apply_reply(arrival, reply)

    monkeypatch.setattr(Joiner, "_apply_reply", lost_answer)
    async with ClusterWorld() as world:
        await world.fill()
        node = await world.join("n4")
        await wait_until_connected(world, node)
        leader, beats = await world.wait_for_leader(0), []
        on_heartbeat = leader.events.on_heartbeat

        def record_heartbeat(name, beat):
            if name == "n4":
                beats.append(beat)
            on_heartbeat(name, beat)

        leader.events.on_heartbeat = record_heartbeat
        await world.until(lambda: len(beats) > 10, "it is heard long enough to be up")
        assert all(beat.lost for beat in beats) and world.map().members[3].state == meta_pb2.Member.JOINING
        assert node.loss.epoch is None and node.map.epoch
        answered.set()
        await world.until(lambda: world.map().members[3].state == meta_pb2.Member.UP, "it has received the epoch")
        added = await world.move(1, "n4", world.row(1).replicas[-1].id)
        assert first_replica(node).core.replica == added


async def test_a_joining_node_waits_for_the_cluster_and_a_removed_one_is_rejected(world):
    await world.fill()
    await world.crash(*world.names)
    node = await world.join("n4")
    assert node.map.epoch == 0 and node.status().epoch == 0
    reply = await world.call(world.get_request(b"k"), node=node)
    assert reply.code == Code.MAP_BEHIND, "it knows of no shard yet"
    node = await world.restart("n4")
    for name in world.names:
        await world.start(name)
    await wait_until_connected(world, node)
    await world.check()
    await world.change(remove_member="n4")
    failure = await (await restart_with_empty_disk(world, "n4")).stopped
    assert isinstance(failure, TenfoldError) and failure.code is Code.INVALID_ARGUMENT
    assert "is removed" in failure.message


async def test_an_old_copy_of_a_disk_is_rejected_after_a_data_loss(world):
    """The copy has the same loss record as the original disk, but lacks the votes cast since."""
    await world.fill()
    for _ in range(2):
        node = await restart_with_empty_disk(world, "n3")
        await world.until(lambda node=node: node.loss.epoch is not None, "it has received the epoch")
        await wait_until_connected(world, node)
    await world.crash("n3")
    copy = deepcopy((world.disks["n3"], world.states["n3"]))
    for _ in range(2):
        await wait_until_connected(world, await world.start("n3", born=True))  # the disk itself comes back
        await world.crash("n3")
    world.disks["n3"], world.states["n3"] = copy
    with structlog.testing.capture_logs() as logs:
        node = await world.start("n3", born=True)
        outdated = node.incarnation
        await world.until(lambda: node.incarnation > outdated, "it has rejoined")
    refusals = {line["why"] for line in logs if line["event"] == "peer refused"}
    assert not node.shards.replicas and refusals == {f"incarnation: {outdated} of n3 has been superseded"}
    await world.check()


@pytest.mark.long
async def test_a_node_that_lost_its_disk_creates_no_replica_until_it_has_rejoined():
    async with ClusterWorld(nodes=4) as world:
        await world.fill()
        target = world.spare()
        await world.crash(target)
        world.wipe(target)
        await world.add(1, target, world.row(1).replicas[-1].id)  # it does not know of this, nor of what it lost
        others = others_of(world, target)
        await world.crash(*others, keep=True)
        node = await world.start(target, born=True)
        await node.map.update(world.map())
        await world.until(lambda: node.upkeep._applied_map is node.map.current, "the map is followed")
        assert holds_nothing(node) and node.loss.epoch is None
        await world.crash(target)
        node = await world.start(target, born=True)
        assert holds_nothing(node) and node.loss.epoch is None, "also after a restart"
        for name in others:
            await world.start(name)
        await world.until(lambda: node.loss.epoch is not None, "it has received the epoch")
        await world.until(lambda: 1 in node.shards.quarantined, "what was placed before that is not trusted")
        await world.check()


async def test_peers_find_a_node_whose_seeds_were_all_removed():
    """The node lost its disk, and none of the other initial members is left."""
    async with ClusterWorld(replicas=1) as world:
        await world.put(b"k", b"1")
        for name in ("n4", "n5"):
            await wait_until_connected(world, await world.join(name))
        for source, target in (("n2", "n4"), ("n3", "n5")):
            for row in world.map().shards:
                for replica in row.replicas:
                    if replica.node == source:
                        await world.move(row.id, target, replica.id)
            await world.crash(source)
            await world.change(remove_member=source)
        node = await restart_with_empty_disk(world, "n1")
        assert set(node.map.addresses()) == {"n1", "n2", "n3"}, "it knows only the initial members"
        await world.until(lambda: node.loss.epoch is not None, "it has received the epoch")
        await wait_until_connected(world, node)


async def test_the_map_of_another_cluster_is_not_adopted(world, monkeypatch):
    await world.fill(1)
    reply = node_pb2.JoinReply(map=world.map(), epoch=1)
    reply.map.cluster_id = bytes(16)
    with monkeypatch.context() as patched:
        patched.setattr(Joiner, "_request_join", AsyncMock(return_value=reply))
        node = await world.join("n4")
        await world.until(lambda: Joiner._request_join.await_count > 1, "it tries again")
        assert node.map.epoch == 0 and node.loss.epoch is None
    await wait_until_connected(world, node)


async def test_a_data_loss_is_recorded_once_the_disk_has_space(world):
    await world.fill(1)
    world.partition("n3")
    node = world.nodes["n3"]
    node.loss.record_loss = AsyncMock(wraps=node.loss.record_loss, side_effect=[DiskFull("no space"), DEFAULT])
    await node.shards.quarantine_all("the folder is an old copy")
    node = await world.restart("n3")
    assert node.loss.epoch is None and not node.shards.replicas
