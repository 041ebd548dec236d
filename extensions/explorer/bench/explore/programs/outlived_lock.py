"""Two workers add themselves to a roster under a lock. The naive version writes even if its lock has expired."""

import json
import os
import sys
import time
import uuid

import redis

RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end"
WRITE_IF_OWNER = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('set', KEYS[2], ARGV[2]) end"
LOCK, ROSTER = "{team}:lock", "{team}:roster"
store = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def members() -> list[str]:
    return list(json.loads(str(store.get(ROSTER) or "[]")))


def run() -> None:
    token = str(uuid.uuid4())
    written: object = False
    while not written:
        while store.set(LOCK, token, nx=True, get=True, ex=10) not in (None, token):
            time.sleep(0.2)
        roster = json.dumps(sorted({*members(), os.environ["TENFOLD_REPLICA"]}))
        if "--naive" in sys.argv:
            written = store.set(ROSTER, roster)
        else:
            written = store.eval(WRITE_IF_OWNER, 2, LOCK, ROSTER, token, roster)
        store.eval(RELEASE, 1, LOCK, token)


def check() -> None:
    assert members() == ["1", "2"], f"the roster is {members()}"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
