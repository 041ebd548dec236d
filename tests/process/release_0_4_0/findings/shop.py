"""A program with one defect for each kind of fault. The files beside it are what commit 8f1661e1 wrote about it."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry


def connect():
    return redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 2))


def count():
    """A retry counts twice."""
    connect().incr("views")


def notify():
    """It drops the mail once its retries are used up."""
    for _ in range(2):
        with suppress(redis.RedisError):
            connect().sadd("mails", "ada")
            return


def order():
    """A crash between its writes leaves an order that is never shipped."""
    store = connect()
    if store.set("order", "paid", nx=True):
        store.set("shipment", "due")


class Customer:
    """Arrives after a delay."""

    def __init__(self, delay_s):
        time.sleep(delay_s)


def deposit():
    """One of two concurrent deposits can be lost."""

    def add(delay_s):
        Customer(delay_s)
        store = connect()
        store.set("balance", int(store.get("balance") or 0) + 1)

    connect().get("warm-up")  # A slow first request must not make the deposits overlap by itself.
    with ThreadPoolExecutor() as pool:
        list(pool.map(add, (0, 0.8)))


def report():
    """It is correct, but 0.4.0 injected a serialization failure, which Postgres cannot raise here."""
    import psycopg

    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        connection.execute("SELECT count(*) FROM generate_series(1, 3)")


if __name__ == "__main__":
    globals()[sys.argv[1]]()
