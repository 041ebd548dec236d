"""Tests that idle nodes do little, and do their periodic work at the same moments."""

from collections import defaultdict
from dataclasses import replace

import pytest

from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.chaos.selftest.sim.runtime.loop import PROCESS
from tenfold.cluster.types import META_SHARD
from tenfold.node.engines.two_phase_commit import recovery
from tenfold.node.transport.link import IDLE_AFTER_HEARTBEATS
from tenfold.proto.gen.kv_pb2 import KvOp
from tests.node.cluster_world import FAST, ClusterWorld, first_replica

pytestmark = pytest.mark.virtual_time

BEAT_S = FAST.node_heartbeat_ms / 1000
BEATS = 100


class World(ClusterWorld):
    """A cluster whose clocks are not aligned with the heartbeat interval."""

    def process(self, name):
        process = super().process(name)
        process.clock = HostClock(self.loop, offset_s=100 + BEAT_S / 3)
        return process


WORLD = World


def _terms(world):
    return {shard: world.leader(shard).shards.replicas[shard].core.term for shard in range(world.shards + 1)}


async def _wait_until_quiescent(world):
    replicas = [replica for node in world.nodes.values() for replica in node.shards.replicas.values()]
    await world.until(
        lambda: all(replica.core.quiescent for replica in replicas), "only heartbeats speak for the shards"
    )


def _record_calls(monkeypatch, owner, method):
    """Return a list that grows by one item with each call of the method."""
    calls, original = [], getattr(owner, method)
    monkeypatch.setattr(owner, method, lambda *args, **kwargs: calls.append(None) or original(*args, **kwargs))
    return calls


async def test_a_quiescent_node_wakes_once_per_heartbeat(world, monkeypatch):
    await world.wait_for_leader(META_SHARD)
    await _wait_until_quiescent(world)
    loop, timers = world.loop, defaultdict(set)
    call_at, call_later = loop.call_at, loop.call_later

    def recording_call_at(when, *args, **context):
        timers[PROCESS.get()].add(round(when, 3))
        return call_at(when, *args, **context)

    def recording_call_later(delay, *args, **context):
        timers[PROCESS.get()].add(round(loop.time() + delay, 3))
        return call_later(delay, *args, **context)

    monkeypatch.setattr(loop, "call_at", recording_call_at)
    monkeypatch.setattr(loop, "call_later", recording_call_later)
    await world.advance_time(BEATS * BEAT_S)
    for name, process in world.processes.items():
        woken = [when for when in timers[process] if when <= process.clock.monotonic()]
        assert BEATS - 2 <= len(woken) <= BEATS + 2, f"{name} wakes {len(woken)} times in {BEATS} heartbeats"


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
async def test_a_leader_change_in_one_shard_leaves_the_others_alone(seed):
    async with ClusterWorld(nodes=5, shards=12, limits=replace(FAST, prefer_after_ms=60_000), seed=seed) as world:
        await _wait_until_quiescent(world)
        terms, replica = _terms(world), first_replica(world.leader(1))
        replica.core.transfer_leadership(replica.core.peers[0])
        replica.mark_dirty()
        await world.advance_time(BEATS * BEAT_S)
        assert _terms(world) == terms | {1: terms[1] + 1}


@pytest.mark.parametrize("seed", range(4))
async def test_the_first_leaders_are_the_preferred_ones(seed):
    async with ClusterWorld(nodes=5, shards=12, limits=replace(FAST, prefer_after_ms=60_000), seed=seed) as world:
        await _wait_until_quiescent(world)
        assert all(replica.preferred for node in world.nodes.values() for replica in node.shards.led_replicas())


async def test_quiescent_nodes_send_one_frame_per_peer_at_every_other_heartbeat(monkeypatch):
    async with World(nodes=5, shards=12) as world:
        await _wait_until_quiescent(world)
        await world.advance_time(IDLE_AFTER_HEARTBEATS * BEAT_S)
        node = world.leader(1)
        sweeping = world.loop.start(world.processes[node.config.node], recovery.sweep(node, None), "sweep")
        ticks, sweeps = (
            _record_calls(monkeypatch, node.ready_loop, "advance_ticks"),
            _record_calls(monkeypatch, recovery, "sweep_once"),
        )
        frames, rounds = node.peers.counters()["peer_frames_sent"], node.ready_loop.rounds
        await world.advance_time(BEATS * BEAT_S)
        assert node.peers.counters()["peer_frames_sent"] - frames == pytest.approx(4 * BEATS / 2, abs=4)
        assert node.ready_loop.rounds == rounds
        assert len(ticks) <= BEATS / 2
        assert len(sweeps) <= 2
        sweeping.cancel()


@pytest.mark.parametrize("beats", range(4))
async def test_a_partitioned_leader_is_missed_within_a_heartbeat_of_the_timeout(world, beats):
    await _wait_until_quiescent(world)
    await world.advance_time((10 + beats) * BEAT_S)
    leader, follower = await world.wait_for_leader(), await world.follower()
    world.partition(leader.config.node)
    await world.until(lambda: not first_replica(follower).core.quiescent, "the follower wakes")
    unheard_s = follower.peers.liveness.silent_s(leader.config.node)
    assert unheard_s <= FAST.tick_ms * FAST.election_ticks_min / 1000 + BEAT_S + 0.01


async def test_a_quiescent_shard_with_a_deadline_ticks_with_every_heartbeat(world, monkeypatch):
    await world.call(world.command(b"key", KvOp(key=b"key", value=b"value", ttl_ms=86_400_000)))
    await _wait_until_quiescent(world)
    ticks = _record_calls(monkeypatch, world.leader(1).ready_loop, "advance_ticks")
    await world.advance_time(BEATS * BEAT_S)
    assert len(ticks) >= BEATS - 1
