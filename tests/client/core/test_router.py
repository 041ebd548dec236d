"""How the client chooses a node from the shard map and the leader hints."""

import asyncio

import pytest

from tenfold.client.core.router import AVOID_BROKEN_S
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.proto.gen import meta_pb2, node_pb2
from tests.client.fake_cluster import FakeCluster, Fault
from tests.client.virtual_time import advance_time
from tests.refused import refused


@pytest.mark.parametrize("others", ["down", "silent"])
@pytest.mark.parametrize("alive", ["n1", "n2", "n3"])
async def test_the_first_map_comes_from_any_node_that_answers(cluster, alive, others):
    setattr(cluster, others, {"n1", "n2", "n3"} - {alive})
    async with asyncio.timeout(0.1 if others == "down" else 5), cluster.client() as client:
        assert client.cluster_id == cluster.map.cluster_id


@pytest.mark.parametrize("frozen", ["n1", "n2", "n3"])
async def test_a_new_client_avoids_a_frozen_node_that_the_map_suspects(frozen):
    cluster = FakeCluster(shards=3)
    cluster.silent = {frozen}
    cluster.faults = lambda node, request: Fault.HANG if node == frozen else Fault.NONE
    next(member for member in cluster.map.members if member.node == frozen).state = meta_pb2.Member.SUSPECT
    for shard in (1, 2, 3):
        cluster.move_leader(shard, "n2" if frozen == "n1" else "n1")
    async with asyncio.timeout(0.4), cluster.client() as client:
        for shard in (1, 2, 3):
            await client.kv.put(cluster.key_in(shard), "v")
        assert frozen not in {client._router.any_replica(1) for _ in range(20)}


@pytest.mark.virtual_time
@pytest.mark.parametrize(("delay_s", "deadline_s"), [(2, 10), (5, 30)])
async def test_slow_nodes_get_more_time_in_each_round(delay_s, deadline_s):
    class SlowCluster(FakeCluster):
        async def watch_map(self, node, request):
            await asyncio.sleep(delay_s)
            async for shard_map in super().watch_map(node, request):
                yield shard_map

    async with SlowCluster(nodes=3).client(deadline_s=deadline_s) as client:
        assert client.cluster_id


async def test_a_hanging_node_gets_no_more_time_while_the_others_are_down(cluster):
    cluster.silent, cluster.down = {"n1"}, {"n2", "n3"}
    asyncio.get_running_loop().call_later(20, cluster.down.clear)
    async with cluster.client(deadline_s=24) as client:
        assert client.cluster_id


@pytest.mark.parametrize(("state", "advice"), [("down", "that the cluster is up$"), ("silent", "a longer deadline$")])
async def test_overload_is_suggested_only_if_every_node_has_timed_out(cluster, state, advice):
    setattr(cluster, state, {"n1", "n2", "n3"})
    with refused(Code.UNREACHABLE, advice):
        await cluster.client().start()


async def test_a_very_short_deadline_is_not_reported_as_an_unreachable_cluster(cluster):
    cluster.silent = {"n1", "n2", "n3"}
    with refused(Code.DEADLINE_PASSED, r"^no node sent the shard map within 0\.0001 s"):
        async with cluster.client(deadline_s=0.0001):
            pass


async def test_only_a_newer_map_of_the_same_cluster_is_installed(cluster, client):
    router, other = client._router, cluster.next_map()
    original, other.epoch = router.placement, 0
    router._map._install(other)
    other.epoch, other.cluster_id = 99, b"x" * 16
    with refused(Code.WRONG_CLUSTER):
        router._map._install(other)
    assert router.placement is original


async def test_a_changed_node_address_is_used(cluster, client):
    await client.kv.put("k", b"v")
    moved = cluster.next_map()
    moved.members[0].address = "elsewhere:2"
    cluster.install_map(moved)
    await client.kv.put("k", b"w")
    await cluster.wait_until(lambda: client._router.epoch == moved.epoch, "the map is followed")
    assert client._router.channel("n1").address == "elsewhere:2"


@pytest.mark.cluster(shards=1, nodes=1)
async def test_wrong_cluster_is_not_retried(client):
    await client.kv.put("k", b"v")
    client._router.cluster_id = b"y" * 16
    with refused(Code.WRONG_CLUSTER):
        await client.kv.put("k", b"w")


@pytest.mark.parametrize(
    ("failure", "until_s", "attempts_max"), [("dies", 1.5, 16), ("hangs", 3, 3), ("stops", AVOID_BROKEN_S / 2, 1)]
)
async def test_hints_do_not_lead_straight_back_to_a_failed_leader(cluster, client, failure, until_s, attempts_max):
    """Followers name the old leader until an election. The client then finds the new one within one backoff."""
    await client.kv.put("k", b"v")
    old = cluster.leaders[1]
    if failure == "dies":
        cluster.down = {old}
    elif failure == "hangs":
        cluster.faults = lambda node, request: Fault.HANG if node == old else Fault.NONE
    else:
        cluster.drain(old)
    cluster.calls.clear()
    put = asyncio.ensure_future(client.kv.put("k", b"w"))
    await advance_time(until_s)
    called_nodes = [node for node, _ in cluster.calls]
    assert 1 <= called_nodes.count(old) <= attempts_max and len(called_nodes) < 60 and not put.done()
    cluster.move_leader(1, next(node for node in ("n1", "n2", "n3") if node != old))
    async with asyncio.timeout(4 if failure == "hangs" else 0.5):
        await put


async def test_a_node_that_is_known_to_hang_costs_no_timeout(cluster, client):
    await client.kv.put("k", b"v")
    old = cluster.leaders[1]
    cluster.faults = lambda node, request: Fault.HANG if node == old else Fault.NONE
    cluster.move_leader(1, next(node for node in ("n1", "n2", "n3") if node != old))
    client._router.avoid(old, 1)
    async with asyncio.timeout(0.5):
        await client.kv.put("k", b"w")


async def test_a_node_that_hangs_costs_one_timeout_however_many_shards_it_led():
    cluster = FakeCluster(shards=2)
    cluster.leaders |= {1: "n1", 2: "n1"}
    async with cluster.client() as client:
        for shard in (1, 2):
            await client.kv.put(cluster.key_in(shard), b"v")
        cluster.faults = lambda node, request: Fault.HANG if node == "n1" else Fault.NONE
        cluster.leaders |= {1: "n2", 2: "n3"}
        await client.kv.put(cluster.key_in(1), b"w")
        await advance_time(5)
        await client.kv.put(cluster.key_in(2), b"w", deadline_s=0.1)


async def test_the_principal_is_sent_with_every_call():
    cluster = FakeCluster(shards=1)
    async with cluster.client(principal="ann") as client:
        await client.kv.put("k", b"v")
        await client.kv.get("k")
        assert {call.principal for _, call in cluster.calls} == {"ann"}
        assert {sub.mode for sub in cluster.sub_requests()} == set(node_pb2.Mode.values())
    with pytest.raises(TenfoldError, match="principal"):
        cluster.client(principal="x" * 999)


async def test_a_short_avoidance_does_not_end_a_longer_one(client):
    router = client._router
    router.avoid("n1", 10)
    router.note_error(Code.SHUTTING_DOWN, "n1")
    await advance_time(2 * AVOID_BROKEN_S)
    assert not router.note_not_leader(1, "n2", "n1"), "a hint to the avoided node is not followed"
