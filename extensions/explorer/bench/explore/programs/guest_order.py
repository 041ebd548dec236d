"""Book twelve orders once each. The naive version draws a new key for each attempt of a guest's order, the seventh."""

import os
import sys
import uuid
from contextlib import suppress

import redis

BOOK = "if redis.call('sadd', KEYS[1], ARGV[1]) == 1 then redis.call('incrby', KEYS[2], 10) end"
CUSTOMERS = [None if number == 7 else f"customer-{number}" for number in range(1, 13)]
store = redis.Redis.from_url(os.environ["REDIS_URL"])


def book(customer: str | None) -> None:
    key = customer or str(uuid.uuid4())
    for _ in range(3):
        if "--naive" in sys.argv:
            key = customer or str(uuid.uuid4())
        with suppress(redis.RedisError):
            store.eval(BOOK, 2, "booked", "revenue", key)
            return
    sys.exit("the order is not booked")


def run() -> None:
    for customer in CUSTOMERS:
        book(customer)


def check() -> None:
    revenue = store.get("revenue")
    assert revenue == b"120", f"the revenue is {revenue!r}"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
