"""Set a key in Redis. The naive version has no socket timeout, so it waits for ever on a dead connection."""

import os
import sys

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

timeout_s = None if "--naive" in sys.argv else 1
keys = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=timeout_s, retry=Retry(NoBackoff(), 5))


def run() -> None:
    keys.set("state", "done")


def check() -> None:
    assert keys.get("state") == b"done"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
