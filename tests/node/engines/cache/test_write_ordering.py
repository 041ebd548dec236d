"""A bound database undoes no write that reaches the key-value store by another way."""

import asyncio
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from tenfold.client.queue import write_key_op
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.engines.background import commit_locally
from tenfold.node.engines.cache.memory.values import pack
from tenfold.node.engines.cache.persistence.flush import build_proposal, has_failed
from tenfold.node.engines.cache.persistence.handover import InheritedWrites
from tenfold.node.engines.cache.persistence.turns import RESERVATION_S
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.sharding import executor, router
from tenfold.node.engines.cache.sharding.shard_operations import run_on_shard
from tenfold.node.engines.cache.transactions.locks import KeyLocks
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.replication.tickets import Latch, Proposal
from tenfold.node.services.native_holdings import expire_key
from tenfold.node.storage.memory import MemoryFile
from tenfold.proto.gen.entry_pb2 import Request
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand
from tests.client.cache.cache_world import BOUND
from tests.node.engines.cache.bound_leader import bound_leader
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time

PUT = write_key_op("users/key", "100")


@pytest.fixture(params=["through", pytest.param("around", marks=pytest.mark.long), "back"])
async def leader(request):
    """Write-around orders its writes as write-through does, so the quick tests omit it."""
    async with bound_leader(nodes=3, write=request.param) as leader:
        yield leader


async def run_step(leader, **fields):
    await commit_locally(leader.state.replica, "txn", TxnCommand(ops=[Txn(**fields)]))


async def put(leader):
    proposal = build_proposal(Latch(), {b"users/key": b"100"})
    leader.state.replica.propose(proposal)
    await proposal.latch.future


async def commit_at_once(leader):
    await run_step(leader, step=Txn.RUN, ops=[PUT])


async def commit_prepared(leader):
    await run_step(leader, step=Txn.FINISH, id=b"prepared", committed=True)


@pytest.fixture(params=[put, commit_at_once, commit_prepared])
def prepare_write(request, leader):
    """Each way in which a write of 100 reaches the store. Commands wait for a prepared transaction, so prepare last."""

    async def prepare():
        if request.param is commit_prepared:
            await run_step(leader, step=Txn.PREPARE, id=b"prepared", home=1, ops=[PUT])
        return partial(request.param, leader)

    return prepare


async def stored_value(leader):
    await leader.flush()
    return (await leader.world.get(b"users/key")).value


async def test_an_earlier_set_does_not_undo_the_write(leader, prepare_write):
    await leader.query("SET key 1")
    write_100 = await prepare_write()
    await write_100()
    assert await leader.query("GET key") == await stored_value(leader) == b"100"


@pytest.mark.parametrize("is_first_command", [False, True])
async def test_an_increment_waits_for_the_write_in_flight(leader, prepare_write, is_first_command):
    if not is_first_command:
        await leader.query("GET key")
    write_100 = await prepare_write()
    with leader.unable_to_commit():
        writing = asyncio.create_task(write_100())
        await leader.world.until(lambda: leader.state.replica.proposals.in_log, "the write is in the log")
        assert (BOUND not in leader.state.spaces) == is_first_command
        incrementing = asyncio.create_task(leader.query("INCR key"))
        await leader.world.advance_time(0.01)
    await writing
    assert await incrementing == 101
    assert await stored_value(leader) == b"101"


async def test_a_read_of_the_expired_value_does_not_delete_the_write_in_flight(leader, prepare_write):
    await leader.query("SET key 1 PX 100")
    await leader.flush()
    write_100 = await prepare_write()
    with leader.unable_to_commit():
        writing = asyncio.create_task(write_100())
        await leader.world.advance_time(0.15)
        reading = asyncio.create_task(leader.query("GET key"))
        await leader.world.advance_time(0.01)
    await writing
    assert await reading == (b"100" if write_100.func is commit_prepared else None)  # It waits only for a transaction.
    assert await stored_value(leader) == b"100"


async def test_an_increment_waits_for_the_fault_that_expires_its_key(leader):
    await leader.query("SET key 41")
    await leader.flush()
    version = (await leader.world.get(b"users/key")).version
    with leader.unable_to_commit():
        expiring = asyncio.create_task(expire_key(leader.state.replica, b"users/key", version))
        await leader.world.until(lambda: leader.state.replica.proposals.in_log, "the deletion is in the log")
        incrementing = asyncio.create_task(leader.query("INCR key"))
        await leader.world.advance_time(0.01)
    assert await expiring
    assert await incrementing == 1
    assert await stored_value(leader) == b"1"


@pytest.mark.parametrize(
    ("command", "reply", "stored"),
    [("GET key", b"100", b"100"), ("INCR key", 101, b"101"), ("MSET key 5 other 6", b"OK", b"5"), ("DEL key", 1, b"")],
)
async def test_a_command_waits_for_a_prepared_transaction(leader, command, reply, stored):
    await run_step(leader, step=Txn.PREPARE, id=b"prepared", home=1, ops=[PUT])
    waiting = asyncio.create_task(leader.query(command))
    assert await leader.query("INCR untouched") == 1
    await leader.world.advance_time(0.1)
    assert not waiting.done()
    await commit_prepared(leader)
    assert await waiting == reply
    assert await stored_value(leader) == stored


