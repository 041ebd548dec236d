"""Watching the holder of a lock."""

import asyncio
from contextlib import AsyncExitStack
from unittest.mock import patch

import pytest

from tenfold.client.lock.calls import LockCalls
from tenfold.cluster.errors import Code, TenfoldError
from tests.client.virtual_time import advance_time
from tests.refused import refused


async def test_a_watch_that_has_failed_does_not_wait_forever(client):
    async def fail(*_):
        raise TenfoldError(Code.WRONG_CLUSTER, "another cluster")
        yield  # This makes it a generator.

    with patch.object(LockCalls, "follow_events", fail):
        async with asyncio.timeout(10), client.lock.watch("jobs") as watch:
            await anext(watch)
            for _ in range(2):
                with refused(Code.WRONG_CLUSTER, "another cluster"):
                    await anext(watch)


async def test_stop_ends_the_iteration_of_a_waiting_task(client):
    watch = client.lock.watch("jobs")
    await anext(watch)
    waiting = asyncio.ensure_future(anext(watch, "ended"))
    await advance_time(0.1)
    await watch.stop()
    assert await asyncio.wait_for(waiting, 10) == "ended"


async def test_stop_ends_the_iteration_of_a_task_that_is_starting_the_watch(client):
    watch = client.lock.watch("jobs")
    starting = asyncio.ensure_future(anext(watch, "ended"))
    await asyncio.sleep(0)
    await watch.stop()
    assert await asyncio.wait_for(starting, 10) == "ended"


@pytest.mark.parametrize("cluster", [{"client_watch_events_max": 1}], indirect=True)
async def test_a_watch_that_stopped_with_a_full_queue_restarts_with_the_current_holder(client):
    watch = client.lock.watch("jobs")
    await watch.start()  # The initial state fills the queue.
    await watch.stop()
    async with asyncio.timeout(10), client.lock.hold("jobs") as held, watch:
        assert (await anext(watch)).holder.token == held.token


@pytest.mark.parametrize("cluster", [{"client_watch_events_max": 1}], indirect=True)
async def test_a_change_that_did_not_fit_into_the_queue_is_reported_after_a_restart(client):
    watch = client.lock.watch("jobs")
    await watch.start()
    async with asyncio.timeout(10), client.lock.hold("jobs") as held:
        await advance_time(0.1)  # The watch now waits for space in its queue.
        await watch.stop()
        async with watch:
            holder = await anext(change.holder async for change in watch if change.holder)
        assert holder.token == held.token


async def test_a_watch_says_why_each_holder_left(client):
    async with asyncio.timeout(10), client.lock.watch("jobs") as watch:
        await (await client.lock.acquire("jobs")).release()
        (await client.lock.acquire("jobs", ttl=1)).abandon()
        await client.lock.acquire("jobs", wait=5)
        await client.lock.force_release("jobs")
        changes = [await anext(watch) for _ in range(6)]
    assert [change.cause for change in changes] == ["", "", "released", "", "expired", "revoked"]


@pytest.mark.parametrize(
    "call",
    [
        lambda client, **options: client.lock.list(**options),
        lambda client, **options: client.lock.release_token("jobs", 1, **options),
        lambda client, **options: client.cache.configure(15, policy="lru", **options),
    ],
    ids=["lock.list", "lock.release_token", "cache.configure"],
)
async def test_the_deadline_of_some_calls_limits_each_of_their_requests(cluster, client, call):
    await call(client)  # The first write also opens a session.
    cluster.delay_s = dict.fromkeys(cluster.worlds, 0.6)
    await call(client, deadline_s=1)
    with pytest.raises(TenfoldError):
        await call(client, deadline_s=0.5)


@pytest.mark.parametrize("cluster", [{"lock_list_max": 2}], indirect=True)
async def test_a_lock_with_too_many_holders_to_list_says_how_many_it_has(client):
    async with AsyncExitStack() as holds:
        for number in range(3):
            await holds.enter_async_context(client.lock.hold("jobs", mode="shared", owner=f"reader {number}"))
        info = await client.lock.check("jobs")
        assert (len(info.holders), info.holders_count) == (2, 3)


@pytest.mark.parametrize("cluster", [{"scan_bytes_max": 600}], indirect=True)
async def test_the_end_of_a_page_does_not_cut_a_lock_off(client):
    names = [f"{{one shard}}{number}" for number in range(3)]
    async with AsyncExitStack() as holds:
        for name in names:
            for number in range(4):
                await holds.enter_async_context(client.lock.hold(name, mode="shared", owner=f"reader {number}"))
        assert [(info.name, len(info.holders)) for info in await client.lock.list()] == [(name, 4) for name in names]
