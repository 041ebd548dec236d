"""Send the reminders that are due from a sorted set in Redis. The naive version then removes all that are due."""

import os
import sys
import time

import redis

store = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)
NOW = 100


def setup() -> None:
    store.zadd("reminders", {"dentist": 10})


def run() -> None:
    while True:
        due = [str(name) for name in store.zrangebyscore("reminders", 0, NOW)]
        if due:
            store.sadd("sent", *due)
            if "--naive" in sys.argv:
                store.zremrangebyscore("reminders", 0, NOW)
            else:
                store.zrem("reminders", *due)
        time.sleep(0.2)


def add() -> None:
    time.sleep(0.7)
    store.zadd("reminders", {"rent": 20})


def check() -> None:
    assert store.scard("sent") == 2, f"only {store.smembers('sent')} were sent"


if __name__ == "__main__":
    {"setup": setup, "run": run, "add": add, "check": check}[sys.argv[1]]()
