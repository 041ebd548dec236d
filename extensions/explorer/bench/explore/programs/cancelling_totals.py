"""Record a payment and its refund, and store their sum. The naive version adds an amount at each attempt."""

import os
import sys
from contextlib import suppress

import redis

ENTRIES = {"payment": 30, "refund": -30}
store = redis.Redis.from_url(os.environ["REDIS_URL"])


def run() -> None:
    amounts = []
    for name, amount in ENTRIES.items():
        for attempt in range(3):
            if attempt == 0 or "--naive" in sys.argv:
                amounts.append(amount)
            with suppress(redis.RedisError):
                store.set(name, amount)
                break
        else:
            sys.exit(f"the {name} is not recorded")
    store.set("total", sum(amounts))


def check() -> None:
    total = store.get("total")
    assert total == b"0", f"the total is {total!r}"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
