"""Shard moves cause no errors. Their cost is measured in calls and in milliseconds of virtual time."""

import asyncio
import random

import pytest

from tenfold.client.core.shard_map import Placement
from tenfold.cluster.errors import Code
from tenfold.cluster.ports import ChannelBroken
from tenfold.proto.gen import meta_pb2, node_pb2
from tests.client.fake_cluster import FakeCluster
from tests.client.virtual_time import advance_time

NODES = ("n1", "n2", "n3", "n4")
VOTER = meta_pb2.Replica.VOTER
LEARNER = meta_pb2.Replica.LEARNER
LEAVING = meta_pb2.Replica.LEAVING


def set_replicas(shard_map, shard, rows):
    """Give the shard these (node, stage) replicas. A node that already has a replica keeps its replica ID."""
    row = shard_map.shards[shard]
    ids = {replica.node: replica.id for replica in row.replicas}
    del row.replicas[:]
    for node, stage in rows:
        if node not in ids:
            ids[node] = row.next_replica_id
            row.next_replica_id += 1
        row.replicas.add(id=ids[node], node=node, stage=stage, epoch=shard_map.epoch)
    row.version += 1


def voters(*nodes):
    return [(node, VOTER) for node in nodes]


def four_node_cluster(shards=1):
    """Return a cluster of four nodes in which every shard is on the first three and led by n1."""
    cluster = FakeCluster(shards=shards, nodes=4)
    for shard in range(1, shards + 1):
        set_replicas(cluster.map, shard, voters("n1", "n2", "n3"))
        cluster.leaders[shard] = "n1"
    return cluster


async def move_shard(cluster, shard):
    """Move the shard to the node that lacks it, as leader. Two nodes get the new map at once, the rest in 5 ms."""
    holders = [replica.node for replica in cluster.map.shards[shard].replicas]
    newcomer = next(node for node in NODES if node not in holders)
    newer = cluster.next_map()
    set_replicas(newer, shard, voters(newcomer, *holders[:2]))
    cluster.install_map(newer, behind=[node for node in NODES if node not in (holders[0], holders[2])])
    cluster.move_leader(shard, newcomer)
    await advance_time(0.005)
    cluster.catch_up(*NODES)


@pytest.fixture
def cluster():
    return four_node_cluster()


async def measure_put(cluster, client, key="k"):
    """Return the number of calls and the milliseconds that one put takes."""
    calls, start = len(cluster.calls), asyncio.get_running_loop().time()
    await client.kv.put(key, b"v")
    return len(cluster.calls) - calls, 1000 * (asyncio.get_running_loop().time() - start)


@pytest.mark.parametrize(
    ("rows", "candidates"),
    [
        ([("n4", LEARNER), *voters("n2", "n1"), ("n3", LEAVING)], ["n2", "n1", "n3"]),
        ([("n3", LEAVING), *voters("n2"), ("n3", LEARNER)], ["n2", "n3"]),
        ([("n1", LEAVING), ("n4", LEARNER)], ["n1"]),
        ([("n4", LEARNER)], ["n4"]),
    ],
)
def test_leader_candidates_are_voters_then_leaving_replicas_and_learners_only_as_a_last_resort(rows, candidates):
    shard_map = four_node_cluster().map
    set_replicas(shard_map, 1, rows)
    assert Placement(shard_map).candidates[1] == candidates


async def test_stale_reads_use_a_leaving_replica_only_if_no_voter_answers(cluster):
    set_replicas(cluster.map, 1, [("n4", LEARNER), ("n3", LEAVING), *voters("n1", "n2")])
    for seed in range(12):
        async with cluster.client(random=random.Random(seed)) as client:
            await client.kv.get("k", consistency="stale")
    assert {node for node, _ in cluster.calls} == {"n1", "n2"}
    async with cluster.client() as client:
        cluster.down = {"n1", "n2"}
        assert await client.kv.get("k", consistency="stale") is None and cluster.calls[-1][0] == "n3"


async def test_a_hint_to_a_member_outside_the_shard_is_followed_at_once(cluster, client):
    """The Raft group is ahead of every map: no map lists its new leader yet."""
    await client.kv.put("k", b"v")
    cluster._placement_error = lambda node, shard, version: None
    cluster.move_leader(1, "n4")
    calls, milliseconds = await measure_put(cluster, client)
    assert calls == 2 and milliseconds < 3
    assert cluster.map_requests[-1][0] == "n1", "the map is fetched from the node that gave the hint"
    assert await measure_put(cluster, client) == (1, pytest.approx(1, abs=0.1))


async def test_a_hint_to_a_new_member_costs_one_map_fetch(cluster, client):
    await client.kv.put("k", b"v")
    newer = cluster.next_map()
    newer.members.add(node="n5", address="host5:1")
    set_replicas(newer, 1, [*voters("n2", "n3"), ("n5", VOTER), ("n1", LEAVING)])
    cluster.install_map(newer, behind=["n2", "n3", "n4"])
    cluster.move_leader(1, "n5")
    calls, milliseconds = await measure_put(cluster, client)
    assert calls <= 4 and milliseconds < 15
    assert cluster.calls[-1][0] == "n5"


