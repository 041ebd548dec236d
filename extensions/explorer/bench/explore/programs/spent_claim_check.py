"""A worker counts the words of uploads that SQS messages name, records each result in DynamoDB and deletes the upload.

A job whose upload is missing is recorded as failed. The naive version does that even if the job has a result, so a
second delivery of a finished job replaces its result with a failure.
"""

import contextlib
import sys
import time

import boto3

UPLOADS = {"memo": "ship it today", "note": "call ann"}
sqs, s3, dynamodb = boto3.client("sqs"), boto3.client("s3"), boto3.client("dynamodb")


def queue_url() -> str:
    return str(sqs.get_queue_url(QueueName="jobs")["QueueUrl"])


def setup() -> None:
    sqs.create_queue(QueueName="jobs", Attributes={"VisibilityTimeout": "5"})
    s3.create_bucket(Bucket="uploads")
    dynamodb.create_table(
        TableName="results",
        KeySchema=[{"AttributeName": "job", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "job", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def run() -> None:
    queue = queue_url()
    for job, text in UPLOADS.items():
        s3.put_object(Bucket="uploads", Key=job, Body=text)
        sqs.send_message(QueueUrl=queue, MessageBody=job)


def process(job: str) -> None:
    try:
        text = s3.get_object(Bucket="uploads", Key=job)["Body"].read()
    except s3.exceptions.NoSuchKey:
        condition = {} if "--naive" in sys.argv else {"ConditionExpression": "attribute_not_exists(job)"}
        with contextlib.suppress(dynamodb.exceptions.ConditionalCheckFailedException):
            dynamodb.put_item(TableName="results", Item={"job": {"S": job}, "outcome": {"S": "failed"}}, **condition)
        return
    dynamodb.put_item(TableName="results", Item={"job": {"S": job}, "outcome": {"S": f"{len(text.split())} words"}})
    s3.delete_object(Bucket="uploads", Key=job)


def work() -> None:
    queue = queue_url()
    while True:
        for message in sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=1).get("Messages", []):
            process(message["Body"])
            sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])


def drain() -> None:
    queue, counts = queue_url(), ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    while any(map(int, sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=counts)["Attributes"].values())):
        time.sleep(0.1)


def check() -> None:
    items = dynamodb.scan(TableName="results", ConsistentRead=True)["Items"]
    results = {item["job"]["S"]: item["outcome"]["S"] for item in items}
    assert results == {"memo": "3 words", "note": "2 words"}, f"the results are {results}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "work": work, "drain": drain, "check": check}[sys.argv[1]]()
