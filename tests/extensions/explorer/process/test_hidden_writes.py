"""A gate learns of the writes that a statement's text and command tag hide. The table's rows say what is true."""

import asyncio
from contextlib import nullcontext, suppress

import psycopg
import pytest

from tenfold import SyncLocalCluster
from tenfold.extensions.explorer.explore.races.footprint import Footprint
from tenfold.extensions.explorer.gating.plan import Point, Shape
from tenfold.extensions.explorer.gating.trace import Request
from tests.process.gates import open_gate

pytestmark = pytest.mark.long

SCHEMA = """
    create table stock as select 0 as n; create table notes as select 1 as n;
    create function add(x int) returns void language sql as 'update stock set n = n + x where x > 0';
    create procedure add_one() language sql as 'select add(1)';
    create function keep() returns trigger language plpgsql as 'begin perform add(1); return null; end';
    create trigger keep before delete on notes for each row execute function keep();
    create table orders (n int);
    create trigger keep after insert on orders for each row execute function keep()"""
STATEMENTS = (
    "select add(1)",
    "select add(0)",
    'select * from public."add" (1)',
    "with s as (update stock set n = n + 1 returning n) insert into notes select n from s where n < 0",
    "with s as (update stock set n = 0 where false returning n) select * from s",
    "call add_one()",
    "do 'begin perform add(1); end'",
    "delete from notes",
    "delete from notes where false",
    "explain analyze select add(1)",
    "select abs(n) from stock for update",
)


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=1) as cluster:
        with psycopg.connect(cluster.env()["DATABASE_URL"]) as connection:
            connection.execute(SCHEMA)
        yield cluster
        cluster.kill("n1")


def connect(cluster):
    return psycopg.AsyncConnection.connect(cluster.env()["DATABASE_URL"], autocommit=True)


async def fetch(connection, query):
    return await (await connection.execute(query)).fetchall()


@pytest.mark.parametrize("is_prepared", [False, True])
@pytest.mark.parametrize("in_block", [False, True])
async def test_a_request_is_a_write_exactly_if_it_has_changed_a_row(cluster, in_block, is_prepared):
    async with open_gate(cluster.addresses["n1"]) as gate, await connect(cluster) as connection:
        for statement in STATEMENTS:
            before, start = await fetch(connection, "table stock"), len(gate.requests)
            async with connection.transaction() if in_block else nullcontext():
                await connection.execute(statement, prepare=is_prepared)
            messages = [message for message in gate.requests[start:] if not message.is_housekeeping]
            has_written = await fetch(connection, "table stock") != before
            assert len(messages) == 1 + in_block
            requests = [Request("web", message, Point(Shape(""))) for message in messages]
            for request in requests:
                request.record_reply(await gate.reply_to(request.message))
                assert request.has_changed_data == has_written, statement
            assert not has_written or requests[0].message.resources[0] == "stock"


@pytest.mark.parametrize("in_block", [False, True])
async def test_a_write_conflicts_with_the_users_of_the_table_that_its_trigger_writes(cluster, in_block):
    requests = []
    async with open_gate(cluster.addresses["n1"]) as gate, await connect(cluster) as connection:
        for statement in ("insert into orders values (1)", "select n from stock", "select n from notes"):
            async with connection.transaction() if in_block else nullcontext():
                await connection.execute(statement)
                requests.append(Request("web", gate.requests[-1], Point(Shape(""))))
            requests[-1].record_reply(await gate.reply_to(requests[-1].message))
    order, *reads = requests
    assert order.message.resources == ["orders"]
    assert [order.conflicts_with(read) for read in reads] == [True, False]
    assert [bool(Footprint.of([order]).conflicts_with(Footprint.of([read]))) for read in reads] == [True, False]


async def test_the_client_does_not_notice_the_probes(cluster):
    async with open_gate(cluster.addresses["n1"]), await connect(cluster) as connection:
        received = asyncio.Event()
        connection.add_notify_handler(lambda _: received.set())
        await connection.execute("listen news")
        await connection.execute("select pg_notify('news', '')")
        assert received.is_set()

        await connection.execute("begin")
        await connection.execute("set transaction isolation level serializable; select add(0)")
        with suppress(psycopg.errors.DivisionByZero):
            await connection.execute("select abs(1 / 0)")
        with pytest.raises(psycopg.errors.InFailedSqlTransaction):
            await connection.execute("select add(0)")
        await connection.execute("rollback")

        async with connection.pipeline():
            assert await fetch(connection, "select abs(-1)") == await fetch(connection, "select abs(1)") == [(1,)]
        assert await fetch(connection, "select name from pg_prepared_statements") == []
        with pytest.raises(psycopg.errors.AdminShutdown):
            await connection.execute("select pg_terminate_backend(pg_backend_pid())")
