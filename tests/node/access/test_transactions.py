"""What a named credential can do with another client's transaction across shards. No leader sweeps in these tests."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from tenfold.client.core.request import raise_if_error
from tenfold.client.core.session import Session
from tenfold.cluster.errors import Code, InvalidArgument, PermissionDenied
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp
from tenfold.proto.gen.txn_pb2 import Txn
from tests.node.access.native_requests import command, credential, send
from tests.node.access.restricted_world import RestrictedWorld
from tests.node.engines.two_phase_commit.delivery_world import SHARDS, name_in
from tests.node.engines.two_phase_commit.stalled import PARTICIPANT, PRIMARY, Stalled, put

pytestmark = pytest.mark.virtual_time

KEYS = [name_in(PARTICIPANT, "order/"), name_in(PRIMARY, "stock/")]
GRANTS = {"owner": ["write:kv"], "reader": ["read:kv"], "writer": ["write:kv"]}


@asynccontextmanager
async def paused_transaction(monkeypatch, other, *, before):
    """Pause the owner's transaction before a method of its coordinator. `resume` lets it end."""
    async with (
        RestrictedWorld(monkeypatch, **GRANTS) as world,
        world.client_of("owner") as owner,
        world.client_of(other) as client,
    ):
        ids, resumed = [], asyncio.Event()
        proceed = getattr(owner.txn, before)

        async def pause(plan, txn_id, *rest):
            ids.append(txn_id)
            await resumed.wait()
            return await proceed(plan, txn_id, *rest)

        async def resume():
            resumed.set()
            await task

        monkeypatch.setattr(owner.txn, before, pause)
        task = asyncio.ensure_future(owner.txn.run(*(put(key, "new") for key in KEYS)))
        await world.until(lambda: ids, "the transaction is paused")
        txn_id = (await intent_on(client, KEYS[0])).id
        yield SimpleNamespace(world=world, client=client, id=txn_id, attempts=ids, resume=resume)
        task.cancel()


async def intent_on(client, key):
    """Return the intent that a read of a locked key reveals."""
    reads = client.kv._reads["linearizable"]
    request = client._context.send(PARTICIPANT, reads, [key.encode()], len(key), client.txn.deadline(None))
    _, _, (lock,) = raise_if_error(await request.future)
    return lock.intent


async def send_step(client, shard, **fields):
    return raise_if_error(await client.txn.send(shard, Txn(**fields), client.txn.deadline(None)))


async def read_state(client, shard, txn_id):
    return await client.txn._read_transaction_state(shard, txn_id, client.txn.deadline(None))


async def assert_refused(client, shard, **fields):
    with pytest.raises(PermissionDenied):
        await send_step(client, shard, **fields)


async def values(client):
    return [item and item.value for item in await client.kv.get_many(KEYS)]


@pytest.mark.parametrize("other", ["reader", "writer"])
async def test_only_its_coordinator_decides_a_transaction_that_has_not_expired(monkeypatch, other):
    async with paused_transaction(monkeypatch, other, before="_commit_at_primary") as paused:
        client = paused.client
        await assert_refused(client, PARTICIPANT, step=Txn.FINISH, id=paused.id, committed=True)
        await assert_refused(client, PARTICIPANT, step=Txn.FINISH, id=paused.id)
        await assert_refused(client, PRIMARY, id=paused.id, shards=[PARTICIPANT])
        await assert_refused(client, SHARDS, step=Txn.PREPARE, id=paused.id, home=PRIMARY)
        await assert_refused(client, PRIMARY, step=Txn.SETTLE, id=paused.id)
        proof = (await read_state(client, PARTICIPANT, paused.id)).abort_proof
        await assert_refused(client, PRIMARY, step=Txn.SETTLE, id=paused.id, proof=proof)
        assert await values(client) == [None, None]
        await paused.resume()
        assert await values(client) == [b"new", b"new"] and len(paused.attempts) == 1


