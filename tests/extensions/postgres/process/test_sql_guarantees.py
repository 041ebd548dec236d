"""No client of real Postgres servers can weaken a commit or stop a failover."""

import asyncio
import contextlib
import json
import signal
import sys

import psutil
import psycopg
import pytest

from tenfold.client.client import Client
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.programs import find
from tenfold.extensions.postgres.engine.sockets import SERVER_SOCKET
from tenfold.extensions.postgres.engine.superuser import query

pytestmark = pytest.mark.long

SETUP = """
create table marks (way text);
create function weaken() returns void language plpgsql as $$ begin
    execute 'set local synchronous' || '_commit = off'; end $$;
create function mark(way text) returns void language sql as $$ select weaken(); insert into marks values (way) $$;
create procedure mark_and_commit(way text) language plpgsql as $$ begin perform mark(way); commit; end $$;
create role quiet login password 'quiet'; grant all on marks to quiet;
alter role quiet set client_min_messages = error
"""
INSERT = "insert into marks values ('{}')"
SET_CONFIG = "select set_config(%s, %s, false)"
BYPASS_ATTEMPTS = {
    "dashes": ({"options": "--client-min-messages=error"}, None, INSERT),
    "role": ({"user": "quiet", "password": "quiet"}, None, INSERT),
    "hidden warning": ({}, ("client_min_messages", "error"), INSERT),
    "parameter": ({}, ("synchronous_commit", "local"), INSERT),
    "function": ({}, None, "select mark('{}')"),
    "block": ({}, None, "do $$ begin perform mark('{}'); end $$"),
    "procedure": ({}, None, "call mark_and_commit('{}')"),
    "chain": ({}, None, "begin; select mark('{}'); commit and chain"),
}
"""Ways to weaken a commit: connection options, a setting for set_config, and the statement that commits."""


@pytest.fixture
async def cluster(tmp_path):
    try:
        find(tmp_path)
    except LookupError as error:
        pytest.skip(str(error))
    async with LocalCluster(nodes=3, shards=1, protocols=["sql"], sql_superuser=False) as cluster:
        yield cluster


async def connect(cluster, stack, **options):
    connection = await psycopg.AsyncConnection.connect(cluster.env()["DATABASE_URL"], autocommit=True, **options)
    stack.push_async_callback(connection.close)
    return connection


async def read_primary(cluster):
    async with Client.from_directory(cluster.layout.root) as client:
        return json.loads((await client.kv.get("{postgres}/state")).value)["primary"]


async def wait_until(path, condition):
    while await query(path, f"select {condition}", database="tenfold", search_path="public") != [(True,)]:
        await asyncio.sleep(0.05)


@contextlib.contextmanager
def paused_wal_receivers(cluster):
    nodes = cluster.launcher.processes(cluster.nodes).values()
    children = [child for node in nodes for child in node.children(recursive=True)]
    receivers = []
    for child in children:
        with contextlib.suppress(psutil.NoSuchProcess):  # short-lived backends end meanwhile
            if "walreceiver" in " ".join(child.cmdline()):
                receivers.append(child)
    assert len(receivers) == 2
    for receiver in receivers:
        receiver.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for receiver in receivers:
            receiver.send_signal(signal.SIGCONT)


async def test_no_commit_is_reported_while_no_standby_has_it(cluster):
    async with asyncio.timeout(120), contextlib.AsyncExitStack() as stack:
        reader = await connect(cluster, stack)
        await reader.execute(SETUP)
        sessions = {
            attempt: await connect(cluster, stack, **options) for attempt, (options, _, _) in BYPASS_ATTEMPTS.items()
        }
        for attempt, (_, setting, _) in BYPASS_ATTEMPTS.items():
            if setting:
                await sessions[attempt].execute(SET_CONFIG, setting)
        path = str(cluster.layout.node_directory(await read_primary(cluster)) / "postgres" / SERVER_SOCKET)
        await wait_until(path, "count(*) = 2 from pg_stat_replication where state = 'streaming'")
        with paused_wal_receivers(cluster):
            commits = {
                attempt: asyncio.ensure_future(sessions[attempt].execute(statement.format(attempt)))
                for attempt, (_, _, statement) in BYPASS_ATTEMPTS.items()
            }
            waiting = "from pg_stat_activity where wait_event = 'SyncRep' and usename <> 'postgres'"
            await wait_until(path, f"count(*) = 3 {waiting}")
            await query(path, f"select pg_cancel_backend(pid) {waiting}")
            await wait_until(path, f"count(*) = {len(BYPASS_ATTEMPTS)} from marks")
            await asyncio.wait(commits.values(), timeout=0.5)  # the server has answered them all
            assert [attempt for attempt, commit in commits.items() if commit.done()] == []
        await asyncio.gather(*commits.values())


