"""Record a payment, with retries. The naive version draws a new idempotency key for each attempt."""

import os
import sys
import uuid

import psycopg

URL = os.environ["DATABASE_URL"]


def setup() -> None:
    with psycopg.connect(URL) as database:
        database.execute("CREATE TABLE payments (reference uuid PRIMARY KEY, cents int, paid_at timestamptz)")


def run() -> None:
    reference = uuid.uuid4()
    for _ in range(3):
        if "--naive" in sys.argv:
            reference = uuid.uuid4()
        try:
            with psycopg.connect(URL) as database:
                database.execute("INSERT INTO payments VALUES (%s, 900, now()) ON CONFLICT DO NOTHING", [reference])
            return
        except psycopg.OperationalError as error:
            print(error)
    sys.exit("the payment is not confirmed")


def check() -> None:
    with psycopg.connect(URL) as database:
        payments = database.execute("SELECT cents FROM payments").fetchall()
    assert payments == [(900,)], f"the payments are {payments}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
