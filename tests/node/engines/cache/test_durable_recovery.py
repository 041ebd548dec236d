"""A durable database applies a request once or not at all, whatever fails beside it or within it."""

import asyncio
from unittest.mock import patch

import pytest

from tenfold.node.engines.cache.durable import keyspace, receipts
from tenfold.node.engines.cache.durable.journal import Journal, LeadershipLost
from tenfold.node.engines.cache.durable.messages import REDELIVERY_S, Kind, Request
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.resp import RESP2, decode
from tenfold.node.engines.cache.transactions import atomic
from tests.client.cache.cache_world import DURABLE, CacheWorld

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def nodes():
    return 1


@pytest.fixture
async def world(nodes):
    async with CacheWorld(nodes=nodes) as world:
        await world.start_engines()
        yield world


@pytest.fixture
async def engine(world):
    return world.servers[(await world.wait_for_leader()).config.node].engine


@pytest.fixture
def log():
    """Replace the database's logger, which takes a second to render a traceback."""
    with patch("tenfold.node.engines.cache.durable.database.log") as log:
        yield log


async def execute(engine, *commands, kind=Kind.PIPELINE, session=None, is_disconnected=lambda: False, **fields):
    """Make one attempt at a request, by default in a new session, and return the decoded replies."""
    session = session or b"%d" % next(engine.env.tokens)
    request = Request(kind, [command.encode().split() for command in commands], session=session.ljust(16), **fields)
    database = await engine.durable.open(DURABLE)
    async with asyncio.timeout(10):
        response = await database.execute(request, RESP2, is_disconnected)
    return [decode(reply) for reply in response.replies or ()]


def make_ping_raise(monkeypatch, failure):
    run = atomic.run

    async def run_or_raise(host, scripts, args, proto):
        if args == [b"PING"]:
            raise failure
        return await run(host, scripts, args, proto)

    monkeypatch.setattr(atomic, "run", run_or_raise)


async def test_a_rollback_neither_loses_nor_repeats_the_writes_of_other_clients(world, engine, log, monkeypatch):
    """One increment is being committed, and another shares its batch with the transaction that fails."""
    commit = Journal.commit

    async def commit_slowly(*args):
        await world.advance_time(0.1)
        await commit(*args)

    make_ping_raise(monkeypatch, KeyError("a bug"))
    monkeypatch.setattr(Journal, "commit", commit_slowly)
    database = await engine.durable.open(DURABLE)
    committing = asyncio.create_task(execute(engine, "INCR count"))
    await world.until(lambda: database.space.committing is not None, "the commit has begun")
    waiting = asyncio.create_task(execute(engine, "INCR count"))
    await world.until(lambda: database.space.open_batch.keys, "the second increment has run")
    with pytest.raises(RedisError, match=r"EXECABORT.*nothing was changed"):
        await execute(engine, "INCRBY count 100", "PING", kind=Kind.TRANSACTION)
    assert (await committing, await waiting) == ([1], [2])
    database.close()
    assert await execute(engine, "GET count") == [b"2"]
    log.exception.assert_called_once()


@pytest.mark.parametrize("failure", [ConnectionError, asyncio.CancelledError])
async def test_half_of_an_interrupted_transaction_is_never_committed(engine, monkeypatch, failure):
    make_ping_raise(monkeypatch, failure)
    with pytest.raises(failure):
        await execute(engine, "SET debit 1", "PING", "SET credit 1", kind=Kind.TRANSACTION)
    assert await execute(engine, "EXISTS debit credit") == [0]


async def test_a_write_whose_commit_raises_is_not_acknowledged_and_the_database_opens_again(engine, log):
    await execute(engine, "SET key committed")
    with patch.object(Journal, "commit", side_effect=KeyError("a bug")), pytest.raises(ConnectionError):
        await execute(engine, "SET key lost")
    assert await execute(engine, "GET key") == [b"committed"]
    log.exception.assert_called_once()


async def test_a_retry_whose_response_is_not_stored_has_an_unknown_outcome_and_no_effect(engine, monkeypatch):
    await execute(engine, "INCR count", session=b"overtaken", sequence=1)
    await execute(engine, "INCR count", session=b"overtaken", sequence=2)
    monkeypatch.setattr(receipts, "REPLY_BYTES_MAX", 0)
    await execute(engine, "INCR count", session=b"long reply", sequence=1)
    for session in (b"overtaken", b"long reply"):
        with pytest.raises(ConnectionError):
            await execute(engine, "INCR count", session=session, sequence=1)
    assert await execute(engine, "GET count") == [b"3"]


async def test_a_database_that_is_closed_or_loses_its_leader_while_opening_asks_for_a_retry(engine):
    database = await engine.durable.open(DURABLE)
    database.close()
    with pytest.raises(RedisError, match="TRYAGAIN"):
        await database.execute(Request(Kind.PIPELINE, [[b"GET", b"key"]]), RESP2, lambda: False)
    with patch.object(Journal, "recover", side_effect=LeadershipLost), pytest.raises(RedisError, match="TRYAGAIN"):
        await execute(engine, "INCR count")
    assert await execute(engine, "INCR count") == [1]


async def test_a_database_in_a_newer_format_is_refused_and_left_intact(engine):
    await execute(engine, "SET key value")
    engine.durable.close()
    with patch.object(keyspace, "FORMAT", 0), pytest.raises(RedisError, match="this release reads up to 0"):
        await execute(engine, "DEL key")
    assert await execute(engine, "GET key") == [b"value"]


async def test_nothing_is_popped_for_a_client_that_has_disconnected(world, engine):
    disconnected = asyncio.Event()
    blocking = {"kind": Kind.BLOCKING, "wait_ms": 4000, "is_disconnected": disconnected.is_set}
    await engine.durable.open(DURABLE)
    waiting = asyncio.create_task(execute(engine, "BLPOP jobs 0", **blocking))
    await world.advance_time(0.1)
    disconnected.set()
    await execute(engine, "RPUSH jobs job")
    assert await waiting == []
    assert await execute(engine, "BLPOP jobs 0", **blocking) == []
    assert await execute(engine, "LLEN jobs") == [1]


@pytest.mark.parametrize("nodes", [3])
async def test_a_popped_element_is_not_put_back_if_only_a_follower_knows_of_its_delivery(world, engine):
    session = bytes(16)
    await execute(engine, "RPUSH jobs job")
    assert await execute(engine, "BLPOP jobs 0", kind=Kind.BLOCKING, session=session, sequence=1)
    follower = world.servers[(await world.follower()).config.node].engine
    await follower.durable.report_delivery(Context(db=DURABLE), session, b"1", delivered=b"1")
    database = await engine.durable.open(DURABLE)
    await world.until(lambda: not database.receipts.unconfirmed(session), "it is resolved", 2 * REDELIVERY_S)
    assert await execute(engine, "LLEN jobs") == [0]


async def test_a_request_that_was_given_up_does_not_run_once_there_is_a_leader(world, engine):
    request = Request(Kind.PIPELINE, [[b"INCR", b"count"]], session=bytes(16))
    with patch.object(engine.leaders, "leader", return_value=""):
        sending = asyncio.create_task(engine.forwarder.send(Context(db=DURABLE), request))
        await world.advance_time(0.1)
        engine.give_up_requests()
    with pytest.raises(RedisError, match="CLUSTERDOWN"):
        await sending
    assert await execute(engine, "EXISTS count") == [0]
