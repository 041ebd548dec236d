"""A retried write never undoes another client's write."""

import asyncio
from contextlib import nullcontext

import pytest

from tenfold import UnknownOutcome
from tenfold.cluster.ports import ChannelBroken
from tenfold.node.engines.cache.durable.messages import RECEIPT_LIFETIME_S
from tenfold.node.engines.cache.native import sessions
from tenfold.proto.gen.node_pb2 import COMMAND
from tests.client.cache.cache_world import BOUND, DATABASES, DURABLE, IN_MEMORY

pytestmark = pytest.mark.virtual_time


class BrokenWrite:
    """Breaks the connection of a client's next write, after `meanwhile` has run. The write arrives, or else is kept."""

    def __init__(self, client, meanwhile, *, arrives=True):
        self.request = None
        self._meanwhile = meanwhile
        self._arrives = arrives
        self._router = client._router
        self._channel_to = self._router.channel
        self._router.channel = self._choose

    def _choose(self, node):
        self._channel = self._channel_to(node)
        return self

    async def call(self, service, method, request, timeout_s):
        if request.requests[0].mode != COMMAND:
            return await self._channel.call(service, method, request, timeout_s=timeout_s)
        del self._router.channel
        self.request = request
        if self._arrives:
            await self._channel.call(service, method, request, timeout_s=timeout_s)
        await self._meanwhile()
        raise ChannelBroken("reset", sent=True)


@pytest.mark.parametrize("db", DATABASES)
async def test_the_same_leader_recognizes_a_retry(ann, bob, db):
    BrokenWrite(ann, lambda: bob.cache.put("key", "bob", db=db))
    await ann.cache.put("key", "ann", db=db)
    assert await ann.cache.get("key", db=db) == b"bob"
    BrokenWrite(ann, lambda: bob.cache.put("key", "bob again", db=db))
    assert await ann.cache.delete("key", db=db)
    assert await ann.cache.get("key", db=db) == b"bob again"


@pytest.mark.parametrize("nodes", [3])
@pytest.mark.parametrize(
    ("db", "arrives", "value"),
    [(DURABLE, True, b"bob"), (DURABLE, False, b"ann"), (BOUND, True, b"bob"), (IN_MEMORY, True, None)],
)
async def test_a_retry_after_a_failover(world, ann, bob, db, arrives, value):
    async def fail_over():
        await world.crash(world.leader_of(db, "key"))
        await bob.cache.put("key", "bob", db=db)

    BrokenWrite(ann, fail_over, arrives=arrives)
    with pytest.raises(UnknownOutcome) if db == BOUND else nullcontext():
        await ann.cache.put("key", "ann", db=db)
    assert await bob.cache.get("key", db=db) == value


@pytest.mark.parametrize("db", DATABASES)
async def test_a_write_that_reached_no_leader_is_applied_by_the_next(world, ann, db):
    await ann.cache.put("key", "before", db=db)
    await world.restart("n1")
    await world.start_engines()
    await ann.cache.put("key", "after", db=db)
    assert await ann.cache.get("key", db=db) == b"after"


@pytest.mark.long
async def test_a_durable_write_is_not_repeated_once_its_receipt_may_have_expired(world, ann, bob):
    async def outlast_receipt():
        await world.restart("n1")
        await bob.cache.put("key", "bob")
        await world.advance_time(RECEIPT_LIFETIME_S + 1)

    BrokenWrite(ann, outlast_receipt)
    with pytest.raises(UnknownOutcome):
        await ann.cache.put("key", "ann", deadline_s=60)
    assert await bob.cache.get("key") == b"bob"


@pytest.mark.parametrize("db", [DURABLE, IN_MEMORY])
@pytest.mark.parametrize("meanwhile", ["a later write", "a new term", "a full table"])
async def test_a_delayed_copy_of_an_acknowledged_write_has_no_effect(world, ann, bob, db, meanwhile, monkeypatch):
    held = BrokenWrite(ann, lambda: world.advance_time(0), arrives=False)
    await ann.cache.put("key", "ann", db=db)
    assert await ann.cache.get("key", db=db) == b"ann"
    if meanwhile == "a later write":
        await ann.cache.put("key", "ann again", db=db)
    elif meanwhile == "a new term":
        await world.restart("n1")
    else:
        monkeypatch.setattr(sessions, "SESSIONS_MAX", 1)
        await bob.cache.put("key", "other", db=2)
    await bob.cache.put("key", "bob", db=db)
    await ann._router.channel("n1").call("Node", "Call", held.request, timeout_s=1)
    assert await bob.cache.get("key", db=db) == b"bob"


async def test_a_command_of_run_is_not_repeated(world, ann):
    BrokenWrite(ann, lambda: world.advance_time(0))
    with pytest.raises(UnknownOutcome):
        await ann.cache.run("INCR", "visits")
    assert await ann.cache.get("visits") == b"1"


@pytest.mark.parametrize("nodes", [3])
async def test_a_paused_leader_only_delays_reads(world, ann):
    await ann.cache.put("key", "value")
    process = world.processes[world.leader_of(DURABLE, "key")]
    world.loop.pause(process)
    assert await asyncio.gather(*(ann.cache.get("key", deadline_s=4) for _ in range(30))) == [b"value"] * 30
    world.loop.resume(process)
