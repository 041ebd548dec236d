"""Move jobs from one Redis list to another. The naive version loses a job if it dies between its two requests."""

import os
import sys

import redis

JOBS = ["a", "b", "c"]
store = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def setup() -> None:
    store.rpush("todo", *JOBS)


def work() -> None:
    while store.llen("todo"):
        if "--naive" in sys.argv:
            store.rpush("done", str(store.lpop("todo")))
        else:
            store.lmove("todo", "done")


def check() -> None:
    done = store.lrange("done", 0, -1)
    assert done == JOBS, f"done: {done}"


if __name__ == "__main__":
    {"setup": setup, "work": work, "check": check}[sys.argv[1]]()
