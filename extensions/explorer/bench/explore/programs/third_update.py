"""Ship an order with five updates. In the naive version, the third is not idempotent."""

import sys
from contextlib import suppress

import boto3

KEY = {"id": "order"}
dynamodb = boto3.resource("dynamodb")
table = dynamodb.Table("orders")


def setup() -> None:
    dynamodb.create_table(
        TableName=table.name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def update(expression: str, value: str | int, **condition: str) -> None:
    table.update_item(Key=KEY, UpdateExpression=expression, ExpressionAttributeValues={":v": value}, **condition)


def run() -> None:
    update("SET stage = :v", "accepted")
    update("SET town = :v", "Graz")
    if "--naive" in sys.argv:
        update("ADD charged :v", 30)
    else:
        with suppress(dynamodb.meta.client.exceptions.ConditionalCheckFailedException):
            update("ADD charged :v", 30, ConditionExpression="attribute_not_exists(charged)")
    update("SET carrier = :v", "post")
    update("SET stage = :v", "shipped")


def check() -> None:
    order = table.get_item(Key=KEY, ConsistentRead=True)["Item"]
    assert order["charged"] == 30, f"{order['charged']} were charged"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