async def test_a_reader_can_apply_a_commit_but_not_undo_it(monkeypatch):
    async with paused_transaction(monkeypatch, "reader", before="_resolve_intents") as paused:
        client = paused.client
        await assert_refused(client, PARTICIPANT, step=Txn.FINISH, id=paused.id)
        (decision,) = (await read_state(client, PRIMARY, paused.id)).decisions
        await assert_refused(client, PARTICIPANT, step=Txn.FINISH, id=paused.id, proof=decision.proof)
        await assert_refused(client, PARTICIPANT, step=Txn.FINISH, id=bytes(16), committed=True, proof=decision.proof)

        await paused.world.advance_time(1.1)
        proof = (await read_state(client, PARTICIPANT, paused.id)).abort_proof
        await assert_refused(client, SHARDS, step=Txn.SETTLE, id=paused.id, proof=proof)  # not the primary
        await assert_refused(client, PARTICIPANT, step=Txn.FINISH, id=paused.id, proof=proof)
        assert (await send_step(client, PRIMARY, step=Txn.SETTLE, id=paused.id, proof=proof)).committed
        assert await values(client) == [b"new", b"new"]


async def test_the_result_of_a_repeated_sequence_number_gets_no_proof(monkeypatch):
    """A shard answers a duplicate with the first result, whatever step it carries."""
    async with paused_transaction(monkeypatch, "reader", before="_commit_at_primary") as paused:
        client = paused.client
        await paused.world.advance_time(1.1)
        proof = (await read_state(client, PARTICIPANT, paused.id)).abort_proof
        monkeypatch.setattr(Session, "issue", lambda session: 1)
        monkeypatch.setattr(Session, "close", lambda session, sequence: None)
        unrelated = await send_step(client, PRIMARY, token=b"token")
        result = await send_step(client, PRIMARY, step=Txn.SETTLE, id=paused.id, proof=proof)
        assert result.committed and result == unrelated


@pytest.mark.long
@pytest.mark.parametrize("other", ["reader", "writer"])
async def test_a_blocked_client_aborts_an_expired_transaction(monkeypatch, other):
    async with paused_transaction(monkeypatch, other, before="_commit_at_primary") as paused:
        client, loop = paused.client, paused.world.loop
        started_s = loop.time()
        if other == "writer":
            await client.kv.delete(KEYS[0])
        else:
            intent = await intent_on(client, KEYS[0])
            await client.txn.resolve_intents(PARTICIPANT, [intent], abort_after_s=0)
        assert 0.9 < loop.time() - started_s < 1.2
        assert not (await read_state(client, PARTICIPANT, paused.id)).intents
        await paused.resume()
        assert await values(client) == [b"new", b"new"] and len(paused.attempts) == 2


async def test_a_transaction_of_a_credential_takes_three_calls(monkeypatch):
    async with RestrictedWorld(monkeypatch, **GRANTS) as world, world.client_of("owner") as owner:
        await owner.txn.run(*(put(key, "opens the sessions") for key in KEYS))
        world.calls.clear()
        await owner.txn.run(*(put(key, "new") for key in KEYS))
        assert [len(call.requests) for call in world.calls] == [1, 1, 1]


async def test_an_intent_needs_a_primary_that_can_abort_it(monkeypatch):
    async with RestrictedWorld(monkeypatch) as world, world.client() as client:
        for primary in (0, SHARDS + 1):
            with pytest.raises(InvalidArgument, match=r"ops\.home"):
                await Stalled.prepare(client, put(KEYS[0], "locked"), primary=primary)


async def test_a_reader_cannot_add_offsets_to_a_kafka_transaction():
    commits = [StreamOp(kind=StreamOp.OFFSET, topic="topic", name="group", producer=producer) for producer in (0, 7)]
    _, replies = await send(credential("read:stream"), *(command("stream", StreamCommand(ops=[op])) for op in commits))
    assert [reply.code for reply in replies] == [Code.OK, Code.PERMISSION_DENIED]
