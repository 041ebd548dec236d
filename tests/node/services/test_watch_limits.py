"""A node's limits on watches: what takes a place, how a refused watch fails, and what a stalled client can hold."""

import asyncio
from contextlib import ExitStack
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.client.cli.cluster.limits_view import limits_document, limits_text
from tenfold.client.client import Client
from tenfold.client.core.shard_stream import is_limit_refusal
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.node.services import watch_limits
from tenfold.node.services.watch_limits import WatchLimits
from tenfold.proto.gen.node_pb2 import WatchRequest
from tests.node.cluster_world import FAST, ClusterWorld, Context
from tests.refused import refused

pytestmark = pytest.mark.virtual_time

TWO_WATCHES = replace(FAST, watches_max=2)


def used(node, name):
    return next(use.used for use in node.status().limits if use.name == name)


@given(st.lists(st.tuples(st.booleans(), st.sampled_from([b"a", b"b"]), st.integers(1, 3))))
def test_a_range_takes_as_many_places_as_it_has_streams_in_one_shard(steps):
    limits = WatchLimits(DEFAULT)
    streams = {start: {shard: [] for shard in (1, 2, 3)} for start in (b"a", b"b")}
    for opens, start, shard in steps:
        if opens:
            streams[start][shard].append(ExitStack())
            streams[start][shard][-1].enter_context(limits.admit(WatchRequest(start=start, shard=shard)))
        elif streams[start][shard]:
            streams[start][shard].pop(0).close()
        assert limits.usage()[0].used == sum(max(map(len, by_shard.values())) for by_shard in streams.values())


@pytest.mark.parametrize(
    ("request_of", "admitted"),
    [
        (lambda number: WatchRequest(start=b"%d" % number), 2),
        (lambda number: WatchRequest(shard=number), 32),
        (lambda number: WatchRequest(capability="lock", start=b"a%d" % number), 2),
        (lambda number: WatchRequest(internal=True), 2),
    ],
)
def test_clients_recognize_the_refusal_of_every_limit(request_of, admitted):
    limits = WatchLimits(TWO_WATCHES)
    with ExitStack() as streams:
        for number in range(admitted):
            streams.enter_context(limits.admit(request_of(number)))
        with refused(Code.OVERLOADED) as caught:
            streams.enter_context(limits.admit(request_of(admitted)))
    assert is_limit_refusal(caught.value) and not any(use.used for use in limits.usage())


async def test_a_prefix_takes_one_place_and_neither_locks_nor_the_node_take_any():
    async with ClusterWorld(nodes=1, shards=4, limits=TWO_WATCHES) as world, world.client() as client:
        node = world.nodes["n1"]
        locks = [await client.lock.acquire(f"l{number}", ttl=3) for number in range(3)]
        await world.until(lambda: used(node, "lease_listeners") == 2, "the holders listen")
        await client.kv.watch(prefix="a").start()
        second = client.kv.watch(prefix="b")
        await second.start()
        with pytest.raises(TenfoldError, match=r"n1 refuses .*: more than 2 watches on this node") as caught:
            await client.kv.watch(prefix="c", deadline_s=1).start()
        assert caught.value.code is Code.OVERLOADED
        statuses = [type("Status", (), {"node": "n1", "reply": node.status()})]
        assert limits_text(statuses) == ["n1 uses 2 of 2 watches, 2 of 2 lease listeners"]
        assert "8 of 32 watch streams" in limits_text(statuses, verbose=True)[0]
        assert {"node": "n1", "limit": "stream_long_polls", "used": 0, "maximum": 1024} in limits_document(statuses)

        async with Client([node.address], dial=world.dial(world.process("own")), principal="tenfold-node") as own:
            await own.kv.watch("settings").start()
            forwarded = own.kv.watch("d", deadline_s=1)
            forwarded.is_for_user = True
            with refused(Code.OVERLOADED):
                await forwarded.start()
        await second.stop()
        await client.kv.watch(prefix="c").start()
        for lock in locks:
            await lock.release()


async def test_after_a_failover_every_watch_continues_or_names_the_limit():
    async with ClusterWorld(shards=3, limits=TWO_WATCHES) as world, world.client() as client:
        shards = (1, 2, 3)
        await world.until(lambda: len({world.leader(shard) for shard in shards} - {None}) == 3, "the leaders spread")
        names = [f"k{number}" for number in range(60)]
        keys = [
            key
            for shard in shards
            for key in [name for name in names if client._router.shard_of(name.encode()) == shard][:2]
        ]
        watches = [client.kv.watch(key) for key in keys]
        for watch in watches:
            await watch.start()
        await world.crash("n1")
        for key in keys:
            await client.kv.put(key, "new")
        async with asyncio.timeout(8):
            outcomes = await asyncio.gather(*map(anext, watches), return_exceptions=True)
        failed = [number for number, outcome in enumerate(outcomes) if isinstance(outcome, TenfoldError)]
        assert len(failed) == 2 and all("more than 2 watches" in outcomes[number].message for number in failed)
        token = watches[failed[0]].token
        for watch in watches:
            await watch.stop()
        async with client.kv.watch(keys[failed[0]], token=token) as resumed:
            assert (await anext(resumed)).value == b"new"


async def test_a_stalled_client_holds_a_limited_total_and_does_not_stall_another():
    limits = replace(FAST, watch_batch_bytes_max=256)
    async with ClusterWorld(nodes=1, limits=limits) as world:
        node = await world.wait_for_leader()

        async def open_stream(client_id):
            request = WatchRequest(shard=1, shard_version=1, from_now=True, client_id=client_id)
            stream = node.service.watch(request, Context())
            await anext(stream)
            return stream

        stalled = [await open_stream(1) for _ in range(3)]
        healthy = await open_stream(2)
        await world.put(b"k", bytes(limits.watch_unsent_bytes_max // 2))
        first, second, third = [await anext(stream) for stream in stalled]
        assert first.events and second.events
        assert (third.code, third.message) == (
            Code.OVERLOADED,
            "more than 32768 bytes of unsent events of watches on this node",
        )
        assert used(node, "watch_unsent_bytes") == first.ByteSize() + second.ByteSize()
        assert (await anext(healthy)).events
        for stream in (*stalled, healthy):
            await stream.aclose()
        assert not used(node, "watch_unsent_bytes")


async def test_many_quiet_watches_hear_of_progress_less_often_but_before_their_history_ends(monkeypatch):
    monkeypatch.setattr(watch_limits, "PROGRESS_REPLIES_PER_S", 0.1)
    async with ClusterWorld(nodes=1, limits=replace(FAST, feed_records_max=20)) as world:
        request = WatchRequest(shard=1, shard_version=1, from_now=True, start=b"quiet", end=b"r")
        stream = (await world.wait_for_leader()).service.watch(request, Context())
        await anext(stream)
        clock = asyncio.get_running_loop().time
        for puts, wait_s in (1, 0), (1, 10), (5, 1):
            started_at = clock()
            reply = asyncio.ensure_future(anext(stream))
            for _ in range(puts):
                await world.put(b"busy", b"")
            await reply
            assert clock() - started_at == pytest.approx(wait_s, abs=0.5) or not wait_s
        await stream.aclose()
