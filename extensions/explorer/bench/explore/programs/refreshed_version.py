"""Two threads each add a label to a ticket in DynamoDB, with a version number for optimistic locking.

After a conflict, the naive version reads the new version number but sends its old list of labels again. That removes
the label of the other thread.
"""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import boto3

KEY = {"id": {"S": "ticket-1"}}
dynamodb = boto3.client("dynamodb")
first_read = threading.Event()


def load() -> tuple[int, set[str]]:
    item = dynamodb.get_item(TableName="tickets", Key=KEY, ConsistentRead=True)["Item"]
    return int(item["version"]["N"]), set(item["labels"]["SS"])


def add_label(label: str) -> None:
    try:
        version, labels = load()
    finally:
        first_read.set()
    for _ in range(5):
        try:
            dynamodb.put_item(
                TableName="tickets",
                Item={**KEY, "version": {"N": str(version + 1)}, "labels": {"SS": sorted({*labels, label})}},
                ConditionExpression="version = :version",
                ExpressionAttributeValues={":version": {"N": str(version)}},
            )
        except dynamodb.exceptions.ConditionalCheckFailedException:
            if "--naive" in sys.argv:
                version, _labels = load()
            else:
                version, labels = load()
        else:
            return
    raise RuntimeError("too many conflicts")


def setup() -> None:
    dynamodb.create_table(
        TableName="tickets",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    dynamodb.put_item(TableName="tickets", Item={**KEY, "version": {"N": "1"}, "labels": {"SS": ["new"]}})


def run() -> None:
    with ThreadPoolExecutor() as pool:
        first = pool.submit(add_label, "billing")
        first_read.wait()
        time.sleep(0.6)
        second = pool.submit(add_label, "urgent")
        first.result()
        second.result()


def check() -> None:
    labels = sorted(load()[1])
    assert labels == ["billing", "new", "urgent"], f"the labels are {labels}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
