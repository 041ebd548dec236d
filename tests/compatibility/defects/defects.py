"""Defects that a lost reply causes in libraries: `python defects.py NAME` runs one, and the name `check` judges it.

Each returns what is wrong, or nothing. It works on a name of its own, so runs can share a server that is never emptied.

    name                 library                  lost reply  result
    transaction          redis-py 8.2.1           EXEC        The transaction commits a second time.
    redis_py_lock        redis-py 8.2.1           SET NX      The acquire is refused by its own first attempt.
    python_redis_lock    python-redis-lock 4.0.1  SET NX      The same.
    walrus_lock          walrus 0.9.8             EVALSHA     The same.
    cache_add            cachelib 0.17.2          SETNX       The entry never expires.
    queue_compact        rq 3.1.0                 LPOP        A job is dropped silently.
    unique_job           rq 3.1.0                 EVALSHA     The job is refused as a duplicate of itself.
    arq_enqueue          arq 0.26.1               EXEC        The same.
    procrastinate_defer  procrastinate f099a753   SELECT      A job is deferred twice.
    delta_append         deltalake 1.7.0          PutObject   An append is committed twice. Version 1.8.0 has fixed it.

They were confirmed on Redis 7.0.15, Postgres 15.18 and MinIO 2025-01-20. To repeat one, pass its file to
`tenfold chaos replay` with `--against`, and name an interpreter that has the library in `PYTHON`.
"""

import asyncio
import inspect
import os
import sys
import uuid
from pathlib import Path
from urllib.parse import urlsplit

PROBLEM = Path(os.environ["TENFOLD_SCRATCH"], "problem")
REDIS_URL = urlsplit(os.environ["REDIS_URL"])
REDIS = {"host": REDIS_URL.hostname, "port": REDIS_URL.port, "password": REDIS_URL.password}
"""Unlike one from a URL, a client of redis-py with these arguments retries by default."""


def transaction(name):
    import redis

    def credit(pipeline):
        balance = int(pipeline.get(name) or 0)
        pipeline.multi()
        pipeline.set(name, balance + 1)

    store = redis.Redis.from_url(REDIS_URL.geturl())
    store.transaction(credit, name)
    return int(store.get(name)) != 1 and f"one credit has made the balance {int(store.get(name))}"


def redis_py_lock(name):
    import redis

    lock = redis.Redis(**REDIS).lock(name)
    return not lock.acquire(blocking_timeout=1) and lock.locked() and "the lock is taken, but was not acquired"


def python_redis_lock(name):
    import redis
    import redis_lock

    lock = redis_lock.Lock(redis.Redis(**REDIS), name)
    return not lock.acquire(timeout=1) and lock.locked() and "the lock is taken, but was not acquired"


def walrus_lock(name):
    import walrus

    store = walrus.Database(**REDIS)
    lock = store.lock(name)
    return not lock.acquire(block=False) and store.exists(lock.key) and "the lock is taken, but was not acquired"


def cache_add(name):
    import cachelib
    import redis

    cachelib.RedisCache(**REDIS).add(name, "value", timeout=3600)
    return redis.Redis(**REDIS).ttl(name) == -1 and "the entry never expires"


def queue_compact(name):
    import redis
    import rq

    queue = rq.Queue(name, connection=redis.Redis(**REDIS))
    job = queue.enqueue("os.getpid")
    queue.compact()
    return len(queue) == 0 and f"the job is {job.get_status().value}, but is not in its queue"


def unique_job(name):
    import redis
    import rq

    store = redis.Redis(**REDIS)
    # This loads the script, which only some servers have cached.
    rq.Queue(f"first-{name}", connection=store).enqueue("os.getpid", job_id=f"first-{name}", unique=True)
    queue = rq.Queue(name, connection=store)
    try:
        queue.enqueue("os.getpid", job_id=name, unique=True)
    except rq.exceptions.DuplicateJobError:
        return len(queue) == 1 and "the job was enqueued, and refused as a duplicate of itself"


async def arq_enqueue(name):
    from arq.connections import RedisSettings, create_pool

    pool = await create_pool(RedisSettings(**REDIS))
    job = await pool.enqueue_job("send_mail", _queue_name=name)
    return job is None and await pool.zcard(name) and "enqueue_job returns None for a job that it has enqueued"


async def procrastinate_defer(name):
    from procrastinate import App
    from procrastinate.contrib.aiopg import AiopgConnector

    app = App(connector=AiopgConnector(dsn=os.environ["DATABASE_URL"]))
    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        await app.configure_task("send_mail", queue=name).defer_async()
        count = len(list(await app.job_manager.list_jobs_async(queue=name)))
    return count != 1 and f"one call has deferred {count} jobs"


def delta_append(name):
    import boto3
    from arro3.core import Array, DataType, Table
    from deltalake import DeltaTable, write_deltalake

    boto3.client("s3").create_bucket(Bucket=name)
    url, options = f"s3://{name}/table", {"allow_http": "true"}
    for number in range(3):
        row = Table.from_pydict({"n": Array([number], DataType.int64())})
        feed = {"delta.enableChangeDataFeed": "true"}
        write_deltalake(url, row, mode="append", storage_options=options, configuration=feed)
    changes = DeltaTable(url, storage_options=options).load_cdf(starting_version=0).read_all()
    numbers = sorted(changes["n"].to_pylist())
    return numbers != [0, 1, 2] and f"after appending 0, 1 and 2, the change feed has {numbers}"


if __name__ == "__main__":
    if sys.argv[1] == "check":
        sys.exit(PROBLEM.read_text() or 0)
    problem = globals()[sys.argv[1]](uuid.uuid4().hex)
    PROBLEM.write_text((asyncio.run(problem) if inspect.iscoroutine(problem) else problem) or "")
