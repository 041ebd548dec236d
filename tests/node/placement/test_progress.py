"""Nodes that send heartbeats but get nothing done, in virtual time and with the shipped timeouts.

The situations come from consul#1212, etcd#6420 and etcd#3505.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from tenfold.chaos.selftest.sim.runtime.call import Call
from tenfold.chaos.selftest.sim.runtime.network import Connection, Network
from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.raft.state import APPEND
from tenfold.cluster.ring.shard_map import is_changing, shards_on
from tenfold.node.replication.snapshot_sender import SnapshotSender
from tenfold.node.storage.memory import MemoryFile
from tenfold.node.transport.link import Link
from tenfold.proto.gen import meta_pb2, node_pb2
from tests.node.cluster_world import ClusterWorld, Context, first_replica
from tests.refused import refused
from tests.waiting import advance_time

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]

LIMITS = replace(DEFAULT, down_after_ms=5000)
IMPATIENT = replace(LIMITS, snapshot_idle_ms=750, log_entries_kept_max=16)


@asynccontextmanager
async def idle_cluster(limits=LIMITS, **options):
    async with ClusterWorld(limits=limits, **options) as world:
        await world.fill()
        await advance_time(8)  # The preferred leaders take over, and the shards become quiescent.
        yield world, world.leader(1).config.node


def drop_full_packets(monkeypatch, is_affected):
    """TCP retransmits such a packet for ever, so nothing that follows it on its connection arrives."""
    transmit, blocked = Connection.transmit, set()

    def transmit_small(self, lane, action, data):
        if len(data) > 1400 and is_affected(lane):
            blocked.add(lane)
        if lane not in blocked:
            transmit(self, lane, action, data)

    monkeypatch.setattr(Connection, "transmit", transmit_small)


def drop_entries(monkeypatch, is_affected):
    send = Link.send

    def send_others(link, shard, messages):
        is_lossy = is_affected(link._identity.node, link.peer)
        send(
            link,
            shard,
            [message for message in messages if not (is_lossy and message.kind == APPEND and message.entries)],
        )

    monkeypatch.setattr(Link, "send", send_others)


@pytest.mark.parametrize("sides", [["sender"], ["receiver"], ["sender", "receiver"]], ids="+".join)
async def test_a_leader_that_loses_full_packets_is_replaced_before_anyone_writes(monkeypatch, sides):
    async with idle_cluster() as (world, leader):
        drop_full_packets(monkeypatch, lambda lane: any(getattr(lane, side).host == leader for side in sides))
        await world.until(lambda: world.leader(1, excluding=leader), "another node leads", timeout_s=7)
        await advance_time(20)
        assert world.leader(1).config.node != leader
        assert (await world.put(b"key", bytes(3000))).code == 0


@pytest.mark.parametrize("seed", [1, 2, 3])
async def test_a_leader_whose_entries_are_lost_gives_way_and_leads_again_later(monkeypatch, seed):
    async with idle_cluster(seed=seed) as (world, leader), world.client() as client:
        drop_entries(monkeypatch, lambda sender, _: sender == leader)
        await client.kv.put("key", "value", deadline_s=8)
        assert "did not reach a majority" in world.nodes[leader].health.trouble
        await advance_time(20)
        assert world.leader(1).config.node != leader
        monkeypatch.undo()
        await world.until(lambda: first_replica(world.nodes[leader]).leading, "it leads again", timeout_s=30)


async def test_a_leader_stays_if_the_others_are_no_majority(monkeypatch):
    async with idle_cluster() as (world, leader):
        await world.crash((await world.follower()).config.node)
        drop_entries(monkeypatch, lambda sender, _: sender == leader)
        assert (await world.put(b"key", b"value", node=world.nodes[leader])).code != 0
        assert world.nodes[leader].health.resignations == 0


async def test_a_leader_is_not_blamed_for_slow_disks_of_its_followers(monkeypatch):
    async with idle_cluster() as (world, leader):
        sync = MemoryFile.sync

        async def slow_sync(file):
            await advance_time(0 if file._medium is world.disks[leader] else 5)
            await sync(file)

        monkeypatch.setattr(MemoryFile, "sync", slow_sync)
        await world.put(b"key", b"value", node=world.nodes[leader])
        await advance_time(5)
        assert world.nodes[leader].health.resignations == 0


async def test_a_busy_leader_with_slow_links_and_one_deaf_follower_stays(monkeypatch):
    async with idle_cluster() as (world, leader):
        term = first_replica(world.nodes[leader]).core.term
        deaf = (await world.follower()).config.node
        drop_entries(monkeypatch, lambda _, receiver: receiver == deaf)
        for source in world.names:
            for target in world.names:
                world.network.link(source, target).distance_s = 0.2
        await asyncio.gather(world.fill(30), world.fill(30))
        assert first_replica(world.nodes[leader]).core.term == term
        assert not any(node.health.trouble for node in world.nodes.values())


@pytest.mark.parametrize("handshake_s", [1.5, 6])
async def test_a_node_reconnects_although_every_handshake_is_slow(monkeypatch, handshake_s):
    async with idle_cluster() as (world, leader):
        reply = Call.reply

        async def slow_reply(call, message):
            await advance_time(handshake_s if call.method.name == "Frames" else 0)
            await reply(call, message)

        monkeypatch.setattr(Call, "reply", slow_reply)
        follower = await world.follower()
        world.network.reset(leader, follower.config.node)
        await world.until(lambda: leader not in follower.peers.up(), "the link is down")
        await world.until(lambda: leader in follower.peers.up(), "the link is up", timeout_s=3 * handshake_s)


def refuse_connections(monkeypatch, address, to_hosts=None):
    connect = Network.connect

    async def connect_elsewhere(network, client, dialled, sleep):
        is_refused = dialled == address and (to_hosts is None or client.host in to_hosts)
        return await connect(network, client, "nowhere" if is_refused else dialled, sleep)

    monkeypatch.setattr(Network, "connect", connect_elsewhere)


def is_repaired_on(world, node):
    return not shards_on(world.map(), "n3") and not is_changing(world.row(1)) and 1 in shards_on(world.map(), node)


@pytest.mark.parametrize("fault", ["firewall", "firewall for new connections", "no entries"])
async def test_a_repair_passes_over_a_spare_that_gets_no_data_and_that_spare_can_be_removed(monkeypatch, fault):
    async with idle_cluster(shards=2) as (world, _):
        if fault == "firewall":
            refuse_connections(monkeypatch, world.address_for("n4"))
        await world.join("n4")
        await advance_time(3)
        if fault == "firewall for new connections":
            refuse_connections(monkeypatch, world.address_for("n4"))
        elif fault == "no entries":
            monkeypatch.setattr(world.nodes["n4"].peers.handler, "on_messages", lambda *_: None)
        await world.join("n5")
        await advance_time(3)
        await world.crash("n3")
        await world.until(lambda: is_repaired_on(world, "n5"), "the repair is done", timeout_s=35)
        await world.leader(0).service.drain(node_pb2.DrainRequest(node="n4"), Context())
        await world.until(lambda: not shards_on(world.map(), "n4"), "n4 is drained")
        await world.leader(0).service.remove(node_pb2.RemoveRequest(node="n4"), Context())
        await world.check()


async def test_a_running_member_with_files_is_not_removed_when_it_stops_replying(monkeypatch):
    async with idle_cluster() as (world, _):
        await world.join("n4")
        await advance_time(3)
        world.nodes["n4"].reports.count_files = lambda: 7
        answer = Call.answer

        def answer_others(call, message):
            if call.method.name != "Status" or message.node != "n4":
                answer(call, message)

        async def remove():
            await world.leader(0).service.remove(node_pb2.RemoveRequest(node="n4"), Context())

        monkeypatch.setattr(Call, "answer", answer_others)
        for _ in range(10):
            with refused(Code.MEMBER_BUSY, "n4"):
                await remove()
        with refused(Code.MEMBER_BUSY, "only copies"):
            await remove()
        await world.crash("n4")
        await advance_time(LIMITS.down_after_ms / 1000)
        await remove()


async def test_a_member_stays_up_while_any_other_can_connect_to_it(monkeypatch):
    async with idle_cluster() as (world, _):
        leader = world.leader(0).config.node
        other = next(name for name in world.names if name != leader)
        refuse_connections(monkeypatch, world.addresses[other], to_hosts=[leader])
        world.network.reset(leader, other)
        await advance_time(10)
        assert {member.state for member in world.map().members} == {meta_pb2.Member.UP}


async def test_a_slow_move_keeps_its_target():
    limits = replace(
        LIMITS, snapshot_bytes_per_s=500, snapshot_chunk_bytes=256, log_entries_kept_max=16, snapshot_idle_ms=4000
    )
    async with idle_cluster(limits) as (world, _):
        for number in range(30):
            await world.put(b"padding-%d" % number, world.random.randbytes(200))
        await world.join("n4")
        await world.crash("n3")
        await world.until(lambda: is_changing(world.row(1)), "the move has begun")
        began_at, learner = world.loop.time(), max(replica.id for replica in world.row(1).replicas)
        await world.until(lambda: is_repaired_on(world, "n4"), "the repair is done", timeout_s=40)
        assert world.loop.time() - began_at > 2 * limits.snapshot_idle_ms / 1000
        assert learner in {replica.id for replica in world.row(1).replicas}


async def replace_n3_with_the_only_spare(world):
    """Return how many learners the repair of shard 1 has taken."""
    for number in range(30):
        await world.put(b"padding-%d" % number, world.random.randbytes(200))
    await world.join("n4")
    first_id = world.row(1).next_replica_id
    await world.crash("n3")
    await world.until(lambda: is_repaired_on(world, "n4"), "the repair is done", timeout_s=60)
    return world.row(1).next_replica_id - first_id


async def test_a_target_is_not_blamed_for_the_rate_limit_of_its_sender():
    limits = replace(IMPATIENT, snapshot_bytes_per_s=1000, snapshot_chunk_bytes=4096)
    async with idle_cluster(limits) as (world, _):
        assert await replace_n3_with_the_only_spare(world) == 1


async def test_the_only_spare_gets_more_time_until_its_snapshot_begins(monkeypatch):
    freeze = SnapshotSender._freeze

    async def freeze_slowly(*arguments):
        await advance_time(3)
        return await freeze(*arguments)

    monkeypatch.setattr(SnapshotSender, "_freeze", freeze_slowly)
    async with idle_cluster(IMPATIENT) as (world, _):
        assert await replace_n3_with_the_only_spare(world) > 1


@pytest.mark.parametrize(("action", "node"), [("crash", "n3"), ("drain", "n3"), ("drain", "n5")])
async def test_a_rebalance_that_keeps_stalling_delays_no_repair_drain_or_removal(monkeypatch, action, node):
    async with idle_cluster(replace(LIMITS, snapshot_idle_ms=2000), nodes=4, shards=3) as (world, _):
        await world.join("n5")
        await world.until(lambda: shards_on(world.map(), "n5"), "n5 gets a replica of the metadata")
        await advance_time(5)
        monkeypatch.setattr(world.nodes["n5"].peers.handler, "on_messages", lambda *_: None)
        await world.leader(0).service.rebalance(node_pb2.RebalanceRequest(), Context())
        await world.until(
            lambda: any(row.next_replica_id > 8 for row in world.map().shards[1:]), "four stalls", timeout_s=60
        )
        if action == "crash":
            await world.crash(node)
        else:
            await world.leader(0).service.drain(node_pb2.DrainRequest(node=node), Context())
        await world.until(lambda: not shards_on(world.map(), node), "its replicas have moved", timeout_s=20)
        await (await world.wait_for_leader(0)).service.remove(node_pb2.RemoveRequest(node=node), Context())
        await world.check()
