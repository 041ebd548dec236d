"""The superuser of a temporary cluster: what it can do, who is refused, and what must keep working after it."""

import asyncio
import os
import subprocess
from contextlib import AsyncExitStack, ExitStack

import psycopg
import pytest

from tenfold import SyncLocalCluster
from tenfold.cluster.local.snapshot import SnapshotRefused
from tenfold.cluster.remote.balancer import behind_balancer
from tenfold.cluster.remote.remote_cluster import RemoteCluster
from tenfold.cluster.remote.target import RemoteTarget
from tenfold.extensions.postgres.engine.programs import find
from tenfold.extensions.postgres.engine.settings import CLIENT_CONNECTIONS_MAX

pytestmark = pytest.mark.long

TABLES = "create table posts (id int primary key); create table comments (post int references posts)"
RAILS_FIXTURES = """
    alter table comments disable trigger all; insert into comments values (1); insert into posts values (1);
    alter table comments enable trigger all"""
REFUSE_DROPS = """
    create function refuse() returns event_trigger language plpgsql as $$ begin raise 'no drops'; end $$;
    create event trigger no_drops on ddl_command_start when tag in ('DROP SCHEMA', 'DROP OWNED')
        execute function refuse()"""


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    try:
        return find(tmp_path_factory.mktemp("programs"))
    except LookupError as error:
        pytest.skip(str(error))


@pytest.fixture(scope="module")
def running_cluster(programs):
    with SyncLocalCluster(nodes=1, shards=1, protocols=["sql"]) as cluster:
        yield cluster
        cluster.kill(*cluster.nodes)  # A graceful stop of Postgres would take seconds.


@pytest.fixture
def cluster(running_cluster):
    running_cluster.reset()
    return running_cluster


def connect(cluster, **options):
    return psycopg.connect(cluster.env()["DATABASE_URL"], autocommit=True, **options)


def run(cluster, statement, **options):
    """Run statements in a new session, and return the first value of the first one, if it has any."""
    with connect(cluster, **options) as session:
        cursor = session.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


def test_the_owner_does_what_fixtures_and_migrations_do(cluster):
    run(cluster, f"{TABLES}; {RAILS_FIXTURES}")
    run(cluster, "set session_replication_role = replica; insert into comments values (2)")
    run(cluster, "create extension postgres_fdw; create role admin superuser login password 'own'")
    assert run(cluster, "select count(*) from comments") == 2
    assert run(cluster, "select current_user", user="admin", password="own") == "admin"
    assert run(cluster, "select current_user", user="postgres") == "tenfold"
    with pytest.raises(psycopg.Error, match=r"auto\.conf\.tmp|not allowed"):
        run(cluster, "alter system set synchronous_standby_names = ''")


def test_the_roles_of_new_connections_are_looked_up_by_one_backend_which_sees_every_change(cluster):
    lookups = "from pg_stat_activity where usename = 'postgres' and query like 'select rolname from pg_roles %'"
    password = psycopg.conninfo.conninfo_to_dict(cluster.env()["DATABASE_URL"])["password"]

    def log_in():
        with connect(cluster, user="visitor") as connection:
            return connection.execute("select current_user").fetchone()[0]

    with connect(cluster) as owner:
        assert log_in() == "tenfold"
        [backend] = owner.execute(f"select pid {lookups}").fetchall()
        owner.execute(f"create role visitor login password '{password}'")
        assert log_in() == "visitor"
        assert owner.execute(f"select pid {lookups}").fetchall() == [backend]
        owner.execute(f"select pg_terminate_backend(pid, 10000) {lookups}")
        assert log_in() == "visitor"
        owner.execute("drop role visitor")
        assert log_in() == "tenfold"


def test_a_reset_undoes_the_work_of_a_superuser_and_restores_the_privilege(cluster):
    run(cluster, f"create extension postgres_fdw; create server far foreign data wrapper postgres_fdw; {REFUSE_DROPS}")
    run(cluster, "create role admin superuser; create table theirs (); alter table theirs owner to postgres")
    run(cluster, "alter role tenfold nosuperuser")
    cluster.reset()
    leftovers = """select array[(select count(*) from pg_foreign_data_wrapper), (select count(*) from pg_event_trigger),
        (select count(*) from pg_roles where rolname = 'admin'), (select count(to_regclass('theirs')))]"""
    assert run(cluster, leftovers) == [0, 0, 0, 0]
    assert run(cluster, "show is_superuser") == "on"


def test_a_snapshot_keeps_the_privilege_and_refuses_a_disabled_constraint(cluster):
    run(cluster, f"{TABLES}; create extension postgres_fdw")
    snapshot = cluster.snapshot()
    for _ in range(2):
        run(cluster, RAILS_FIXTURES)
        cluster.restore(snapshot)
        assert run(cluster, "select count(*) from comments") == 0
    assert run(cluster, "select count(*) from pg_foreign_data_wrapper") == 1
    run(cluster, "alter table comments disable trigger all")
    with pytest.raises(SnapshotRefused, match=r"a disabled constraint on public\.comments"):
        cluster.snapshot()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can run a program as another user")
async def test_another_user_of_the_host_is_refused_although_it_has_the_password(cluster, programs):
    async def errors_of(variables, user):
        command = [programs.folder / "psql", "--no-psqlrc", "--command=select 1", variables["DATABASE_URL"]]
        result = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, cwd="/", user=user)
        return result.stderr

    assert await errors_of(cluster.env(), "root") == ""
    assert "only to the operating-system user who runs it" in await errors_of(cluster.env(), "daemon")
    remote = await RemoteCluster.connect(RemoteTarget(list(cluster.addresses.values()), ""))
    async with AsyncExitStack() as stack:
        stack.push_async_callback(remote.close)
        await stack.enter_async_context(behind_balancer(remote))
        assert remote.settings.protocols.has_sql_superuser, "a backup over the network keeps the guard"
        assert await errors_of(remote.env(), "root") == ""
        assert "closed the connection" in await errors_of(remote.env(), "daemon")


@pytest.mark.extended
def test_superusers_that_take_every_connection_do_not_stop_a_failover(programs):
    with SyncLocalCluster(nodes=3, shards=1, protocols=["sql"]) as cluster, ExitStack() as sessions:
        run(cluster, f"{TABLES}; {RAILS_FIXTURES}")
        primary = run(cluster, "show cluster_name")
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            for _ in range(CLIENT_CONNECTIONS_MAX + 1):
                sessions.callback(connect(cluster).close)
        cluster.kill(primary)
        assert run(cluster, "show cluster_name") != primary
        run(cluster, "set session_replication_role = replica; insert into comments values (2)")
        cluster.restart(primary)
        cluster.reset()
        run(cluster, f"{TABLES}; {RAILS_FIXTURES}")
