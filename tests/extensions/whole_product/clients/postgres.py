"""psycopg and `tenfold sql` on real Postgres servers: roles, durability, standbys and backups."""

import json
import os
import sys
from pathlib import Path
from subprocess import PIPE, run
from tempfile import NamedTemporaryFile

import psycopg

URL = os.environ["DATABASE_URL"]
USER_ENVIRONMENT = os.environ.copy()
os.environ.pop("PGSERVICE", None)  # psycopg would obey it, whereas `tenfold sql` must ignore it
connection = psycopg.connect(URL)
TOTALS_BY_NAME = "select name, sum(amount) from people join orders on people.id = person group by name order by name"


def place_order(name, amount):
    with connection.transaction():
        connection.execute("insert into orders select id, %s from people where name = %s", [amount, name])


def expect_error(error, statement, connection=connection):
    try:
        with connection.transaction():
            connection.execute(statement)
    except error:
        return
    raise AssertionError(f"not refused: {statement}")


def fetch_value(connection, query):
    return connection.execute(query).fetchone()[0]


def check_roles():
    """Clients can create roles, but cannot grant access to the host or become the superuser."""
    with connection.transaction():
        connection.execute("create role app login password 'app''s'")
        connection.execute("grant app to tenfold")
        connection.execute("create schema app authorization app")
    for privileged_role in ("pg_execute_server_program", "pg_read_server_files", "pg_write_server_files", "postgres"):
        expect_error(psycopg.errors.InsufficientPrivilege, f"grant {privileged_role} to app")
    for name, role in [("postgres", "tenfold"), ("nobody", "tenfold"), ("tenfold", "tenfold")]:
        with psycopg.connect(URL, user=name) as session:
            assert fetch_value(session, "select current_user") == role


def create_table_as_app(name):
    with psycopg.connect(URL, user="app", password="app's") as app:
        assert fetch_value(app, "select current_user") == "app"
        app.execute(f"create table {name} ()")


def check_synchronous_commit():
    """Neither a role's settings nor a client's options turn off synchronous commit."""
    connection.execute("alter role tenfold set synchronous_commit = off")
    connection.commit()
    with psycopg.connect(URL, options="-c synchronous_commit=off") as session:
        assert fetch_value(session, "show synchronous_commit") == "on"


def check_standby():
    """A standby soon has all earlier commits, and rejects writes."""
    with psycopg.connect(URL, dbname="tenfold@standby", autocommit=True) as session:
        while fetch_value(session, "select count(*) from people") < 2:
            pass
        assert int(fetch_value(session, "show tenfold.behind_ms")) >= 0
        expect_error(psycopg.errors.ReadOnlySqlTransaction, "create table none ()", session)


def run_sql_command(*arguments, stdin=None, code=0):
    """Run `tenfold sql`, check its exit code and return its output."""
    directory_option = ["--dir", os.environ["TENFOLD_DIR"]]
    command = [Path(sys.executable).with_name("tenfold"), "sql", *arguments, *directory_option]
    result = run(command, input=stdin, stdout=PIPE, check=False, env=USER_ENVIRONMENT)
    assert result.returncode == code, arguments
    return result.stdout


def dump_and_load():
    """A dump is loaded completely or not at all, into a new database or in place of existing objects."""
    create_people()
    dumped = run_sql_command("dump", "--table", "people")
    run_sql_command("load", "-", "copy", stdin=dumped[:-1], code=1)
    run_sql_command("copy", "-c", "select", code=2)  # the failed load left no database
    run_sql_command("load", "-", "copy", stdin=dumped)
    with NamedTemporaryFile() as file:
        file.write(run_sql_command("dump", "copy"))
        file.flush()
        run_sql_command("copy", "-c", "delete from people")
        run_sql_command("load", file.name, "copy", "--clean")
    assert run_sql_command("copy", "select name from people order by id", "-At") == b"ann\nbob\n"


def create_people():
    with connection.transaction():
        connection.execute("create table people (id serial primary key, name text unique)")
        connection.execute("create table orders (person int references people, amount numeric)")
        connection.cursor().executemany("insert into people (name) values (%s)", [["ann"], ["bob"]])


def before():
    create_people()
    place_order("ann", 10)
    place_order("bob", 5)
    with connection.transaction(force_rollback=True):
        place_order("ann", 1000)
    check_roles()
    create_table_as_app("mine")
    check_synchronous_commit()
    check_standby()
    assert run_sql_command("-c", "select name from people order by id", "-At") == b"ann\nbob\n"


def after():
    assert connection.execute(TOTALS_BY_NAME).fetchall() == [("ann", 10), ("bob", 5)]
    connection.commit()
    place_order("bob", 2)
    assert connection.execute(TOTALS_BY_NAME).fetchall() == [("ann", 10), ("bob", 7)]
    create_table_as_app("yours")
    check_standby()
    status = json.loads(run_sql_command("status", "--json"))
    assert status["open"]
    assert sorted(server["is"] for server in status["servers"]) == ["away", "primary", "standby"]
    away = [server["node"] for server in status["servers"] if server["is"] == "away"]
    assert away == [os.environ.get("FAILED_NODE", "n1")]
