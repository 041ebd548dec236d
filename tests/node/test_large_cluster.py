"""Whole nodes in a cluster with many nodes or shards, in virtual time."""

from dataclasses import replace

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ring.shard_map import first_map
from tenfold.node.placement import staggered_start
from tenfold.node.transport.distant_peers import FEATURE_HEARTBEAT_PAUSES, Contacts, find_distant_peers
from tests.node.cluster_world import CLUSTER_ID, ClusterWorld

NODES = 16
PAUSE_S = 1.5
LIMITS = replace(DEFAULT, driver_ms=3_600_000)


def map_of(nodes, shards):
    return first_map(CLUSTER_ID, [(f"n{number}", f"host:{number}", "") for number in range(nodes)], shards, 3, 64)


def test_only_nodes_of_a_large_cluster_that_share_no_shard_are_distant():
    assert not any(find_distant_peers(map_of(9, 1), f"n{number}") for number in range(9))
    shard_map = map_of(30, 12)
    distant = {member.node: find_distant_peers(shard_map, member.node) for member in shard_map.members}
    assert sum(map(len, distant.values())) > 30 * 29 / 2
    assert all(node in distant[peer] for node, peers in distant.items() for peer in peers)
    for row in shard_map.shards:
        holders = {replica.node for replica in row.replicas}
        assert not any(distant[node] & holders for node in holders)


def test_a_pausing_peer_counts_as_heard_only_while_another_is_and_until_its_pause_ends():
    contacts = Contacts()
    contacts.record("far", 10.0)
    contacts.record_pause("far", 5000)
    assert contacts.last_at("far") == 10.0
    contacts.record("near", 13.0)
    assert contacts.last_at("far") == 13.0
    contacts.record("near", 19.0)
    assert contacts.last_at("far") == 15.0


async def connected(world):
    nodes = world.nodes.values()
    await world.until(lambda: all(len(node.peers.up()) == NODES - 1 for node in nodes), "all links are up")
    await world.advance_time(4)


def silent_peers(node):
    now = node.ports.clock.monotonic()
    return {peer for peer in node.peers.members() if now - node.peers.last_contact_at(peer) >= 1}


def distant_pair(world):
    return next((name, min(far)) for name in world.names if (far := find_distant_peers(world.map(), name)))


@pytest.mark.long
@pytest.mark.virtual_time
async def test_distant_peers_get_few_heartbeats_and_still_notice_failures():
    async with ClusterWorld(nodes=NODES, shards=2, limits=LIMITS) as world:
        await connected(world)
        name, far = distant_pair(world)
        link = world.nodes[far].peers._links[name]
        frames_before = link.frames_sent
        for _ in range(30):
            await world.advance_time(0.2)
            assert not any(map(silent_peers, world.nodes.values()))
        assert link.frames_sent - frames_before <= 6 / PAUSE_S + 1

        world.partition(far)
        await world.advance_time(1.1)
        assert len(silent_peers(world.nodes[far])) == NODES - 1, "its own isolation is noticed without delay"
        await world.advance_time(PAUSE_S)
        assert silent_peers(world.nodes[name]) == {far}
        await world.advance_time(15)  # The connections are given up.
        world.partition()
        await connected(world)

        victim = world.leader(1).config.node
        await world.crash(victim)
        started_at = world.loop.time()
        await world.wait_for_leader(1, excluding=victim)
        assert world.loop.time() - started_at < 1
        await world.start(victim, born=True)
        await connected(world)


@pytest.mark.long
@pytest.mark.virtual_time
async def test_a_distant_peer_of_an_older_release_gets_every_heartbeat():
    async with ClusterWorld(nodes=NODES, shards=2, limits=LIMITS) as world:
        name, far = distant_pair(world)
        identity = (await world.restart(name)).peers.identity
        identity.features = [feature for feature in identity.features if feature != FEATURE_HEARTBEAT_PAUSES]
        await connected(world)
        link = world.nodes[far].peers._links[name]
        frames_before = link.frames_sent
        await world.advance_time(5)
        assert link.frames_sent - frames_before >= 9


@pytest.mark.long
@pytest.mark.virtual_time
async def test_a_won_election_wakes_no_other_shard_of_its_node():
    async with ClusterWorld(nodes=3, shards=6, limits=replace(LIMITS, prefer_after_ms=60_000)) as world:
        replicas = [replica for node in world.nodes.values() for replica in node.shards.replicas.values()]
        await world.until(lambda: all(replica.core.quiescent for replica in replicas), "all shards are idle")
        loser = world.leader(1)
        giver = loser.shards.replicas[1]
        winner = next(node for node in world.nodes.values() if node is not loser)
        bystanders = winner.shards.led_replicas()
        giver.core.transfer_leadership(winner.shards.replicas[1].core.replica)
        giver.mark_dirty()
        was_loser_woken = False
        for _ in range(20):
            await world.advance_time(0.05)
            assert bystanders and all(replica.core.quiescent for replica in bystanders)
            was_loser_woken |= not any(replica.core.quiescent for replica in loser.shards.led_replicas())
        assert world.leader(1) is winner and was_loser_woken


@pytest.mark.long
@pytest.mark.virtual_time
@pytest.mark.parametrize("absent", [[], ["n3"]])
async def test_many_shards_elect_their_leaders_a_few_at_a_time(absent, monkeypatch):
    monkeypatch.setattr(staggered_start, "OVERLOAD_REPLICAS_MIN", 6)
    monkeypatch.setattr(staggered_start, "WOKEN_PER_TICK_MAX", 1)
    async with ClusterWorld(nodes=3, shards=40, limits=LIMITS) as world:
        await world.crash(*absent)
        await world.advance_time(0.2)
        assert sum(replica.is_dormant for replica in world.nodes["n1"].shards.replicas.values()) > 20
        for _ in range(2):
            await world.until(lambda: all(map(world.leader, range(41))), "every shard has a leader")
            await world.restart(*world.nodes, keep=True)


@pytest.mark.long
@pytest.mark.virtual_time
@pytest.mark.parametrize(("shards", "is_overloaded"), [(120, True), (12, False)])
async def test_late_ticks_extend_the_timeouts_only_with_many_replicas_awake(shards, is_overloaded):
    async with ClusterWorld(nodes=1, shards=shards, limits=LIMITS) as world:
        node = world.nodes["n1"]
        node.ready_loop._ticked_at -= 0.2
        node.ready_loop.advance_ticks()
        cores = [replica.core for replica in node.shards.replicas.values()]
        assert {core.congested_until > core.clock for core in cores} == {is_overloaded}
