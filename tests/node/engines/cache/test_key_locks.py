"""A transaction in a distributed database is isolated, runs at most once, and leaves no key locked when it fails."""

import asyncio
from unittest.mock import AsyncMock, patch

import pytest

from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.transactions import locks
from tenfold.node.engines.cache.transactions.isolation import LockingHost, transact_with_scripts
from tenfold.node.engines.cache.transactions.locks import KeyLocks, retry_until_served
from tests.client.cache.cache_world import IN_MEMORY, CacheWorld

pytestmark = pytest.mark.virtual_time

CONTEXT = Context(db=IN_MEMORY)


@pytest.fixture
async def world():
    async with CacheWorld(nodes=1) as world:
        await world.start_engines()
        yield world


@pytest.fixture
async def engine(world):
    engine = world.servers["n1"].engine
    await engine.leases.wait_for_lease(1)
    return engine


async def test_only_an_idempotent_attempt_is_repeated_after_an_unknown_outcome():
    outcomes = [RedisError("TRYAGAIN"), ConnectionError, b"reply"]
    assert await retry_until_served(AsyncMock(side_effect=outcomes), idempotent=True) == b"reply"
    with pytest.raises(ConnectionError):
        await retry_until_served(AsyncMock(side_effect=outcomes))


async def test_retries_end_at_the_deadline():
    with pytest.raises(RedisError, match="CLUSTERDOWN"):
        await asyncio.wait_for(retry_until_served(AsyncMock(side_effect=RedisError("TRYAGAIN"))), 2 * locks.DEADLINE_S)


async def test_a_transaction_that_is_refused_halfway_does_not_start_again(engine):
    commands = [[b"INCR", b"count"], [b"PUBLISH", b"channel", b"message"]]
    run = LockingHost.run

    async def refuse_second(host, args):
        if args == commands[1]:
            raise RedisError("TRYAGAIN the node does not answer")
        return await run(host, args)

    with patch.object(LockingHost, "run", refuse_second), pytest.raises(ConnectionError):
        await transact_with_scripts(engine, CONTEXT, {}, commands)
    assert await engine.router.query(CONTEXT, [b"GET", b"count"]) == b"1"


async def test_a_failure_to_lock_on_the_second_node_unlocks_the_first(engine, monkeypatch):
    call_node = engine.links.call_node

    async def fail_on_second_node(node, *args):
        if node == "n2":
            raise ConnectionError
        return await call_node(node, *args)

    monkeypatch.setattr(locks, "group_keys_by_node", lambda *_: {"n1": [b"a"], "n2": [b"b"]})
    monkeypatch.setattr(engine.links, "call_node", fail_on_second_node)
    with pytest.raises(ConnectionError):
        await KeyLocks(engine, CONTEXT, [b"a", b"b"]).__aenter__()
    assert await asyncio.wait_for(engine.router.query(CONTEXT, [b"INCR", b"a"]), locks.LOCK_TTL_S / 2) == 1


async def test_a_script_gives_up_on_a_locked_undeclared_key_and_frees_it_when_granted_late(world, engine):
    async with KeyLocks(engine, CONTEXT, [b"other"]), KeyLocks(engine, CONTEXT, [b"declared"]) as context:
        host = LockingHost(engine, context, [b"declared"])
        assert b"locked by another client" in await host.call([b"INCR", b"other"], context.proto)
        host.release()
    await world.advance_time(0.1)
    assert await asyncio.wait_for(engine.router.query(CONTEXT, [b"INCR", b"other"]), locks.LOCK_TTL_S / 2) == 1


async def test_the_python_client_neither_reads_nor_writes_in_the_middle_of_a_transaction(world, engine):
    cache = (await world.connect("ann")).cache
    await cache.put("read", "before", db=IN_MEMORY)
    async with KeyLocks(engine, CONTEXT, [b"read", b"written"]) as context:
        calls = asyncio.gather(cache.get("read", db=IN_MEMORY), cache.put("written", "client", db=IN_MEMORY))
        await world.advance_time(0.1)
        await engine.router.query(context, [b"MSET", b"read", b"transaction", b"written", b"transaction"])
    assert (await calls)[0] == b"transaction"
    assert await cache.get("written", db=IN_MEMORY) == b"client"
