"""A retry without idempotency: count page views in DynamoDB.

If a reply is lost, boto3 sends the request again, and an unconditional increment is applied twice.

    python retry.py setup|run|check [--naive]
"""

import sys

import boto3

VIEWS = 50
KEY = {"page": "home"}
NAIVE = "--naive" in sys.argv

dynamodb = boto3.resource("dynamodb")
table = dynamodb.Table("views")


def setup() -> None:
    dynamodb.create_table(
        TableName=table.name,
        KeySchema=[{"AttributeName": "page", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "page", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def count_view(view_id: str) -> None:
    if NAIVE:
        table.update_item(Key=KEY, UpdateExpression="ADD hits :one", ExpressionAttributeValues={":one": 1})
        return
    # The fix: store the view's id in the same write, and count only a view whose id is new.
    try:
        table.update_item(
            Key=KEY,
            UpdateExpression="ADD hits :one, counted :ids",
            ConditionExpression="NOT contains(counted, :id)",
            ExpressionAttributeValues={":one": 1, ":ids": {view_id}, ":id": view_id},
        )
    except dynamodb.meta.client.exceptions.ConditionalCheckFailedException:
        print(f"{view_id} was already counted")


def run() -> None:
    for number in range(VIEWS):
        count_view(f"view-{number}")


def check() -> None:
    hits = table.get_item(Key=KEY, ConsistentRead=True)["Item"]["hits"]
    if hits != VIEWS:
        sys.exit(f"{VIEWS} views were counted as {hits}")


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
