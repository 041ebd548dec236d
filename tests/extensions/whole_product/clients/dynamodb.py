"""DynamoDB through boto3: conditions, an index, a stream, PartiQL, and transactions across shards."""

import time
from decimal import Decimal
from itertools import pairwise

import boto3
from boto3.dynamodb.conditions import Attr, Key

tables = boto3.resource("dynamodb")
client = tables.meta.client
ACCOUNTS = [f"account {number}" for number in range(8)]  # spread over the shards


def expect_error(error_name, call, **request):
    """Return the response with which `call` fails."""
    try:
        call(**request)
    except getattr(client.exceptions, error_name) as error:
        return error.response
    raise AssertionError(f"not refused: {request}")


def transfer(amount, source, target):
    """Return a transaction that moves `amount` between two accounts, if the source has enough."""

    def change(account, sign, condition):
        return {
            "Update": {
                "TableName": "accounts",
                "Key": {"name": account},
                "UpdateExpression": f"SET balance = balance {sign} :amount",
                "ConditionExpression": condition,
                "ExpressionAttributeValues": {":amount": amount},
            }
        }

    debit = change(source, "-", "balance >= :amount")
    return {"TransactItems": [debit, change(target, "+", "attribute_exists(balance)")]}


def count_by_index(state):
    """Count the orders in `state` by the index, which is eventually consistent."""
    return tables.Table("orders").query(IndexName="by-state", KeyConditionExpression=Key("state").eq(state))["Count"]


def balances():
    gets = [{"Get": {"TableName": "accounts", "Key": {"name": account}}} for account in ACCOUNTS]
    return [response["Item"]["balance"] for response in client.transact_get_items(TransactItems=gets)["Responses"]]


def balances_from_stream():
    """Return the balance of each account according to the table's stream."""
    streams = boto3.client("dynamodbstreams")
    latest = {}
    stream = {"StreamArn": tables.Table("accounts").latest_stream_arn}
    for shard in streams.describe_stream(**stream)["StreamDescription"]["Shards"]:
        position = stream | {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator = streams.get_shard_iterator(**position)["ShardIterator"]
        while (page := streams.get_records(ShardIterator=iterator))["Records"]:
            iterator = page["NextShardIterator"]
            for image in (record["dynamodb"]["NewImage"] for record in page["Records"]):
                latest[image["name"]["S"]] = int(image["balance"]["N"])
    return [latest[account] for account in ACCOUNTS]


def before():
    names = [("customer", "S"), ("number", "N"), ("state", "S")]
    orders = tables.create_table(
        TableName="orders",
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": kind} for name, kind in names],
        KeySchema=[
            {"AttributeName": "customer", "KeyType": "HASH"},
            {"AttributeName": "number", "KeyType": "RANGE"},
        ],
        GlobalSecondaryIndexes=[
            {
                "IndexName": "by-state",
                "KeySchema": [{"AttributeName": "state", "KeyType": "HASH"}],
                "Projection": {"ProjectionType": "ALL"},
            }
        ],
        BillingMode="PAY_PER_REQUEST",
    )
    orders.wait_until_exists()
    with orders.batch_writer() as batch:
        for number in range(-5, 25):
            batch.put_item(Item={"customer": "ann", "number": number, "state": "open", "price": Decimal("9.50")})
    anns_orders = orders.query(KeyConditionExpression=Key("customer").eq("ann"))["Items"]
    assert [item["number"] for item in anns_orders] == [*range(-5, 25)], "a query returns new items in numeric order"

    updated = orders.update_item(
        Key={"customer": "ann", "number": 3},
        UpdateExpression="SET #state = :done ADD visits :one",
        ConditionExpression=Attr("state").eq("open"),
        ExpressionAttributeNames={"#state": "state"},
        ExpressionAttributeValues={":done": "done", ":one": 1},
        ReturnValues="UPDATED_NEW",
    )
    assert updated["Attributes"] == {"state": "done", "visits": 1}
    duplicate = {"Item": {"customer": "ann", "number": 3}, "ConditionExpression": "attribute_not_exists(customer)"}
    expect_error("ConditionalCheckFailedException", orders.put_item, **duplicate)

    items = [{"customer": f"customer {number}", "number": 1, "state": "new"} for number in range(8)]
    client.transact_write_items(TransactItems=[{"Put": {"TableName": "orders", "Item": item}} for item in items])
    while count_by_index("new") < 8:
        time.sleep(0.05)

    accounts = tables.create_table(
        TableName="accounts",
        AttributeDefinitions=[{"AttributeName": "name", "AttributeType": "S"}],
        KeySchema=[{"AttributeName": "name", "KeyType": "HASH"}],
        BillingMode="PAY_PER_REQUEST",
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
    )
    accounts.wait_until_exists()
    for account in ACCOUNTS:
        accounts.put_item(Item={"name": account, "balance": 100})
    for source, target in pairwise(ACCOUNTS):
        client.transact_write_items(**transfer(30, source, target))
    assert balances() == [70, *[100] * 6, 130]
    response = expect_error("TransactionCanceledException", client.transact_write_items, **transfer(500, *ACCOUNTS[:2]))
    assert [reason["Code"] for reason in response["CancellationReasons"]] == ["ConditionalCheckFailed", "None"]
    response = expect_error(
        "TransactionCanceledException", client.transact_write_items, **transfer(500, ACCOUNTS[0], "nobody")
    )
    assert [reason["Code"] for reason in response["CancellationReasons"]] == ["ConditionalCheckFailed"] * 2
    mark = 'UPDATE accounts SET audited = true WHERE "name" = ?'
    client.execute_transaction(TransactStatements=[{"Statement": mark, "Parameters": [name]} for name in ACCOUNTS[:3]])


def after():
    assert balances() == [70, *[100] * 6, 130]
    client.transact_write_items(**transfer(30, ACCOUNTS[-1], ACCOUNTS[0]))
    assert balances() == balances_from_stream() == [100] * 8
    audited = client.execute_statement(Statement='SELECT "name" FROM accounts WHERE audited = ?', Parameters=[True])
    assert sorted(item["name"] for item in audited["Items"]) == ACCOUNTS[:3]
    orders = tables.Table("orders")
    later_orders = Key("customer").eq("ann") & Key("number").gt(2)
    page_of_orders = orders.query(KeyConditionExpression=later_orders, ScanIndexForward=False, Limit=22)
    assert [item["number"] for item in page_of_orders["Items"]] == [*range(24, 2, -1)]
    assert page_of_orders["Items"][-1]["visits"] == 1
    assert sum(page["Count"] for page in client.get_paginator("scan").paginate(TableName="orders", Limit=7)) == 38
    assert (count_by_index("open"), count_by_index("new")) == (29, 8)
    orders.delete()
    orders.wait_until_not_exists()
