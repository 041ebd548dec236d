"""A payment service on Postgres, with a small connection pool. README.md explains the two versions.

Usage: payments.py setup | serve [--naive] | check
"""

import json
import os
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from queue import Empty, LifoQueue

import psycopg
from flask import Flask, request

NAIVE = "--naive" in sys.argv
DATABASE_URL = os.environ["DATABASE_URL"]
VERSION = "naive" if NAIVE else "resilient"
"""In compare.yaml both versions share the table, so each payment names the one that took it."""
RETRY_FOR_S = 8
"""Longer than a failover, and shorter than the 10 s after which the client gives up."""
RETRY_PAUSE_S = 0.1
INSERT = "insert into payments (version, id, cents) values (%s, %s, %s)"

app = Flask(__name__)
pool: LifoQueue[psycopg.Connection] = LifoQueue()


def connect() -> psycopg.Connection:
    if NAIVE:
        return psycopg.connect(DATABASE_URL, autocommit=True)
    # Timeouts: without them, a request waits for as long as the database makes it.
    return psycopg.connect(DATABASE_URL, autocommit=True, connect_timeout=4, options="-c statement_timeout=2s")


def execute(statement: str, values: tuple[object, ...]) -> None:
    try:
        connection = pool.get_nowait()
    except Empty:
        connection = connect()
    try:
        connection.execute(statement.encode(), values)
    finally:
        if NAIVE:
            pool.put(connection)  # A connection that the failover has broken goes back, and fails every later request.
        elif not connection.closed:
            pool.put(connection)  # Reconnects: a broken connection is dropped, so the next request opens a new one.


def record_payment(payment_id: str, cents: int) -> None:
    if NAIVE:
        execute(INSERT, (VERSION, payment_id, cents))
        return
    # Idempotent retries: a failed attempt may have committed, so the id makes a second one do nothing.
    deadline_s = time.monotonic() + RETRY_FOR_S
    while True:
        try:
            execute(f"{INSERT} on conflict do nothing", (VERSION, payment_id, cents))
            return
        except psycopg.OperationalError:
            if time.monotonic() > deadline_s:
                raise
            time.sleep(RETRY_PAUSE_S)


@app.put("/payments/<payment_id>")
def pay(payment_id: str) -> tuple[dict[str, str], int]:
    try:
        record_payment(payment_id, request.get_json()["cents"])
    except psycopg.OperationalError as error:
        return {"error": str(error).partition("\n")[0]}, 503
    return {"version": VERSION, "id": payment_id}, 201


def set_up() -> None:
    with connect() as connection:
        connection.execute("create table payments (version text, id text, cents int, primary key (version, id))")


def find_problem() -> str | None:
    """Look for each payment that the service has acknowledged, and then try to make one more."""
    with connect() as connection:
        stored = set(connection.execute("select version, id from payments"))
    for line in Path(os.environ["TENFOLD_SCRATCH"], "acknowledged.jsonl").read_text().splitlines():
        payment = json.loads(json.loads(line)["reply"])
        if (payment["version"], payment["id"]) not in stored:
            return f"Payment {payment['id']} was acknowledged, but is missing."
    url = f"{os.environ['APP_URL']}/payments/last"
    last = urllib.request.Request(url, b'{"cents": 1}', {"Content-Type": "application/json"}, method="PUT")
    try:
        urllib.request.urlopen(last).close()
    except urllib.error.HTTPError as error:
        return f"The database is healthy again, but a new payment still gets {error.code}."
    return None


def check() -> None:
    invariant = "the service keeps every acknowledged payment, and takes new ones."
    if problem := find_problem():
        sys.exit(f"Invariant broken: {invariant}\n{problem}")
    print(f"Invariant holds: {invariant}")


def serve() -> None:
    app.run(port=int(os.environ["PORT"]))


if __name__ == "__main__":
    {"setup": set_up, "serve": serve, "check": check}[sys.argv[1]]()
