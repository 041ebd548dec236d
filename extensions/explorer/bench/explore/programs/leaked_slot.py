"""Export a report, and count the running exports in Redis. The naive version leaks its slot if it is killed."""

import os
import sys

import redis

store = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def run() -> None:
    is_naive = "--naive" in sys.argv
    if is_naive:
        store.incr("exports:running")
    else:
        store.sadd("exports:active", "march")
    try:
        store.set("report:march", "done")
    finally:
        if is_naive:
            store.decr("exports:running")
        else:
            store.srem("exports:active", "march")


def check() -> None:
    assert store.get("exports:running") in (None, "0") and not store.exists("exports:active"), "a slot is still taken"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
