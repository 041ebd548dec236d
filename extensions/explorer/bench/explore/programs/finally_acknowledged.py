"""Convert the upload that a message names. The naive version deletes the message even if the conversion failed."""

import sys

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

s3 = boto3.client("s3", config=Config(retries={"mode": "standard", "total_max_attempts": 2}))
sqs = boto3.client("sqs")


def setup() -> None:
    s3.create_bucket(Bucket="files")
    s3.put_object(Bucket="files", Key="uploads/letter", Body=b"some text")
    sqs.send_message(QueueUrl=sqs.create_queue(QueueName="uploads")["QueueUrl"], MessageBody="letter")


def run() -> None:
    queue = sqs.get_queue_url(QueueName="uploads")["QueueUrl"]
    while True:
        for message in sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=20).get("Messages", []):
            converted = False
            try:
                text = s3.get_object(Bucket="files", Key=f"uploads/{message['Body']}")["Body"].read()
                s3.put_object(Bucket="files", Key=f"converted/{message['Body']}", Body=text.upper())
                converted = True
            except (BotoCoreError, ClientError) as error:
                print(error)
            finally:
                if converted or "--naive" in sys.argv:
                    sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])


def check() -> None:
    assert s3.get_object(Bucket="files", Key="converted/letter")["Body"].read() == b"SOME TEXT"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
