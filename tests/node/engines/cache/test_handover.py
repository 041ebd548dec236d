"""A new leader writes back what the previous one had only in memory, unless a key-value client has written it since."""

import asyncio
from collections import deque
from dataclasses import replace

import pytest
from msgspec import msgpack

from tenfold.node.engines.cache.memory.parts import PART_ELEMENTS
from tenfold.node.engines.cache.memory.values import pack
from tenfold.node.engines.cache.persistence.flush import build_proposal
from tenfold.node.placement.leadership_transfer import start_transfer
from tenfold.node.replication.tickets import Latch
from tenfold.proto.gen.kv_pb2 import KvOp
from tests.node.engines.cache.persisted_database import PersistedDatabase
from tests.node.protocols.redis.redis_world import World


def receive(database, key, value):
    """Import a page with one write of the previous leader."""
    database.state.import_page(msgpack.encode([0, [(2, key, None, pack(value))]]))


async def wait_until_written_back(database):
    space = database.space
    await database.world.until(lambda: space.store.writes.is_empty, "all is written")


async def finish_takeover(database):
    await database.state.adopt_inherited_writes(source_term=database.state.term - 1)
    await wait_until_written_back(database)


async def test_a_delete_at_the_new_leader_is_not_undone_by_the_handover(monkeypatch):
    async with asyncio.timeout(60), World(shards=1) as world:
        old_leader = world.leader(1)
        name = old_leader.config.node
        kv = (await world.endpoints[name].client()).kv
        await kv.put("{cache}/2", '{"write": "back", "store": "users/"}')
        await kv.put("users/deleted", "stored")
        await asyncio.gather(*(world.client(node).ping() for node in world.nodes))
        engines = world.engines
        await world.until(
            lambda: all(engine.env.settings[2].write == "back" for engine in engines.values()), "it is set"
        )
        with monkeypatch.context() as patched:
            patched.setattr("tenfold.node.engines.cache.persistence.write_buffer.WRITE_BACK_DELAY_S", 3600)
            await world.client(name, db=2).mset({"deleted": "in memory", "kept": "in memory"})
        may_hand_over = asyncio.Event()

        async def hand_over_later(*args):
            await may_hand_over.wait()
            return await engines[name].handover.on_hand_over(*args)

        engines[name].links.internal_commands[b"_GIVE"] = hand_over_later
        start_transfer(old_leader.shards.replicas[1], {*world.nodes})
        await world.until(lambda: world.leader(1) not in (None, old_leader), "another node leads")
        await kv.delete("users/deleted")
        may_hand_over.set()
        while await kv.get("users/kept") is None:
            await asyncio.sleep(0.01)
        assert await kv.get("users/deleted") is None


async def test_a_write_in_flight_wins_over_an_inherited_one_only_if_it_succeeds():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "back") as database:
        failing_put = KvOp(kind=KvOp.COMPARE_AND_SET, key=b"users/failed", value=b"newer", expected_version=12345)
        database.state.replica.propose(build_proposal(Latch(), {b"users/put": b"newer"}))
        database.state.replica.propose(build_proposal(Latch(), {b"users/failed": failing_put}))
        receive(database, b"put", b"inherited")
        receive(database, b"failed", b"inherited")
        await finish_takeover(database)
        assert (await database.stored("put"), await database.stored("failed")) == (b"newer", b"inherited")


async def test_a_delete_that_the_change_feed_has_dropped_is_not_undone(monkeypatch):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "back") as database:
        feed = database.state.replica.applier.feed
        monkeypatch.setattr(feed, "_limits", replace(feed._limits, feed_records_max=1))
        await database.kv.put("users/deleted", "stored")
        await database.kv.delete("users/deleted")
        await database.kv.put("other", "pushes the delete out of the feed")
        receive(database, b"deleted", b"inherited")
        await finish_takeover(database)
        assert await database.kv.get("users/deleted") is None
        assert database.space.pool.removals["unwritten"] == 1


async def test_a_container_whose_parts_arrive_slowly_is_written_back_whole():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "back") as database:
        receive(database, b"list", deque([b"first"]))
        await wait_until_written_back(database)
        receive(database, b"list", deque([b"second"]))
        await finish_takeover(database)
        database.space.store.forget(b"list")
        assert await database.query("LRANGE", "list", 0, -1) == [b"first", b"second"]


async def test_a_stopping_leader_waits_to_hand_over_a_deletion(monkeypatch):
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "back") as database:
        await database.kv.put("users/key", "stored")
        monkeypatch.setattr("tenfold.node.engines.cache.persistence.write_buffer.WRITE_BACK_DELAY_S", 3600)
        await database.query("DEL", "key")
        monkeypatch.setattr(database.engine.leaders, "leader", lambda shard: "n2")
        assert database.engine.handover.has_pending_handover()


@pytest.mark.parametrize("db", [0, 2], ids=["cache", "write-back"])
async def test_a_handover_that_breaks_off_leaves_no_truncated_container(monkeypatch, db):
    first_part = pack(deque([b"element"] * PART_ELEMENTS))
    pages = [msgpack.encode([7, [(db, b"whole", None, b"value"), (db, b"list", None, first_part)]])]

    async def send_one_page(node, context, args):
        if not pages:
            raise ConnectionError
        return pages.pop()

    async with asyncio.timeout(30), World(nodes=1, shards=1) as world, PersistedDatabase(world, "back") as database:
        monkeypatch.setattr(database.engine.links, "call_node", send_one_page)
        await database.engine.handover._fetch_keys("n1", database.state, shard=1, term=database.state.term - 1)
        await finish_takeover(database)
        assert await database.query("GET", "whole", db=db) == b"value"
        assert await database.query("LLEN", "list", db=db) == 0
