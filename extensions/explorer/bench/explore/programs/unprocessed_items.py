"""Write a batch to DynamoDB. The naive version ignores UnprocessedItems."""

import sys

import boto3

dynamodb = boto3.client("dynamodb")


def setup() -> None:
    dynamodb.create_table(
        TableName="rows",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def run() -> None:
    writes = {"rows": [{"PutRequest": {"Item": {"id": {"S": name}}}} for name in "abc"]}
    while writes:
        writes = dynamodb.batch_write_item(RequestItems=writes)["UnprocessedItems"]
        if "--naive" in sys.argv:
            break


def check() -> None:
    count = dynamodb.scan(TableName="rows", ConsistentRead=True)["Count"]
    assert count == 3, f"{count} of 3 rows were stored"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
