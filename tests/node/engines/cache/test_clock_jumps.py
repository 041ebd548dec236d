"""A jump of one node's wall clock deletes nothing from the store of a bound database."""

import pytest

from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.transactions.cross_shard import _run_on_copies
from tests.client.cache.cache_world import BOUND
from tests.node.engines.cache.bound_leader import bound_leader

pytestmark = pytest.mark.virtual_time

HOUR_MS = 3_600_000


def clock_of(leader):
    return leader.world.processes[leader.engine.env.node_id].clock


async def jump(leader, by_ms):
    clock_of(leader).wall_offset_ms += by_ms
    await leader.world.advance_time(0.2)


async def assert_stored_for_an_hour(leader, key, value):
    await leader.flush()
    stored = await leader.world.get(b"users/" + key)
    assert stored.value == value
    assert stored.expires_ms - leader.space.store.shard_time_ms() == pytest.approx(HOUR_MS, abs=2000)


@pytest.mark.parametrize("write", ["through", "back"])
@pytest.mark.parametrize("by_ms", [2 * HOUR_MS, HOUR_MS // 2, -HOUR_MS])
async def test_a_key_keeps_its_ttl(write, by_ms):
    async with bound_leader(nodes=1, write=write) as leader:
        await leader.query("SET key 1 EX 3600")
        clock_of(leader).wall_offset_ms += by_ms
        assert await leader.query("GET key") == b"1"
        await leader.world.advance_time(0.2)
        assert await leader.query("INCR key") == 2
        await assert_stored_for_an_hour(leader, b"key", b"2")


async def test_a_key_still_expires_on_time_and_dates_follow_the_clock_of_a_single_node():
    async with bound_leader(nodes=1, write="through") as leader:
        await leader.query("SET short 1 PX 500")
        await jump(leader, -2 * HOUR_MS)
        await leader.query(f"SET key 1 PXAT {clock_of(leader).wall_ms() + HOUR_MS}")
        await assert_stored_for_an_hour(leader, b"key", b"1")
        assert await leader.query("GET short") == b"1"
        await leader.world.advance_time(0.31)
        assert await leader.query("GET short") is None


async def test_the_majority_overrules_the_clock_for_fields_and_for_commands_across_shards():
    async with bound_leader(nodes=3, write="through") as leader:
        await leader.world.advance_time(1)
        await leader.query("HSET hash field 1")
        await leader.query("HEXPIRE hash 3600 FIELDS 1 field")
        await leader.query("SET key 1 EX 3600")
        await jump(leader, 100 * HOUR_MS)
        assert await leader.query("HGET hash field") == b"1"
        await _run_on_copies(leader.engine, Context(db=BOUND), [b"COPY", b"key", b"copy"], [b"key", b"copy"])
        await assert_stored_for_an_hour(leader, b"key", b"1")
        await assert_stored_for_an_hour(leader, b"copy", b"1")
