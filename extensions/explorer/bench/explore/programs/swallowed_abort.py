"""Create an account and its welcome mail. The naive version only logs a failure to queue the mail.

That failure has aborted the transaction, so its COMMIT silently rolls back the account too.
"""

import os
import sys

import psycopg

URL = os.environ["DATABASE_URL"]


def setup() -> None:
    with psycopg.connect(URL) as database:
        database.execute("CREATE TABLE accounts (name text PRIMARY KEY, created timestamptz DEFAULT now())")
        database.execute("CREATE TABLE mails (id serial PRIMARY KEY, recipient text)")


def run() -> None:
    with psycopg.connect(URL) as database:
        database.execute("INSERT INTO accounts (name) VALUES ('customer')")
        try:
            database.execute("INSERT INTO mails (recipient) VALUES ('customer')")
        except psycopg.Error as error:
            print(f"no welcome mail: {error}")
            if "--naive" not in sys.argv:
                raise
        database.commit()


def check() -> None:
    with psycopg.connect(URL) as database:
        assert database.execute("SELECT name FROM accounts").fetchall(), "the account does not exist"


def invariant() -> None:
    """The correct version gives up after any fault, which skips the check. So only this judges its runs."""
    with psycopg.connect(URL) as database:
        accounts = database.execute("SELECT name FROM accounts").fetchall()
        assert accounts == database.execute("SELECT recipient FROM mails").fetchall(), "an account lacks its mail"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check, "invariant": invariant}[sys.argv[1]]()
