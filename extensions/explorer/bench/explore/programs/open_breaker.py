"""Write settings behind a circuit breaker, which opens at the third failure. The naive version then drops writes."""

import os
import sys

import redis

SETTINGS = ("theme", "language", "currency", "zone", "units")
FAILURES_MAX = 3
store = redis.Redis.from_url(os.environ["REDIS_URL"])


def run() -> None:
    failures = 0
    for name in SETTINGS:
        while failures < FAILURES_MAX:
            try:
                store.set(name, "default")
                break
            except redis.RedisError:
                failures += 1
        else:
            if "--naive" not in sys.argv:
                sys.exit("the store is unavailable")


def check() -> None:
    count = store.exists(*SETTINGS)
    assert count == len(SETTINGS), f"{count} settings are stored"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
