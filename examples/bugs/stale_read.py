"""A stale read: make deposits into an account in DynamoDB.

There is only one writer, so reading the balance and writing it back looks safe. But a read is eventually consistent by
default, and may miss the writer's own last write.

    python stale_read.py setup|run|check [--naive]
"""

import sys

import boto3

DEPOSITS = 30
AMOUNT = 10
KEY = {"owner": "ada"}
NAIVE = "--naive" in sys.argv

dynamodb = boto3.resource("dynamodb")
table = dynamodb.Table("accounts")


def setup() -> None:
    dynamodb.create_table(
        TableName=table.name,
        KeySchema=[{"AttributeName": "owner", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "owner", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def read_balance(*, consistent: bool) -> int:
    account = table.get_item(Key=KEY, ConsistentRead=consistent).get("Item")
    return int(account["balance"]) if account else 0


def run() -> None:
    for _ in range(DEPOSITS):
        balance = read_balance(consistent=not NAIVE)  # The fix: a read that a write depends on is consistent.
        table.put_item(Item={**KEY, "balance": balance + AMOUNT})


def check() -> None:
    balance = read_balance(consistent=True)
    if balance != DEPOSITS * AMOUNT:
        sys.exit(f"{DEPOSITS} deposits of {AMOUNT} left a balance of {balance}")


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
