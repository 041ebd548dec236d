"""Store the latest price from a standard SQS queue. The naive version trusts the order of delivery."""

import json
import sys

import boto3

sqs = boto3.client("sqs")
s3 = boto3.client("s3")


def setup() -> None:
    s3.create_bucket(Bucket="files")
    url = sqs.create_queue(QueueName="prices")["QueueUrl"]
    for version, price in enumerate(("12", "15", "11")):
        sqs.send_message(QueueUrl=url, MessageBody=json.dumps([version, price]))


def run() -> None:
    url = sqs.get_queue_url(QueueName="prices")["QueueUrl"]
    prices: dict[int, str] = {}
    while len(prices) < 3:
        reply = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=1)
        prices.update(json.loads(message["Body"]) for message in reply.get("Messages", ()))
    latest = list(prices)[-1] if "--naive" in sys.argv else max(prices)
    s3.put_object(Bucket="files", Key="price", Body=prices[latest])


def check() -> None:
    price = s3.get_object(Bucket="files", Key="price")["Body"].read().decode()
    assert price == "11", f"the outdated price {price} was stored"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