async def test_a_listing_waits_for_a_prepared_transaction(leader):
    await run_step(leader, step=Txn.PREPARE, id=b"prepared", home=1, ops=[PUT])
    listing = asyncio.create_task(run_on_shard(leader.engine, Context(db=BOUND), b"KEYS", b"1", b"*"))
    await leader.world.advance_time(0.1)
    await commit_prepared(leader)
    assert b"key" in await listing


def unreadable_intents():
    return patch.object(Participant, "prepared_ops", side_effect=TenfoldError(Code.UNAVAILABLE, "a read failed"))


async def test_a_commit_is_refused_while_its_keys_cannot_be_read(leader):
    await leader.query("SET key 1")
    await run_step(leader, step=Txn.PREPARE, id=b"prepared", home=1, ops=[PUT])
    with unreadable_intents(), pytest.raises(TenfoldError, match="a read failed") as refusal:
        await commit_prepared(leader)
    assert refusal.value.code is Code.OVERLOADED
    assert await stored_value(leader) == b"1"
    await commit_prepared(leader)
    assert await leader.query("GET key") == await stored_value(leader) == b"100"


async def test_a_first_command_fails_while_the_keys_of_a_commit_in_flight_cannot_be_read(leader):
    await run_step(leader, step=Txn.PREPARE, id=b"prepared", home=1, ops=[PUT])
    replica = leader.state.replica
    hooks = list(replica.hooks)
    with leader.unable_to_commit():
        writing = asyncio.create_task(commit_prepared(leader))
        await leader.world.until(lambda: replica.proposals.in_log, "the commit is in the log")
        with unreadable_intents(), pytest.raises(TenfoldError, match="a read failed"):
            await leader.query("INCR key")
        assert replica.hooks == hooks
        assert not leader.engine.env.memory.pool(BOUND).spaces
    await writing
    assert await leader.query("INCR key") == 101


async def increment_under_lock(leader, meanwhile=lambda: None):
    """Read and then write the key, as a script does, or a command across nodes."""
    async with KeyLocks(leader.engine, Context(db=BOUND), [b"key"]) as context:
        value = int(await leader.engine.router.query(context, [b"GET", b"key"]) or 0)
        result = meanwhile()
        await leader.world.advance_time(0.1)
        await leader.engine.router.query(context, [b"SET", b"key", b"%d" % (value + 1)])
    return result


async def test_a_lock_waits_for_the_write_in_flight(leader, prepare_write):
    write_100 = await prepare_write()
    with leader.unable_to_commit():
        writing = asyncio.create_task(write_100())
        incrementing = asyncio.create_task(increment_under_lock(leader))
        await leader.world.advance_time(0.01)
    await asyncio.gather(writing, incrementing)
    assert await stored_value(leader) == b"101"


async def put_in_transaction(client, key, value):
    async with client.transaction() as transaction:
        await transaction.put(key, value)


@pytest.mark.parametrize("put_key", [lambda client, *pair: client.kv.put(*pair), put_in_transaction])
async def test_a_client_writes_a_locked_key_after_its_release(leader, put_key):
    client = await leader.world.connect("ann")
    writing = await increment_under_lock(leader, lambda: asyncio.ensure_future(put_key(client, "users/key", "100")))
    await writing
    assert await stored_value(leader) == b"100"


async def test_a_command_on_a_thread_does_not_store_its_result_over_a_put(leader, monkeypatch):
    kv = (await leader.world.connect("ann")).kv
    writing = []

    async def compute_slowly(compute):
        writing.append(asyncio.ensure_future(kv.put("users/key", "100")))
        await leader.world.advance_time(0.1)
        return compute()

    await leader.query("SADD key a b")
    with monkeypatch.context() as patched:
        patched.setattr(router, "SLICE_ELEMENTS", 1)
        patched.setattr(executor, "asyncio", SimpleNamespace(to_thread=compute_slowly))
        assert await leader.query("SUNIONSTORE key key other") == 2
    await writing[0]
    assert await stored_value(leader) == b"100"


async def test_an_increment_waits_for_a_write_in_the_log_whose_call_has_timed_out(leader):
    await leader.query("GET key")
    proposal = build_proposal(Latch(), {b"users/key": b"100"})
    with leader.unable_to_commit():
        leader.state.replica.propose(proposal)
        await leader.world.until(lambda: proposal.index, "the write is in the log")
        proposal.expire()
        incrementing = asyncio.create_task(leader.query("INCR key"))
        await leader.world.advance_time(0.01)
    assert await incrementing == 101
    assert not leader.space.busy_keys


