"""A batch waits for the writers of the last commit, and for no others."""

import asyncio
import time

from tenfold.node.engines.cache.durable import group_commit
from tenfold.node.engines.cache.durable.group_commit import GroupCommit
from tenfold.node.engines.cache.durable.keyspace import Batch

HOUR_S = 3600


def after_a_commit(writers, duration_s):
    """Return the delay and the open batch when the first of the writers of a commit has come back."""
    delay = GroupCommit(time.monotonic)
    committed = Batch()
    committed.writers = writers
    batch = Batch()
    delay.record_commit(committed, batch, duration_s)
    delay.add_writer(batch)
    return delay, batch


async def test_a_batch_waits_until_all_writers_are_back(monkeypatch):
    monkeypatch.setattr(group_commit, "DELAY_S_MAX", HOUR_S)
    async with asyncio.timeout(30):
        delay, batch = after_a_commit(writers=1, duration_s=HOUR_S)
        await delay.wait_for_writers(batch)
        delay, batch = after_a_commit(writers=3, duration_s=HOUR_S)
        waiting = asyncio.ensure_future(delay.wait_for_writers(batch))
        for _ in range(2):
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            assert not waiting.done()
            delay.add_writer(batch)
        await waiting


async def test_a_writer_that_stays_away_delays_the_others_only_briefly():
    async with asyncio.timeout(30):
        delay, batch = after_a_commit(writers=2, duration_s=HOUR_S)
        await delay.wait_for_writers(batch)
