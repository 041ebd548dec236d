"""A write-back database stores or hands over what it has acknowledged, and reports what it loses."""

import asyncio
from collections import deque

import pytest

from tenfold.node.engines.cache.persistence import encoder
from tenfold.node.engines.cache.persistence.flush import PROPOSAL_OPS_MAX, build_proposal
from tenfold.node.replication.tickets import Latch
from tests.client.cache.cache_world import BOUND
from tests.node.engines.cache.bound_leader import Leader, bound_leader

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def nodes():
    return 1


@pytest.fixture
async def leader(nodes):
    async with bound_leader(nodes=nodes) as leader:
        assert leader.space.store.writes.is_write_back
        yield leader


async def test_uncommitted_values_and_deletions_are_handed_over(leader):
    await leader.query("MSET committed 1 deleted 1")
    await leader.flush()
    await leader.query("DEL deleted")
    await leader.query("RPUSH list 1")
    assert dict(leader.export()) == {b"deleted": None, b"list": deque([b"1"])}


async def test_a_change_of_settings_during_a_handover_deletes_no_key(leader):
    await leader.query("MSET a 1 b 1")
    exported = leader.export()
    assert next(exported) == (b"a", b"1")
    leader.state.reset_database(BOUND)
    assert not list(exported)


async def test_a_last_flush_that_is_refused_is_repeated_before_the_next_mode_serves(leader):
    await leader.query("MSET a 1 b 1")
    writes = leader.space.store.writes
    with leader.rejecting_proposals():
        leader.state.reset_database(BOUND)
        incrementing = asyncio.create_task(leader.query("INCR a"))
        await leader.world.until(lambda: writes.dirty, "the flush is to be repeated")
    writes.flush()
    assert await incrementing == 2
    assert (await leader.world.get(b"users/b")).value == b"1"
    assert leader.space.pool.removals["unwritten"] == 0


@pytest.mark.parametrize(("is_handed_over", "lost"), [(False, 2), (True, 0)])
async def test_a_last_flush_that_fails_is_reported_unless_the_next_leader_has_its_keys(leader, is_handed_over, lost):
    await leader.query("MSET a 1 b 1")
    if is_handed_over:
        list(leader.export())
    with leader.rejecting_proposals():
        leader.state.reset_database(BOUND)
    leader.state.close()
    await leader.flush()
    assert leader.space.pool.removals["unwritten"] == lost


async def test_a_large_container_replaces_the_stored_value_only_once_all_its_rows_are_stored(leader):
    size = PROPOSAL_OPS_MAX + 1
    await leader.world.put(b"users/key", b"old")
    await leader.query("DEL key")
    await leader.query("RPUSH key" + " element" * size)
    with leader.rejecting_proposals(when=lambda proposal: b"users/key" not in proposal.writes):
        await leader.flush()
    assert (await leader.world.get(b"users/key")).value == b"old"
    await leader.flush()
    assert leader.space.evict(b"key")
    assert await leader.query("LRANGE key 0 -1") == [b"element"] * size


async def test_a_container_that_spans_several_proposals_is_stored_whole(leader, monkeypatch):
    monkeypatch.setattr(encoder, "INLINE_CONTAINER_BYTES_MAX", 0)
    monkeypatch.setattr(encoder, "CONTAINER_OPS_MAX", 2)
    await leader.query("RPUSH key a b c d e")
    await leader.flush()
    assert leader.space.evict(b"key")
    assert await leader.query("LRANGE key 0 -1") == b"a b c d e".split()


@pytest.mark.parametrize("stored", [b"1", b"newer"], ids=["evicted", "overwritten in the store"])
async def test_a_key_that_leaves_memory_during_a_handover_is_not_handed_over_as_deleted(leader, stored):
    await leader.query("MSET a 1 b 1")
    leader.space.store.writes.flush()
    exported = leader.export()
    assert next(exported) == (b"a", b"1")
    await leader.flush()
    if stored == b"newer":
        await leader.world.put(b"users/b", stored)
    else:
        assert leader.space.evict(b"b")
    assert (await leader.world.get(b"users/b")).value == stored
    assert not list(exported)


@pytest.mark.parametrize("nodes", [3])
async def test_a_handover_does_not_undo_a_later_put_that_the_old_leader_has_replicated(leader):
    """The old leader hears no acknowledgement, so it does not know that its flush and the put will be committed."""
    world = leader.world
    old = leader.engine.env.node_id
    kv = (await world.connect("ann")).kv
    await kv.put("users/key", "stored")
    await leader.query("MSET key older other kept")
    for name in sorted(world.nodes.keys() - {old}):
        world.network.block(name, old)
    putting = asyncio.ensure_future(kv.put("users/key", "newer"))
    engine = world.servers[(await world.wait_for_leader(excluding=old)).config.node].engine
    world.network.heal()
    await putting
    await Leader(world, engine, await engine.leases.wait_for_lease(1)).flush()
    assert (await kv.get("users/key")).value == b"newer"
    assert (await kv.get("users/other")).value == b"kept"


@pytest.mark.parametrize("nodes", [3])
async def test_a_leader_that_has_not_stepped_down_yet_hands_over_no_key_with_a_later_put_in_its_log(leader):
    await leader.query("MSET key older other kept")
    leader.world.partition(leader.engine.env.node_id)
    put = build_proposal(Latch(), {b"users/key": b"newer"})
    leader.state.replica.propose(put)
    await leader.world.until(lambda: put.index, "the put is in the log")
    assert leader.space.store.writes.flushes_in_flight
    assert dict(leader.export()) == {b"other": b"kept"}
    assert leader.space.pool.removals["unwritten"] == 1


async def test_a_refused_flush_is_not_repeated_over_a_later_put(leader):
    kv = (await leader.world.connect("ann")).kv
    await leader.query("SET key older")
    refusals = iter([True])
    with leader.rejecting_proposals(when=lambda _: next(refusals, False)):
        await kv.put("users/key", "newer")
    await leader.flush()
    assert (await kv.get("users/key")).value == b"newer"
    assert await leader.query("GET key") == b"newer"


async def test_a_large_container_is_not_stored_over_a_later_put(leader):
    kv = (await leader.world.connect("ann")).kv
    await leader.query("RPUSH key" + " element" * (PROPOSAL_OPS_MAX + 1))
    await kv.put("users/key", "newer")
    await leader.flush()
    assert (await kv.get("users/key")).value == b"newer"
    assert await leader.query("GET key") == b"newer"
