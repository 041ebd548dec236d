"""Two threads count failed logins. The naive version starts a missing counter with `set`, which can erase a count."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from pymemcache import PooledClient

KEY = "failed-logins:customer"
cache = PooledClient(os.environ["MEMCACHED_SERVERS"], default_noreply=False, timeout=10)


def count_failure(arrival_s: float) -> None:
    time.sleep(arrival_s)
    while cache.incr(KEY, 1) is None:
        start = cache.set if "--naive" in sys.argv else cache.add
        if start(KEY, "1", expire=600):
            return


def run() -> None:
    cache.get(KEY)  # A slow first request would let the threads meet without any fault.
    with ThreadPoolExecutor() as pool:
        list(pool.map(count_failure, (0, 0.4)))


def check() -> None:
    count = int(cache.get(KEY, 0))
    assert count == 2, f"{count} of 2 failures were counted"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
