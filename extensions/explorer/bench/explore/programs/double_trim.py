"""An archiver moves the entries of a Redis list to S3 in batches. It trims the list after each upload.

The naive version trims by position. If the client repeats that command, it also drops a batch that was not archived.
"""

import json
import os
import sys
from typing import cast

import boto3
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

TRIM_IF_FIRST = """
if redis.call('lindex', KEYS[1], 0) == ARGV[1] then return redis.call('ltrim', KEYS[1], ARGV[2], -1) end
"""
ENTRIES = [f"entry-{number}" for number in range(6)]
store = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True, retry=Retry(ConstantBackoff(0.05), 3))
s3 = boto3.client("s3")


def setup() -> None:
    s3.create_bucket(Bucket="archive")
    store.rpush("log", *ENTRIES)


def run() -> None:
    while batch := cast("list[str]", store.lrange("log", 0, 1)):
        s3.put_object(Bucket="archive", Key=f"{batch[0]}.json", Body=json.dumps(batch))
        if "--naive" in sys.argv:
            store.ltrim("log", len(batch), -1)
        else:
            store.eval(TRIM_IF_FIRST, 1, "log", batch[0], str(len(batch)))


def check() -> None:
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket="archive").get("Contents", [])]
    archived = [entry for key in keys for entry in json.load(s3.get_object(Bucket="archive", Key=key)["Body"])]
    assert archived == ENTRIES, f"the archive has {archived}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
