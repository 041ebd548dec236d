"""Lets real client libraries retry until they give up, and prints their attempts and sleeps as JSON.

Usage: retrying_clients.py on,off,... CLIENT...

`in_process` must be importable. Sleeping only advances a fake clock, which the libraries' deadlines also read.
"""

import asyncio
import json
import random
import sys
import time
from contextlib import suppress
from types import SimpleNamespace

from in_process.backoff import shorten_backoff

sleeps = []
attempts = []


async def record_sleep(duration_s):
    sleeps.append(duration_s)


time.sleep = sleeps.append
asyncio.sleep = record_sleep
time.monotonic = time.perf_counter = time.time = lambda: 1_800_000_000 + sum(sleeps)


def raising(error):
    def attempt(*_, **__):
        attempts.append(error)
        raise error

    return attempt


def raising_async(error):
    async def attempt(*_, **__):
        raising(error)()

    return attempt


AWS = {"region_name": "us-east-1", "aws_access_key_id": "a", "aws_secret_access_key": "b"}


def botocore():
    from botocore.exceptions import ConnectionClosedError
    from botocore.session import Session

    client = Session().create_client("dynamodb", endpoint_url="http://127.0.0.1:1", **AWS)
    client._endpoint._send = raising(ConnectionClosedError(endpoint_url=""))
    with suppress(ConnectionClosedError):
        client.list_tables()


async def aiobotocore():
    from aiobotocore.session import get_session
    from botocore.exceptions import ConnectionClosedError

    async with get_session().create_client("dynamodb", endpoint_url="http://127.0.0.1:1", **AWS) as client:
        client._endpoint._send = raising_async(ConnectionClosedError(endpoint_url=""))
        with suppress(ConnectionClosedError):
            await client.list_tables()


def redis():
    from redis import ConnectionError
    from redis.backoff import ConstantBackoff
    from redis.retry import Retry

    with suppress(ConnectionError):
        Retry(ConstantBackoff(1), 3).call_with_retry(raising(ConnectionError()), lambda _: None)


async def redis_asyncio():
    from redis import ConnectionError
    from redis.asyncio.retry import Retry
    from redis.backoff import ConstantBackoff

    async def disconnect(_):
        pass

    with suppress(ConnectionError):
        await Retry(ConstantBackoff(1), 3).call_with_retry(raising_async(ConnectionError()), disconnect)


def urllib3():
    from urllib3 import HTTPConnectionPool, Retry
    from urllib3.exceptions import MaxRetryError

    pool = HTTPConnectionPool("127.0.0.1", 1)
    pool._make_request = raising(ConnectionResetError())
    with suppress(MaxRetryError):
        pool.request("GET", "/", retries=Retry(4, backoff_factor=1))


def elasticsearch():
    from elasticsearch import Elasticsearch
    from elasticsearch.helpers import actions

    def reject(client, bulk_actions, bulk_data, *_, **__):
        attempts.append(bulk_data)
        return [(False, {"index": {"status": 429}})]

    actions._process_bulk_chunk = reject
    list(actions.streaming_bulk(Elasticsearch("http://127.0.0.1:1"), [{"a": 1}], max_retries=3, raise_on_error=False))


def kazoo():
    from kazoo.exceptions import ConnectionLoss
    from kazoo.retry import KazooRetry, RetryFailedError

    with suppress(RetryFailedError):
        KazooRetry(max_tries=-1, deadline=20)(raising(ConnectionLoss()))


def neo4j():
    from neo4j import GraphDatabase
    from neo4j.exceptions import ServiceUnavailable

    session = GraphDatabase.driver("bolt://127.0.0.1:1").session()
    session._open_transaction = raising(ServiceUnavailable())
    with suppress(ServiceUnavailable):
        (getattr(session, "execute_write", None) or session.write_transaction)(print)


def pymongo():
    from pymongo.client_session import ClientSession
    from pymongo.errors import PyMongoError

    session = SimpleNamespace(start_transaction=lambda *_: None, in_transaction=False)
    with suppress(PyMongoError):
        ClientSession.with_transaction(session, raising(PyMongoError("", ["TransientTransactionError"])))


def google_storage():
    from google.api_core.exceptions import RetryError, ServiceUnavailable
    from google.cloud.storage.retry import DEFAULT_RETRY

    with suppress(RetryError):
        DEFAULT_RETRY(raising(ServiceUnavailable("")))()


def own_sleeps():
    """The pauses of a lock that polls, which are the program's choice."""
    from redis import Redis
    from redis.lock import Lock

    lock = Lock(Redis(), "name", sleep=1, blocking_timeout=2.5)
    lock.do_acquire = attempts.append
    lock.acquire()


def measure(client):
    random.seed(1)
    first_attempt, first_sleep = len(attempts), len(sleeps)
    if (coroutine := globals()[client]()) is not None:
        asyncio.run(coroutine)
    return {"attempts": len(attempts) - first_attempt, "longest_sleep_s": max(sleeps[first_sleep:], default=0)}


if __name__ == "__main__":
    results = []
    for switch in sys.argv[1].split(","):
        shorten_backoff(switch == "on")
        results.append({client: measure(client) for client in sys.argv[2:]})
    print(json.dumps(results))
