"""An application with planted bugs, which creates its clients on import."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

import boto3
import psycopg
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.retry import Retry

dynamodb = boto3.client("dynamodb")
cache = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 1))
impatient = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 0))
ACCOUNT = {"TableName": "accounts", "Key": {"id": {"S": "a"}}}


def deposit():
    dynamodb.update_item(**ACCOUNT, UpdateExpression="ADD cents :n", ExpressionAttributeValues={":n": {"N": "5"}})


def update(expression):
    dynamodb.update_item(**ACCOUNT, UpdateExpression=expression, ExpressionAttributeValues={":n": {"N": "5"}})


def refund():
    update("ADD refunds :n")


def rename(name):
    cache.set("name", name)


def count():
    cache.incr("visits")


def count_in_pool():
    with ThreadPoolExecutor() as pool:
        future = pool.submit(cache.incr, "pooled")
    return future.result()


def log(entry):
    cache.rpush("log", entry)


def save():
    try:
        impatient.set("saved", 1)
    except redis.RedisError:
        raise RuntimeError("not saved") from None


def post():
    try:
        save()
    except RuntimeError:
        return HTTPStatus.SERVICE_UNAVAILABLE
    return HTTPStatus.OK


def lock():
    while not cache.set("lock", 1, nx=True):
        cache.blpop("unlocked", 1)


async def vote():
    for _ in range(2):
        with contextlib.suppress(redis.RedisError):
            async with redis.asyncio.from_url(os.environ["REDIS_URL"]) as client:
                return await client.incr("votes")


def order():
    for _ in range(2):
        with contextlib.suppress(psycopg.Error), psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
            return db.execute("INSERT INTO orders VALUES (1)")
