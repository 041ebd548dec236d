"""The primary of Postgres on a node whose disk hangs."""

import asyncio
from contextlib import suppress

import psycopg
import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.extensions.postgres.process.postgres_primary import find_primary
from tests.process.hanging_disk import hanging_disk


@pytest.mark.extended
@pytest.mark.usefixtures("postgres")
async def test_the_postgres_primary_leaves_a_node_whose_disk_hangs():
    async with LocalCluster(nodes=3, shards=1, protocols=["sql"]) as cluster:

        async def execute(statement):
            async with await psycopg.AsyncConnection.connect(cluster.env()["DATABASE_URL"], autocommit=True) as session:
                return (await session.execute(statement)).rowcount

        await execute("create table rows as select 1 as number")
        while any(status.reply.behind for status in await cluster.status()):
            await asyncio.sleep(0.1)
        stalled = await find_primary(cluster)
        async with hanging_disk(cluster, stalled):
            while await find_primary(cluster) == stalled:
                await asyncio.sleep(0.1)
            while True:
                with suppress(psycopg.OperationalError):
                    assert await execute("update rows set number = 2") == 1
                    break
