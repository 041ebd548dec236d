"""redis-py, in RESP2 and in RESP3: the cache may lose keys, but the durable database and database 1 may not."""

import os
import threading
import time

import redis

cache = redis.Redis.from_url(os.environ["REDIS_CACHE_URL"], protocol=2, socket_timeout=60)
PERSISTENT = [redis.Redis.from_url(os.environ["REDIS_URL"], db=db, protocol=3, socket_timeout=60) for db in (0, 1)]


def check_commands(client, step):
    """Run the main commands on keys in many shards."""
    started_at = time.monotonic()
    assert client.set(f"{step}:greeting", "hello", ex=100) and client.get(f"{step}:greeting") == b"hello"
    assert 100 >= client.ttl(f"{step}:greeting") >= 98 - (time.monotonic() - started_at)
    client.hset(f"{step}:user", mapping={"name": "Ada", "born": 1815})
    assert client.hincrby(f"{step}:user", "born", 1) == 1816 and client.hget(f"{step}:user", "name") == b"Ada"
    threading.Timer(0.2, client.lpush, (f"{step}:jobs", "one")).start()
    assert tuple(client.brpop([f"{step}:none", f"{step}:jobs"], timeout=60)) == (f"{step}:jobs".encode(), b"one")
    with client.pipeline(transaction=False) as pipe:
        pipe.mset({f"{step}:{n}": n for n in range(100)})
        pipe.mget(f"{step}:7", f"{step}:93")
        assert pipe.execute() == [True, [b"7", b"93"]]
    with client.pipeline() as pipe:
        assert pipe.incr(f"{step}:a").incr(f"{step}:b").incr(f"{step}:a").execute() == [1, 1, 2]
    with client.pubsub() as subscription:
        subscription.subscribe("news")
        assert subscription.get_message(timeout=60)["type"] == "subscribe"
        assert client.publish("news", step) >= 1
        assert subscription.get_message(timeout=60)["data"] == step.encode()
    with client.lock(f"{step}:lock", timeout=60):
        assert not client.lock(f"{step}:lock").acquire(blocking=False)


def before():
    check_commands(cache, "before")
    for database in PERSISTENT:
        check_commands(database, "before")
        database.rpush("queue", *range(100))
        keys = set(database.scan_iter("before:*", count=50))
        assert {b"before:%d" % n for n in range(100)} | {b"before:user"} <= keys and len(keys) < database.dbsize()


def after():
    for database in PERSISTENT:
        assert database.mget(f"before:{n}" for n in range(100)) == [b"%d" % n for n in range(100)]
        assert database.hgetall("before:user") == {b"name": b"Ada", b"born": b"1816"}
        assert database.lpop("queue", 100) == [b"%d" % n for n in range(100)]
        check_commands(database, "after")
    assert set(cache.mget(f"before:{n}" for n in range(100))) <= {None, *(b"%d" % n for n in range(100))}
    check_commands(cache, "after")