@pytest.mark.parametrize(("expires", "expected"), [(False, 101), (True, 1)])
async def test_a_queued_transaction_whose_call_has_ended_holds_its_key_until_it_runs_or_expires(
    leader, expires, expected
):
    await leader.query("GET key")
    replica = leader.state.replica
    proposal = Proposal(Latch(), Request(capability="txn"), TxnCommand(ops=[Txn(ops=[PUT])]), writes=None)
    proposal.runs_on_leader = True
    with patch.object(type(replica.executor), "is_backlogged", True):
        replica.propose(proposal)
        proposal.latch.future.cancel()
        incrementing = asyncio.create_task(leader.query("INCR key"))
        await leader.world.advance_time(0.01)
        assert not incrementing.done()
        if expires:
            proposal.expire()
    replica.mark_dirty()
    assert await incrementing == expected


@pytest.mark.parametrize("leader", ["back"], indirect=True)
async def test_an_inherited_write_does_not_undo_the_write_in_flight(leader, prepare_write):
    inherited = InheritedWrites(leader.space.store, leader.state.replica)
    inherited.add(b"key", None, pack(b"1"), [])
    write_100 = await prepare_write()
    writing = asyncio.create_task(write_100())
    await asyncio.sleep(0)
    await inherited.adopt(leader.state.term - 1)
    await writing
    assert await stored_value(leader) == b"100"


@pytest.mark.parametrize("leader", ["back"], indirect=True)
async def test_a_slow_write_in_flight_does_not_delay_the_adoption_and_is_not_undone_by_its_flush(leader, prepare_write):
    inherited = InheritedWrites(leader.space.store, leader.state.replica)
    for key in (b"key", b"other"):
        inherited.add(key, None, pack(b"1"), [])
    write_100 = await prepare_write()
    with leader.unable_to_commit():
        writing = asyncio.create_task(write_100())
        await leader.world.until(lambda: leader.space.busy_keys, "the write is in flight")
        await inherited.adopt(leader.state.term - 1)
        leader.space.store.writes.flush()
        assert not writing.done()
    await writing
    assert await stored_value(leader) == b"100"
    assert (await leader.world.get(b"users/other")).value == b"1"


@pytest.mark.parametrize("value", [b"newer", None])
async def test_a_clients_transaction_across_shards_replaces_what_write_back_has_acknowledged(value):
    keys = "abcdef"
    async with bound_leader(nodes=1, shards=3) as leader:
        assert len({leader.engine.env.shard_of_key(BOUND, key.encode()) for key in keys}) > 1
        client = await leader.world.connect("ann")
        for key in keys:
            await leader.query(f"SET {key} older")
        async with client.transaction() as transaction:
            for key in keys:
                await (transaction.put(f"users/{key}", value) if value else transaction.delete(f"users/{key}"))
        assert [await leader.query(f"GET {key}") for key in keys] == [value] * len(keys)


async def try_put(leader, name=b"users/key"):
    proposal = build_proposal(Latch(), {name: b"100"})
    leader.state.replica.propose(proposal)
    await proposal.latch.future
    return not has_failed(proposal)


@pytest.mark.parametrize("command", ["INCR key", "MSET key 1 other 2"])
async def test_continuous_external_writes_do_not_starve_a_command(command, monkeypatch):
    async def slow_sync(file, sync=MemoryFile.sync):  # The writes then overlap.
        await advance_time(0.005)
        await sync(file)

    async with bound_leader(nodes=3, write="through") as leader:
        await leader.query("GET key")
        monkeypatch.setattr(MemoryFile, "sync", slow_sync)
        puts = []

        async def keep_putting(name):
            while len(puts) < 200:
                puts.append(asyncio.create_task(try_put(leader, name)))
                await leader.world.advance_time(0.002)

        writers = asyncio.gather(keep_putting(b"users/key"), keep_putting(b"users/other"))
        await leader.world.advance_time(0.01)
        await leader.query(command)
        assert len(puts) < 200
        await writers
        await leader.world.advance_time(0.2)
        assert await try_put(leader)


@pytest.mark.parametrize("returns", [True, False])
async def test_a_refused_external_write_goes_before_the_next_script(returns):
    async with bound_leader(nodes=3, write="through") as leader:

        async def script():
            async with KeyLocks(leader.engine, Context(db=BOUND), [b"key"]) as context:
                return await leader.engine.router.query(context, [b"INCR", b"key"])

        async with KeyLocks(leader.engine, Context(db=BOUND), [b"key"]) as context:
            next_script = asyncio.create_task(script())
            assert not await try_put(leader)
            refused_s = leader.world.loop.time()
            assert await leader.engine.router.query(context, [b"INCR", b"key"]) == 1
            assert leader.world.loop.time() - refused_s < RESERVATION_S / 2, "the holder does not wait"
        await leader.world.advance_time(RESERVATION_S / 2)
        assert not returns or await try_put(leader)
        assert await next_script == (101 if returns else 2)
