"""Two mails share an attachment in S3, and one is deleted. The naive version counts the references in DynamoDB."""

import sys

import boto3

s3 = boto3.client("s3")
dynamodb = boto3.client("dynamodb")
KEY = {"id": {"S": "contract"}}


def setup() -> None:
    s3.create_bucket(Bucket="attachments")
    s3.put_object(Bucket="attachments", Key="contract", Body=b"terms")
    dynamodb.create_table(
        TableName="attachments",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )
    dynamodb.put_item(TableName="attachments", Item={**KEY, "refs": {"N": "2"}, "mails": {"SS": ["ann", "bob"]}})


def run() -> None:
    is_naive = "--naive" in sys.argv
    item = dynamodb.update_item(
        TableName="attachments",
        Key=KEY,
        UpdateExpression="ADD refs :change" if is_naive else "DELETE mails :change",
        ExpressionAttributeValues={":change": {"N": "-1"} if is_naive else {"SS": ["ann"]}},
        ReturnValues="ALL_NEW",
    )["Attributes"]
    if item["refs"]["N"] == "0" or "mails" not in item:
        s3.delete_object(Bucket="attachments", Key="contract")


def check() -> None:
    s3.head_object(Bucket="attachments", Key="contract")


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
