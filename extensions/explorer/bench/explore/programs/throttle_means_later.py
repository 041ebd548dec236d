"""Store two readings. boto3 retries errors and throttles alike, but the naive version then skips a throttled one."""

import sys

import boto3

SENSORS = ("north", "south")
dynamodb = boto3.client("dynamodb")


def setup() -> None:
    dynamodb.create_table(
        TableName="readings",
        KeySchema=[{"AttributeName": "sensor", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "sensor", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def run() -> None:
    for sensor in SENSORS:
        try:
            dynamodb.put_item(TableName="readings", Item={"sensor": {"S": sensor}})
        except dynamodb.exceptions.ProvisionedThroughputExceededException:
            if "--naive" not in sys.argv:
                raise
            print(f"{sensor} will be stored later")


def check() -> None:
    count = dynamodb.scan(TableName="readings", ConsistentRead=True)["Count"]
    assert count == len(SENSORS), f"{count} readings are stored"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
