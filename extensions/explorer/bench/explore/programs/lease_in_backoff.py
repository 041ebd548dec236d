"""Publish a report under a short lease. The naive version does not notice that the client's back-off outlasted it."""

import os
import sys

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

PUBLISH_IF_HELD = "if redis.call('exists', KEYS[1]) == 1 then return redis.call('set', KEYS[2], 'final') end"
store = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(ConstantBackoff(1.5), 2))


def run() -> None:
    while True:
        store.set("lease", "mine", px=1000)
        if store.eval(PUBLISH_IF_HELD, 2, "lease", "report") or "--naive" in sys.argv:
            return


def check() -> None:
    assert store.exists("report"), "the report was not published"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
