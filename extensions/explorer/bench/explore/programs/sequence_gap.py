"""Two threads record events in Postgres, while a relay copies new events to a feed.

The naive relay asks for ids above the highest that it has seen. It skips an event that commits after one with a
higher id.
"""

import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

URL = os.environ["DATABASE_URL"]
first_inserted = threading.Event()


def setup() -> None:
    with psycopg.connect(URL) as db:
        db.execute("create table events (id serial primary key, name text)")
        db.execute("create table feed (id int primary key, name text)")


def record_signup() -> None:
    try:
        with psycopg.connect(URL) as db:
            db.execute("insert into events (name) values ('signup')")
            first_inserted.set()
    finally:
        first_inserted.set()


def record_purchase() -> None:
    first_inserted.wait()
    time.sleep(0.6)
    with psycopg.connect(URL) as db:
        db.execute("insert into events (name) values ('purchase')")


def run() -> None:
    with psycopg.connect(URL, autocommit=True) as db, ThreadPoolExecutor() as pool:
        writers = [pool.submit(record_signup), pool.submit(record_purchase)]
        highest, finished = 0, False
        while not finished:
            time.sleep(0.15)
            finished = all(writer.done() for writer in writers)
            if "--naive" in sys.argv:
                events = db.execute("select id, name from events where id > %s order by id", [highest])
            else:
                events = db.execute("select id, name from events where id not in (select id from feed) order by id")
            for number, name in events.fetchall():
                db.execute("insert into feed values (%s, %s)", [number, name])
                highest = number
        for writer in writers:
            writer.result()


def check() -> None:
    with psycopg.connect(URL) as db:
        names = sorted(name for (name,) in db.execute("select name from feed"))
    assert names == ["purchase", "signup"], f"the feed has {names}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
