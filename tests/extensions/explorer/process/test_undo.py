"""The quick undo and the cached dump of a search, judged by plain SELECTs after generated writes."""

import random

import psycopg
import pytest

from tenfold import LocalCluster
from tenfold.client.clusters import create_client
from tenfold.client.dump import dump
from tenfold.extensions.explorer.explore.running.checkpoint import ClusterCheckpoint, restore_only_postgres
from tenfold.extensions.explorer.runtime.clusters import make_disposable

SCHEMA = """
    create table lists (id serial primary key, name text);
    create table items (id serial primary key, list int references lists on delete cascade, text text);
    insert into lists (name) values ('b'), ('a');
    insert into items (list, text) select 1 + n % 2, repeat('x', n * 37 % 900) from generate_series(1, 30) n;
    create function split() returns void as 'create table parts (n int)' language sql"""
WRITES = (
    "insert into lists (name) values ('{n}')",
    "update lists set name = '{n}' where id = 1",
    "delete from lists where id = 2",
    "insert into items (list, text) values (1, '{n}')",
    "update items set text = '{n}' where id = {n}",
    "delete from items where id = {n}",
    "select split() where {n} < 8",
)
STATE = """select array(select l::text from lists l), array(select i::text from items i), to_regclass('parts'),
    (select last_value from items_id_seq)"""
ITEMS = "select name, text from items join lists on lists.id = list"


@pytest.mark.long
async def test_each_undo_restores_rows_order_and_sequences_and_each_dump_is_current():
    cluster, rng = LocalCluster(nodes=1, shards=1), random.Random(1)
    make_disposable(cluster.launcher)
    async with cluster, create_client(cluster) as client:
        with psycopg.connect(cluster.env()["DATABASE_URL"], autocommit=True) as connection:
            connection.execute(SCHEMA)
            saved, checkpoint = connection.execute(STATE).fetchall(), await ClusterCheckpoint.take(cluster)
            for _ in range(40):
                for write in rng.sample(WRITES, 2):
                    connection.execute(write.format(n=rng.randrange(30)))
                items = [record.value for record in await dump(client) if record.resource == "items"]
                assert sorted((item["list"]["name"], item["text"]) for item in items) == sorted(
                    connection.execute(ITEMS)
                )
                assert await restore_only_postgres(checkpoint.channel, checkpoint.snapshot, only_rows=True)
                assert connection.execute(STATE).fetchall() == saved
            await dump(client)
            connection.execute("alter table lists rename name to title")
            assert {"id": 1, "title": "b"} in [record.value for record in await dump(client, with_generated=True)]
            connection.execute(
                "create table plans (ends date default now()); insert into plans values (default), ('2001-02-03')"
            )
            assert [record.value for record in await dump(client) if record.resource == "plans"] == [
                {},
                {"ends": "2001-02-03"},
            ]
            await checkpoint.discard()


CATALOG_WRITES = (
    "select lo_put(4242, 0, 'other')",
    "select run('alter table notes add column extra int')",
    "select run('create role visitor')",
)
CATALOG_STATE = "select lo_get(4242), notes::text, to_regrole('visitor') from notes"


@pytest.mark.long
async def test_an_undo_takes_back_what_a_select_has_written_to_the_catalogs():
    cluster = LocalCluster(nodes=1, shards=1)
    make_disposable(cluster.launcher)

    def execute(statement):
        with psycopg.connect(cluster.env()["DATABASE_URL"], autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.description and cursor.fetchall()

    async with cluster:
        execute("create table notes as select 1 as n; select lo_from_bytea(4242, 'first')")
        execute("create function run(text) returns void language plpgsql as 'begin execute $1; end'")
        saved, checkpoint = execute(CATALOG_STATE), await ClusterCheckpoint.take(cluster)
        for write in CATALOG_WRITES:
            execute(write)
            assert execute(CATALOG_STATE) != saved
            assert await restore_only_postgres(checkpoint.channel, checkpoint.snapshot, only_rows=True)
            assert execute(CATALOG_STATE) == saved, write
        await checkpoint.discard()
