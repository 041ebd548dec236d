"""Where the ticket shop keeps its seats: in Postgres, or with SEATS=dynamodb in item tables.

Both stores have the tickets that were sold, and the newest fencing token of each seat.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import boto3
import psycopg

dynamodb = boto3.client("dynamodb")


class PostgresSeats:
    def __init__(self, sql: psycopg.Connection) -> None:
        self.sql = sql

    def create(self) -> None:
        self.sql.execute("CREATE TABLE fences (seat text PRIMARY KEY, token bigint)")
        self.sql.execute("CREATE TABLE tickets (seat text, buyer text)")

    def tickets(self) -> list[tuple[str, str]]:
        """Return the seat and the buyer of each ticket."""
        return [(seat, buyer) for seat, buyer in self.sql.execute("SELECT seat, buyer FROM tickets")]

    def fence(self, seat: str, token: int) -> None:
        """Make every later sale with a lower token fail."""
        keep_highest = "ON CONFLICT (seat) DO UPDATE SET token = greatest(fences.token, excluded.token)"
        self.sql.execute(f"INSERT INTO fences VALUES (%s, %s) {keep_highest}", [seat, token])

    def sell(self, seat: str, buyer: str, token: int | None) -> None:
        """Issue a ticket, unless there is a token and it is out of date."""
        if token is None:
            self.sql.execute("INSERT INTO tickets VALUES (%s, %s)", [seat, buyer])
            return
        # FOR UPDATE makes the next holder's `fence` wait until this ticket is visible.
        if_newest = "FROM fences WHERE seat = %s AND token = %s FOR UPDATE"
        self.sql.execute(f"INSERT INTO tickets SELECT seat, %s {if_newest}", [buyer, seat, token])


class DynamoDbSeats:
    """The same operations on item tables."""

    def create(self) -> None:
        create_item_table("fences")
        create_item_table("tickets")

    def tickets(self) -> list[tuple[str, str]]:
        items = dynamodb.scan(TableName="tickets", ConsistentRead=True)["Items"]
        return [(item["seat"]["S"], item["buyer"]["S"]) for item in items]

    def fence(self, seat: str, token: int) -> None:
        with suppress(dynamodb.exceptions.ConditionalCheckFailedException):
            dynamodb.put_item(
                TableName="fences",
                Item={"id": {"S": seat}, "newest": {"N": str(token)}},
                ConditionExpression="attribute_not_exists(id) OR newest < :token",
                ExpressionAttributeValues={":token": {"N": str(token)}},
            )

    def sell(self, seat: str, buyer: str, token: int | None) -> None:
        ticket = {"id": {"S": f"{seat}/{buyer}"}, "seat": {"S": seat}, "buyer": {"S": buyer}}
        if token is None:
            dynamodb.put_item(TableName="tickets", Item=ticket)
            return
        if_newest = {
            "TableName": "fences",
            "Key": {"id": {"S": seat}},
            "ConditionExpression": "newest = :token",
            "ExpressionAttributeValues": {":token": {"N": str(token)}},
        }
        actions = [{"Put": {"TableName": "tickets", "Item": ticket}}, {"ConditionCheck": if_newest}]
        with suppress(dynamodb.exceptions.TransactionCanceledException):
            dynamodb.transact_write_items(TransactItems=actions)


def create_item_table(name: str) -> None:
    dynamodb.create_table(
        TableName=name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


@contextmanager
def open_seats() -> Iterator[PostgresSeats | DynamoDbSeats]:
    """Connect to the store for the duration of one request."""
    if os.environ.get("SEATS") == "dynamodb":
        yield DynamoDbSeats()
        return
    # With a ClientCursor, the statements in a chaos report show their values.
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True, cursor_factory=psycopg.ClientCursor) as sql:
        yield PostgresSeats(sql)
