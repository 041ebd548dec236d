"""Acknowledging before the work is done: a worker takes jobs from SQS and stores their results in S3.

If the worker dies between deleting a message and storing the result, the job is lost.

    python early_ack.py setup|work|check [--naive]
"""

import sys
import time

import boto3

JOBS = 10
WORK_S = 0.15
QUEUE = "jobs"
BUCKET = "results"
NAIVE = "--naive" in sys.argv

sqs = boto3.client("sqs")
s3 = boto3.client("s3")


def setup() -> None:
    s3.create_bucket(Bucket=BUCKET)
    queue_url = sqs.create_queue(QueueName=QUEUE, Attributes={"VisibilityTimeout": "1"})["QueueUrl"]
    for number in range(JOBS):
        sqs.send_message(QueueUrl=queue_url, MessageBody=f"job-{number}")


def process(job: str) -> None:
    """Store the job's result. Doing so twice is harmless, which matters because a job may be delivered again."""
    print(f"working on {job}")
    time.sleep(WORK_S)
    s3.put_object(Bucket=BUCKET, Key=job, Body=job.upper().encode())


def is_empty(queue_url: str) -> bool:
    names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    counts = sqs.get_queue_attributes(QueueUrl=queue_url, AttributeNames=names)["Attributes"]
    return all(counts[name] == "0" for name in names)


def work() -> None:
    queue_url = sqs.get_queue_url(QueueName=QUEUE)["QueueUrl"]
    while not is_empty(queue_url):
        for message in sqs.receive_message(QueueUrl=queue_url, WaitTimeSeconds=1).get("Messages", []):
            if NAIVE:
                sqs.delete_message(QueueUrl=queue_url, ReceiptHandle=message["ReceiptHandle"])
                process(message["Body"])
            else:  # The fix: delete the message only after its result is stored.
                process(message["Body"])
                sqs.delete_message(QueueUrl=queue_url, ReceiptHandle=message["ReceiptHandle"])


def check() -> None:
    stored = {result["Key"] for result in s3.list_objects_v2(Bucket=BUCKET).get("Contents", [])}
    if lost := [job for job in (f"job-{number}" for number in range(JOBS)) if job not in stored]:
        sys.exit(f"these jobs have no result: {', '.join(lost)}")


if __name__ == "__main__":
    {"setup": setup, "work": work, "check": check}[sys.argv[1]]()
