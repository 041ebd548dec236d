"""Replicas take their fingerprints at one index while writes go on, and a difference names its service and key."""

import asyncio
from dataclasses import replace

import pytest

from tenfold.chaos.selftest.checkers.replicas import find_disagreements, find_wrong_replay
from tenfold.cluster.errors import TenfoldError
from tenfold.node.services.fingerprint import PAGE_KEYS, split_into_pages, take_fingerprint, wait_for_fingerprint
from tenfold.proto.gen.explain_pb2 import StateFingerprint
from tests.node.cluster_world import FAST, ClusterWorld

pytestmark = pytest.mark.virtual_time


async def compare_under_load(world):
    index = (await world.wait_for_leader()).shards.replicas[1].core.commit_index + 2
    taking = asyncio.gather(*(wait_for_fingerprint(node.shards.replicas[1], index, 5) for node in world.nodes.values()))
    await world.fill(4)
    return list(find_disagreements(1, index, dict(zip(world.nodes, await taking, strict=True))))


async def test_only_a_replica_that_was_changed_differs():
    async with ClusterWorld() as world:
        await world.put(b"apple", b"1")
        assert await compare_under_load(world) == []

        state = world.nodes["n3"].shards.replicas[1].state
        for service in ("feed", "kv"):
            first_key, _ = next(state.view(service).scan(b"", b""))
            state.view(service).delete(first_key)
        difference, invariant = await compare_under_load(world)
        assert difference.startswith("n3 differs from n1 and n2 in shard 1") and "in the service kv" in difference
        assert difference.endswith("the key 'apple' is missing on n3 (2 differing keys)")
        assert invariant.startswith("n3 breaks an invariant in shard 1")


async def test_a_replica_answers_only_for_the_requested_index():
    async with ClusterWorld(nodes=1, replicas=1) as world:
        await world.fill(2)
        replica = world.nodes["n1"].shards.replicas[1]
        index = replica.state.applied_index
        assert (await wait_for_fingerprint(replica, index, 0)).keys
        for other_index in (index - 1, index + 1):
            with pytest.raises(TenfoldError, match=f"no fingerprint at {other_index}"):
                await wait_for_fingerprint(replica, other_index, 0.1)
        assert not replica.hooks


async def test_pages_merge_into_the_whole_fingerprint():
    numbers = range(PAGE_KEYS + 1)
    keys = [b"kv/%d" % number for number in numbers]
    whole = StateFingerprint(keys=keys, value_hashes=numbers, state_bytes=7, broken_invariant="x", is_complete=True)
    merged = StateFingerprint()
    for page in split_into_pages(whole):
        assert not merged.is_complete
        merged.MergeFrom(page)
    assert merged == whole


async def test_a_skipped_entry_shows_against_a_peer_that_is_ahead_and_has_dropped_old_changes():
    async with ClusterWorld(nodes=1, replicas=1, limits=replace(FAST, feed_records_max=8)) as world:
        await world.fill(8)
        replica = world.nodes["n1"].shards.replicas[1]
        replayed = take_fingerprint(replica)
        await world.fill(3)
        later = take_fingerprint(replica)
    assert not list(find_wrong_replay(1, "n1", replayed, "n2", later))
    position = list(replayed.keys).index(b"feed/" + replayed.index.to_bytes(8))
    del replayed.keys[position], replayed.value_hashes[position]
    (problem,) = find_wrong_replay(1, "n1", replayed, "n2", later)
    assert problem.endswith(f"the record of log entry {replayed.index} is missing on n1")
