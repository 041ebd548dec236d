"""The Spark example's totals are exact after its driver and a node are killed in the middle of a batch."""

import asyncio
import json
import os
import random
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest
import redis

OPENING = datetime(2025, 1, 1, 9, tzinfo=UTC)


class Sales:
    """Produces sales, and keeps their true totals. Each call of `produce` adds to the same windows."""

    def __init__(self, tenfold):
        self.tenfold = tenfold
        self.random = random.Random(1)
        self.totals = Counter()
        self.count = 0
        tenfold.client.stream.create("sales", partitions=1)

    async def produce(self):
        """Append 100 sales in one batch, so that Spark sees all of them or none."""
        async with self.tenfold.async_client() as client:
            await asyncio.gather(*(self._sell(client) for _ in range(100)))

    def _sell(self, client):
        shop, amount = self.random.choice(["north", "south", "west"]), self.random.randint(1, 999)
        moment = OPENING + timedelta(seconds=self.random.randrange(180))
        self.totals[f"{moment:%Y-%m-%d %H:%M} {shop}"] += amount
        self.count += 1
        return client.stream.produce("sales", str(amount), key=shop, time=moment)

    def leader(self):
        return self.tenfold.client.stream.describe("sales")[0].leader


def read_totals():
    with redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True, socket_timeout=60) as database:
        return {window: int(total) for window, total in database.hgetall("totals").items()}


def committed_offset(checkpoints):
    """Return the offset at which Spark's last finished batch ended."""
    batches = [int(path.name) for path in checkpoints.glob("commits/[0-9]*")]
    if not batches:
        return 0
    return json.loads((checkpoints / f"offsets/{max(batches)}").read_text().splitlines()[-1])["sales"]["0"]


@pytest.mark.parametrize("naive", [False, True], ids=["correct", "naive"])
def test_only_idempotent_writes_keep_the_totals_exact(tenfold, programs, tmp_path, naive):
    sales, checkpoints = Sales(tenfold), tmp_path / "checkpoints"
    command = ["spark", "sales.py", checkpoints, *(["--naive"] if naive else [])]

    def produce_and_wait():
        asyncio.run(sales.produce())
        programs.wait_for(lambda: committed_offset(checkpoints) == sales.count)

    driver = programs.start(*command)
    produce_and_wait()
    with tenfold.faults.kill(sales.leader()):  # The running query survives a failover.
        produce_and_wait()
        before_crash = read_totals()
    assert before_crash == sales.totals

    # Only the first write of the next batch is answered, so the driver dies before it can commit the batch.
    with tenfold.faults.hang("redis", op="HINCRBY" if naive else "HSET", skip=1):
        asyncio.run(sales.produce())
        programs.wait_for(lambda: read_totals() != before_crash)
        programs.kill(driver)
    assert committed_offset(checkpoints) == 200
    tenfold.kill(sales.leader())
    programs.start(*command)
    produce_and_wait()

    if naive:
        assert sum(read_totals().values()) > sales.totals.total()
    else:
        assert read_totals() == sales.totals
