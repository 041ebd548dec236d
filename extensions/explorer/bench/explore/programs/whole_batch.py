"""Store a batch of readings from SQS in Redis. The naive version deletes the whole batch even if one has failed."""

import os
import sys

import boto3
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

sqs = boto3.client("sqs")
store = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 0))
SENSORS = ("attic", "cellar", "garage")


def setup() -> None:
    queue = sqs.create_queue(QueueName="readings")["QueueUrl"]
    for sensor in SENSORS:
        sqs.send_message(QueueUrl=queue, MessageBody=sensor)


def run() -> None:
    queue = sqs.get_queue_url(QueueName="readings")["QueueUrl"]
    while True:
        handles = []
        for message in sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=20).get(
            "Messages", []
        ):
            try:
                store.hset("temperatures", message["Body"], "18")
            except redis.RedisError as error:
                print("skipped a reading:", error)
                if "--naive" not in sys.argv:
                    continue
            handles.append(message["ReceiptHandle"])
        if handles:
            sqs.delete_message_batch(
                QueueUrl=queue,
                Entries=[{"Id": str(number), "ReceiptHandle": handle} for number, handle in enumerate(handles)],
            )


def check() -> None:
    assert store.hlen("temperatures") == len(SENSORS), f"only {store.hkeys('temperatures')!r} are stored"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