async def test_a_failover_does_not_depend_on_the_default_role_and_errors_are_logged(cluster):
    async with asyncio.timeout(120), contextlib.AsyncExitStack() as stack:
        owner = await connect(cluster, stack)
        await owner.execute("create role admin login createrole password 'x'; create role mute nologin password 'x'")
        with pytest.raises(psycopg.OperationalError, match='"mute" is not permitted to log in'):
            await connect(cluster, stack, user="mute", password="x")
        with pytest.raises(psycopg.errors.UndefinedTable):
            await owner.execute("select from nowhere")
        old = await read_primary(cluster)
        folder = cluster.layout.node_directory(old) / "postgres"
        assert '"nowhere" does not exist' in (folder / "postgres.log").read_text()
        await query(str(folder / SERVER_SOCKET), "alter role tenfold rename to app")
        await cluster.kill(old)
        admin = await connect(cluster, stack, user="admin", password="x")
        await admin.execute("create role after_failover")
        new = await read_primary(cluster)
        assert r"role \"tenfold\" does not exist" in cluster.layout.log_path(new).read_text()


async def test_a_primary_that_is_paused_right_after_its_first_start_is_replaced_before_its_first_lease_ends(cluster):
    async with contextlib.AsyncExitStack() as stack:
        async with asyncio.timeout(120):
            await connect(cluster, stack)
        paused = await read_primary(cluster)
        await cluster.pause(paused)
        stack.push_async_callback(cluster.resume, paused)
        async with asyncio.timeout(15):  # that lease was for 20 s
            await connect(cluster, stack)


async def run_sql_command(cluster, *arguments):
    """Return the exit code and the error output of `tenfold sql`."""
    command = sys.executable, "-m", "tenfold", "sql", *arguments, "--dir", cluster.layout.root
    process = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
    _, errors = await process.communicate()
    return process.returncode, errors.decode()


@pytest.mark.extended
async def test_settings_and_extensions_reach_all_nodes_and_cannot_stop_a_failover(cluster):
    settings = "work_mem=17MB", "shared_buffers=24MB", "log_statement=all", "default_transaction_isolation=serializable"
    async with asyncio.timeout(120), contextlib.AsyncExitStack() as stack:
        assert await run_sql_command(cluster, "enable", "pg_stat_statements") == (0, "")
        code, message = await run_sql_command(cluster, "config", "jit=on", "work_mem=much")
        assert code == 64 and '"work_mem": "much"' in message
        assert await run_sql_command(cluster, "config", *settings) == (0, "")
        folders = {node: cluster.layout.node_directory(node) / "postgres" for node in cluster.nodes}
        for folder in folders.values():
            await wait_until(str(folder / SERVER_SOCKET), "current_setting('work_mem') = '17MB'")

        primary = await read_primary(cluster)
        await cluster.kill(primary)
        while await read_primary(cluster) == primary:
            await asyncio.sleep(0.05)
        connection = await connect(cluster, stack)
        cursor = await connection.execute("select current_setting('work_mem'), current_setting('jit')")
        assert await cursor.fetchall() == [("17MB", "off")]
        cursor = await connection.execute("select calls from pg_stat_statements where query ~ 'current_setting'")
        assert await cursor.fetchall() == [(1,)]
        log = (folders[await read_primary(cluster)] / "postgres.log").read_text()
        assert "select calls" in log and "alter role" not in log, "only the clients' statements are logged"

        await cluster.restart(primary)
        while True:
            with contextlib.suppress(ServerError):
                assert await query(str(folders[primary] / SERVER_SOCKET), "show shared_buffers") == [("24MB",)]
                break
            await asyncio.sleep(0.05)
