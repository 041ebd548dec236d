"""A migration adds a column of prices in cents to a Postgres table and fills it. It is run again if it fails.

Both versions skip the migration if the column exists. The naive one commits each statement by itself, so after an
interruption the column exists and is never filled.
"""

import os
import sys

import psycopg

URL = os.environ["DATABASE_URL"]
HAS_COLUMN = "select 1 from information_schema.columns where table_name = 'products' and column_name = 'cents'"


def setup() -> None:
    with psycopg.connect(URL) as db:
        db.execute("create table products (name text primary key, price numeric)")
        db.execute("insert into products values ('lamp', 9.50), ('pen', 1.25)")


def run() -> None:
    with psycopg.connect(URL, autocommit="--naive" in sys.argv) as db:
        db.execute("select pg_advisory_lock(1)")  # One migration at a time.
        if not db.execute(HAS_COLUMN).fetchone():
            db.execute("alter table products add column cents int not null default 0")
            db.execute("update products set cents = price * 100")


def check() -> None:
    with psycopg.connect(URL) as db:
        prices = db.execute("select name, cents from products order by name").fetchall()
    assert prices == [("lamp", 950), ("pen", 125)], f"the prices are {prices}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
