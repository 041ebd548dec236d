"""A dual write: a shop stores each order in DynamoDB and announces it on an SQS queue.

If the shop dies between the two writes, the order exists but nobody ships it.

    python dual_write.py setup|work|check [--naive]
"""

import sys
import time

import boto3

ORDERS = 10
RENDERING_S = 0.15
QUEUE = "shipping"
NAIVE = "--naive" in sys.argv

dynamodb = boto3.resource("dynamodb")
table = dynamodb.Table("orders")
sqs = boto3.client("sqs")


def setup() -> None:
    sqs.create_queue(QueueName=QUEUE)
    dynamodb.create_table(
        TableName=table.name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def announce(queue_url: str, order_id: str) -> None:
    time.sleep(RENDERING_S)  # This stands for preparing the shipping label.
    sqs.send_message(QueueUrl=queue_url, MessageBody=order_id)
    table.update_item(Key={"id": order_id}, UpdateExpression="REMOVE unannounced")


def work() -> None:
    queue_url = sqs.get_queue_url(QueueName=QUEUE)["QueueUrl"]
    stored_orders = table.scan(ConsistentRead=True)["Items"]
    if not NAIVE:
        # The fix is an outbox: an order is stored together with the duty to announce it, which survives a crash.
        for order in stored_orders:
            if order.get("unannounced"):
                announce(queue_url, order["id"])
    for number in range(len(stored_orders), ORDERS):
        order_id = f"order-{number}"
        table.put_item(Item={"id": order_id, "unannounced": True})
        print(f"stored {order_id}")
        announce(queue_url, order_id)


def check() -> None:
    queue_url = sqs.get_queue_url(QueueName=QUEUE)["QueueUrl"]
    unshipped = {f"order-{number}" for number in range(ORDERS)}
    while unshipped:
        messages = sqs.receive_message(QueueUrl=queue_url, MaxNumberOfMessages=10, WaitTimeSeconds=1).get("Messages")
        if not messages:
            sys.exit(f"these orders were never announced: {', '.join(sorted(unshipped))}")
        unshipped -= {message["Body"] for message in messages}


if __name__ == "__main__":
    {"setup": setup, "work": work, "check": check}[sys.argv[1]]()
