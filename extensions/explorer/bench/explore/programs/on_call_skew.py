"""Two doctors ask for leave, and one must stay. The naive version trusts REPEATABLE READ, which allows write skew."""

import os
import sys
import time

import psycopg

URL = os.environ["DATABASE_URL"]


def setup() -> None:
    with psycopg.connect(URL) as database:
        database.execute("CREATE TABLE doctors (badge int PRIMARY KEY, on_call bool)")
        database.execute("INSERT INTO doctors VALUES (1, true), (2, true)")


def run() -> None:
    badge = int(os.environ["TENFOLD_REPLICA"])
    time.sleep(0.7 * (badge - 1))  # The second doctor asks a little later.
    with psycopg.connect(URL) as database:
        levels = psycopg.IsolationLevel
        database.isolation_level = levels.REPEATABLE_READ if "--naive" in sys.argv else levels.SERIALIZABLE
        if database.execute("SELECT badge FROM doctors WHERE on_call AND badge <> %s", [badge]).fetchall():
            database.execute("UPDATE doctors SET on_call = false WHERE badge = %s", [badge])


def check() -> None:
    with psycopg.connect(URL) as database:
        doctors = database.execute("SELECT badge FROM doctors WHERE on_call").fetchall()
    assert len(doctors) == 1, f"{len(doctors)} doctors are on call"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