@pytest.mark.parametrize("reports_epoch", [True, False])
async def test_a_moved_shard_costs_one_map_fetch_and_no_long_backoff(cluster, client, reports_epoch):
    cluster.reports_epoch = reports_epoch
    await client.kv.put("k", b"v")
    for target in ("n4", "n1") * 10:
        newer = cluster.next_map()
        set_replicas(newer, 1, voters(target, "n2", "n3"))
        cluster.install_map(newer, behind=["n2", "n3"])
        cluster.leaders[1] = target
        calls, milliseconds = await measure_put(cluster, client)
        assert calls <= 3 and milliseconds < 5
        assert client._router.epoch == newer.epoch
        cluster.catch_up("n1", "n2", "n3", "n4")
    assert client._batcher._queues[1, False, False, ""].breaker._failures == 0


async def test_a_node_with_an_outdated_map_is_skipped(cluster, client):
    """The newest map lists n4 first, but n4 has not received that map, and n1 is still the leader."""
    await client.kv.put("k", b"v")
    newer = cluster.next_map()
    set_replicas(newer, 1, voters("n4", "n1", "n2"))
    cluster.install_map(newer, behind=["n4"])
    await cluster.wait_until(lambda: client._router.epoch == newer.epoch, "the client has the new map")
    client._router.leaders[1] = "n4"
    calls, milliseconds = await measure_put(cluster, client)
    assert calls == 2 and milliseconds < 20
    assert [node for node, _ in cluster.calls[-2:]] == ["n4", "n1"]


@pytest.mark.long
async def test_a_burst_of_moves_starves_no_caller_and_fetches_few_maps():
    cluster, latencies, moves = four_node_cluster(shards=4), [], 140
    loop = asyncio.get_running_loop()

    async def increment_until_done(client, key):
        while not moves_done:
            start = loop.time()
            await client.kv.increment(key)
            latencies.append(loop.time() - start)

    async with cluster.client() as client:
        moves_done, keys = False, [cluster.key_in(shard) for shard in range(1, 5)]
        callers = [asyncio.ensure_future(increment_until_done(client, key)) for key in keys]
        for number in range(moves):
            await move_shard(cluster, 1 + number % 4)
        moves_done = True
        await asyncio.gather(*callers)
        assert sum(int(cluster.value(key)) for key in keys) == len(latencies), "each increment was applied once"
        assert max(latencies) < 0.1 and sorted(latencies)[int(0.99 * len(latencies))] < 0.025
        assert len(cluster.map_requests) < 2 * moves


async def test_a_hanging_map_watch_is_replaced_when_fetches_overtake_it(cluster):
    """The first node that is watched sends one map and then nothing."""
    watch_map = cluster.watch_map

    async def watch_map_then_hang(node, request):
        async for shard_map in watch_map(node, request):
            yield shard_map
            if node == cluster.map_requests[0][0]:
                await asyncio.Event().wait()

    cluster.watch_map = watch_map_then_hang
    async with cluster.client() as client:
        for _ in range(40):
            cluster.install_map(cluster.next_map())
            await client.kv.put("k", b"v")
            await advance_time(0.1)
        cluster.install_map(cluster.next_map())  # No call follows, so only the watch can deliver this map.
        await cluster.wait_until(lambda: client._router.epoch == cluster.map.epoch, "the client has the new map")


async def test_a_removed_node_is_disconnected_and_no_longer_used(cluster, client):
    await client.kv.put("k", b"v")
    assert await client.kv.get("k", consistency="stale") is not None
    client._batcher._queues[1, True, False, ""].stale_node = "n1"
    newer = cluster.next_map()
    del newer.members[0]
    for shard in newer.shards:
        set_replicas(newer, shard.id, voters("n2", "n3", "n4"))
    writing = asyncio.ensure_future(client.kv.put("k", b"w"))  # on its way to n1 while n1 leaves
    cluster.install_map(newer)
    cluster.down = {"n1"}
    cluster.move_leader(1, "n4")
    await writing
    await cluster.wait_until(lambda: client._router.epoch == newer.epoch, "the client has the new map")
    cluster.calls.clear()
    for _ in range(20):
        await client.kv.get("k", consistency="stale")
        await client.kv.put("k", b"x")
    assert "n1" not in {node for node, _ in cluster.calls}
    assert cluster.closed == ["host1:1"]
    with pytest.raises(ChannelBroken, match="n1 has left", check=lambda broken: not broken.sent):
        client._router.channel("n1")


async def test_a_stale_read_switches_away_from_a_quarantined_replica(cluster, client):
    await client.kv.put("k", b"v")
    await client.kv.get("k", consistency="stale")
    queue = client._batcher._queues[1, True, False, ""]
    for _ in range(20):
        bad = queue.target
        cluster.refuse = lambda node, sub, bad=bad: node_pb2.SubReply(code=Code.QUARANTINED) if node == bad else None
        cluster.calls.clear()
        assert await client.kv.get("k", consistency="stale") is not None
        assert len(cluster.calls) == 2
