"""Resets and restores of generated Postgres schemas, judged by what pg_dump shows before and after."""

import random
import re
import subprocess
from contextlib import suppress

import psycopg
import pytest

from tenfold import SyncLocalCluster

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:row-level security")]

BASE = """
    create role reader; create role writer; create extension pgcrypto; create schema billing;
    create type mood as enum ('sad'); create sequence numbers cache 5;
    create table t0 (id serial primary key, c0 text); create table t1 (c1 text) inherits (t0);
    create table t2 (id int default nextval('numbers') primary key, c2 text) partition by hash (id);
    create table t3 partition of t2 for values with (modulus 2, remainder 0);
    create table t4 (c2 text, id int not null);
    alter table t2 attach partition t4 for values with (modulus 2, remainder 1)"""
STATEMENTS = (
    "create table {table} (id int generated always as identity (cache 3) primary key, {column} text)",
    "create table {table} ({column} text) inherits ({other})",
    "create table {table} ()",
    "drop table {table}",
    *["alter table {table} add {column} text default md5(random()::text)"] * 4,
    "alter table {table} add {column} int generated always as (id * 2) stored",
    "alter table {table} add {column} int references {other}",
    *["alter table {table} drop {column}"] * 2,
    "create index on {table} ({column})",
    *["insert into {table} default values"] * 6,
    "update {table} set {column} = md5(random()::text)",
    "delete from {table} where id % 2 = 0",
    "grant select, update on {table} to {role}",
    "grant update ({column}) on {table} to {role}",
    "revoke all on {table} from {role}",
    "alter table {table} owner to {role}",
    "alter table {table} enable row level security; create policy own on {table} to {role} using (id > 1)",
    "grant usage on schema billing to {role}",
    "grant create on schema public to {role}",
    "revoke usage on type mood from public",
    "comment on type mood is '{role}'",
    "comment on schema billing is '{role}'",
    "alter default privileges grant select on tables to {role}",
    "revoke all on function gen_salt(text) from public",
    "revoke all on function pg_sleep from public",
)
COLUMNS = ("c0", "c1", "c2", "c3", "c4", '"Odd, name%"')


@pytest.fixture(scope="module")
def running_cluster():
    with SyncLocalCluster(nodes=1, shards=1) as cluster:
        yield cluster
        cluster.kill(*cluster.nodes)


@pytest.fixture
def cluster(running_cluster):
    running_cluster.reset()
    return running_cluster


def connect(cluster):
    return psycopg.connect(cluster.env()["DATABASE_URL"], autocommit=True)


def run(cluster, statement):
    with connect(cluster) as connection:
        connection.execute(statement)


def change_at_random(cluster, rng, count):
    with connect(cluster) as connection:
        while count:
            table, other = (f"t{number}" for number in rng.sample(range(7), 2))
            role = rng.choice(("reader", "writer"))
            statement = rng.choice(STATEMENTS).format(table=table, other=other, column=rng.choice(COLUMNS), role=role)
            with suppress(
                psycopg.ProgrammingError,
                psycopg.IntegrityError,
                psycopg.InternalError,
                psycopg.errors.ObjectInUse,
                psycopg.NotSupportedError,
            ):
                connection.execute(statement)
                print(statement)
                count -= 1


def dump(cluster):
    """Return pg_dump's lines. Values are paired with their columns, whose order pg_dump itself does not keep."""
    text = subprocess.check_output(["pg_dump", "--column-inserts", cluster.env()["DATABASE_URL"]], text=True)
    lines = []
    for line in text.replace("Odd, name", "Odd name").splitlines():
        if row := re.fullmatch(r"INSERT INTO (\S+) \((.*?)\) .*VALUES \((.*)\);", line):
            lines.append(f"{row[1]} {sorted(zip(row[2].split(', '), row[3].split(', '), strict=True))}")
        elif line and not line.startswith(("--", "\\")):
            lines.append(line.removesuffix(","))
    return sorted(lines)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(1, 12))])
def test_pg_dump_is_the_same_after_each_restore_and_after_a_reset(cluster, seed):
    rng = random.Random(seed)
    empty = dump(cluster)
    run(cluster, BASE)
    change_at_random(cluster, rng, 25)
    saved, snapshot = dump(cluster), cluster.snapshot()
    for count in (2, 6, 3):
        change_at_random(cluster, rng, count)
        cluster.restore(snapshot)
        print("restored")
        assert dump(cluster) == saved
    cluster.reset(20)
    assert dump(cluster) == empty


@pytest.mark.parametrize(
    ("setup", "change"),
    [
        ("alter table t0 add z text; insert into t1 (c0, c1, z) values ('0', '1', 'z')", "alter table t2 add j int"),
        ("alter default privileges grant select on tables to reader", "alter table t2 add j int"),
        ("", "revoke all on function gen_salt(text) from public"),
        ("", "revoke all on function pg_sleep from public"),
    ],
    ids=["inherited column", "default privileges", "function of an extension", "built-in function"],
)
def test_a_restore_keeps_values_in_their_columns_and_privileges_as_they_were(cluster, setup, change):
    run(cluster, f"{BASE}; {setup}")
    saved, snapshot = dump(cluster), cluster.snapshot()
    run(cluster, change)
    cluster.restore(snapshot)
    assert dump(cluster) == saved


def test_a_restore_discards_the_numbers_that_a_session_has_cached(cluster):
    run(cluster, "create sequence numbers cache 20")
    snapshot = cluster.snapshot()
    with connect(cluster) as pooled:
        for _ in range(3):
            assert pooled.execute("select nextval('numbers')").fetchone() == (1,)
            cluster.restore(snapshot)
