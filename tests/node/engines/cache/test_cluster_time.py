"""One wrong wall clock changes no expiry time in a durable or an in-memory database."""

from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest

from tenfold.node.engines.cache.durable.database import Database
from tenfold.node.transport.cluster_clock import WITNESS_S
from tests.client.cache.cache_world import DURABLE, IN_MEMORY, CacheWorld
from tests.node.cluster_world import FAST
from tests.node.transport.clock_skew import set_skew

pytestmark = pytest.mark.virtual_time

HOUR_MS = 3_600_000
LIMITS = replace(FAST, tick_ms=50, node_heartbeat_ms=250, prefer_after_ms=HOUR_MS)
either_direction = pytest.mark.parametrize("skew_ms", [2 * HOUR_MS, -2 * HOUR_MS], ids=["ahead", "behind"])


class World(CacheWorld):
    """A restarted node's clock keeps its entry in `skews_ms`."""

    def __init__(self, **options):
        super().__init__(limits=LIMITS, **options)
        self.skews_ms = {}

    def process(self, name):
        process = super().process(name)
        process.clock.wall_offset_ms = self.skews_ms.get(name, 0)
        return process

    def true_ms(self):
        return self.processes["client"].clock.wall_ms()

    async def run(self, command, db=DURABLE):
        return await self.cache.run(*command.split(), db=db)

    async def write_for_an_hour(self, name, db=DURABLE):
        date_ms = self.true_ms() + HOUR_MS
        for command in (
            f"SET {name}-set 1 EX 3600",
            f"SET {name}-date 1 PXAT {date_ms}",
            f"HSET {name}-expire field 1",
            f"EXPIRE {name}-expire 3600",
            f"HSET {name}-field field 1",
            f"HEXPIRE {name}-field 3600 FIELDS 1 field",
        ):
            await self.run(command, db)

    async def hours_left(self, name, db=DURABLE):
        times_ms = [await self.run(f"PTTL {name}-{way}", db) for way in ("set", "date", "expire")]
        times_ms += await self.run(f"HPTTL {name}-field FIELDS 1 field", db)
        return [round(time_ms / HOUR_MS, 1) for time_ms in times_ms]

    async def assert_true_dates(self, db=DURABLE):
        entry_id = await self.run("XADD stream * field 1", db)
        seconds, _ = await self.run("EVAL return(redis.call('TIME')) 1 stream", db)
        assert int(entry_id.partition(b"-")[0]) == pytest.approx(self.true_ms(), abs=1000)
        assert int(seconds) == pytest.approx(self.true_ms() / 1000, abs=2)


@asynccontextmanager
async def cache_world(**options):
    async with World(**options) as world:
        await world.start_engines()
        world.cache = (await world.connect("client")).cache
        yield world


@either_direction
@pytest.mark.parametrize("db", [DURABLE, IN_MEMORY])
async def test_a_jump_of_the_leaders_clock_changes_nothing(db, skew_ms):
    async with cache_world() as world:
        await world.write_for_an_hour("before", db)
        await world.run("SET short 1 PX 900", db)
        await set_skew(world, [world.leader_of(db, "")], skew_ms)
        await world.write_for_an_hour("during", db)
        await world.assert_true_dates(db)
        assert await world.run("GET short", db) is None
        await set_skew(world, world.names, 0)
        assert await world.hours_left("before", db) == await world.hours_left("during", db) == [1] * 4


@pytest.mark.long
@either_direction
async def test_a_failover_to_a_wrong_clock_changes_nothing_even_after_the_majority_has_become_a_tie(skew_ms):
    async with cache_world() as world:
        await world.write_for_an_hour("before")
        old_leader = world.leader_of(DURABLE, "")
        await world.crash(old_leader)
        await set_skew(world, [(await world.wait_for_leader()).config.node], skew_ms)
        await world.advance_time(WITNESS_S)
        await world.write_for_an_hour("during")
        await world.assert_true_dates()
        await world.start(old_leader)
        await world.advance_time(1)
        assert await world.hours_left("before") == await world.hours_left("during") == [1] * 4


@pytest.mark.long
@either_direction
@pytest.mark.parametrize("is_leader_wrong", [True, False])
async def test_after_a_restart_into_a_tie_nothing_expires_early(is_leader_wrong, skew_ms):
    async with cache_world(replicas=1) as world:
        await world.write_for_an_hour("before")
        leader = world.leader_of(DURABLE, "")
        witness = world.leader(0).config.node
        if witness == leader:
            witness = next(name for name in world.names if name != leader)
        (absent,) = {*world.names} - {leader, witness}
        await world.crash(*world.names)
        world.skews_ms[leader if is_leader_wrong else witness] = skew_ms
        for name in leader, witness:
            await world.start(name)
        await world.start_engines()
        await world.write_for_an_hour("during")
        await world.start(absent)
        await world.advance_time(3)
        assert await world.hours_left("before") == [1] * 4
        assert min(await world.hours_left("during")) == 1
        await world.write_for_an_hour("after")
        assert await world.hours_left("after") == [1] * 4


@pytest.mark.long
async def test_a_node_that_restarts_alone_waits_for_another_clock():
    async with cache_world(replicas=1) as world:
        await world.write_for_an_hour("before")
        leader = world.leader_of(DURABLE, "")
        world.skews_ms[leader] = 2 * HOUR_MS
        world.partition(leader)
        await world.restart(leader)
        await world.start_engines()
        world.loop.call_later(2, world.partition)
        assert await world.hours_left("before") == [1] * 4


async def test_the_clocks_of_a_majority_expire_keys():
    async with cache_world() as world:
        await world.write_for_an_hour("before")
        await set_skew(world, world.names, 2 * HOUR_MS)
        assert await world.run("DBSIZE") == 0


async def test_a_hash_counts_until_its_last_field_has_expired():
    async with cache_world(nodes=1) as world:
        for key, fields in ("partly", "1 a"), ("wholly", "2 a b"):
            await world.run(f"HSET {key} a 1 b 2")
            await world.run(f"HEXPIRE {key} 1 FIELDS {fields}")
        await world.run("SET string 1 EX 1")
        with patch.object(Database, "tick"):
            await world.advance_time(1.1)
            assert await world.run("DBSIZE") == 1
