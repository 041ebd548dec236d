"""A ledger. A stream of events is the truth, and a table of balances is a projection of it.

python ledger.py setup | post ACCOUNT AMOUNT | project | balances [TIME] | simulate | check    [--naive]
"""

import os
import sys
import time
from contextlib import suppress
from datetime import datetime

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tenfold import Record, SyncClient, VersionMismatch

NAIVE = "--naive" in sys.argv
TOPIC = "ledger"
POSTINGS = (("ann", 100), ("bob", 40), ("ann", -70), ("ann", -50), ("bob", -60), ("bob", -25), ("ann", 5))
CATCH_UP_S = 30  # how long `simulate` waits for the table

client = SyncClient.from_directory(os.environ.get("TENFOLD_DIR", ".tenfold"))
dynamodb = boto3.resource("dynamodb", config=Config(retries={"total_max_attempts": 2}))
table = dynamodb.Table("balances")


def setup() -> None:
    client.stream.create(TOPIC, partitions=2)
    dynamodb.create_table(
        TableName=table.name,
        KeySchema=[{"AttributeName": "account", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "account", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def account_of(event: Record) -> str:
    return (event.key or b"").decode()


def amount_of(event: Record) -> int:
    return int(event.value or 0)


def post(account: str, amount: int) -> None:
    """Book a deposit or a withdrawal, unless it would overdraw the account."""
    if NAIVE:  # The mistake: two separate writes. If the second fails, the table is wrong for good, yet it decides.
        balance = read_row(account)["balance"]
        if balance + amount >= 0:
            offset = client.stream.append(TOPIC, account, str(amount))
            update_row(account, amount, offset)
    else:  # The fix: the events decide, and the event is the only write. `project` updates the table.
        balance = append_if_covered(account, amount)
    print(f"{account} {amount:+}: {'booked' if balance + amount >= 0 else 'refused'} at a balance of {balance}")


def append_if_covered(account: str, amount: int) -> int:
    """Append an event if the balance covers it, and return the balance before it."""
    while True:
        events = client.stream.events(TOPIC, account)
        balance = sum(map(amount_of, events))
        try:
            if balance + amount >= 0:
                client.stream.append(TOPIC, account, str(amount), expected=events[-1].offset if events else -1)
        except VersionMismatch:
            continue  # Another teller has booked something since the events were read.
        return balance


def project() -> None:
    """Apply every event to the table, in order. After a restart, it reads the stream again from the start."""
    if NAIVE:  # The mistake: there is no projection, since `post` writes the table itself.
        return
    for event in client.stream.follow(TOPIC):
        while True:
            try:
                update_row(account_of(event), amount_of(event), event.offset)
                break
            except (BotoCoreError, ClientError) as error:
                print(f"{account_of(event)} {amount_of(event):+}: trying again after: {error}")
                time.sleep(0.2)


def read_row(account: str) -> dict[str, int]:
    """Return an account's `balance` in the table, and the offset of the `last_event` that it includes."""
    row = table.get_item(Key={"account": account}, ConsistentRead=True).get("Item", {})
    return {"balance": int(row.get("balance", 0)), "last_event": int(row.get("last_event", -1))}


def update_row(account: str, amount: int, offset: int) -> None:
    """Add an event to the table. The offset is stored in the same write, so a repeated event has no effect."""
    with suppress(table.meta.client.exceptions.ConditionalCheckFailedException):
        table.update_item(
            Key={"account": account},
            UpdateExpression="ADD balance :amount SET last_event = :offset",
            ConditionExpression="attribute_not_exists(last_event) OR last_event < :offset",
            ExpressionAttributeValues={":amount": amount, ":offset": offset},
        )


def balances_at(moment: datetime) -> dict[str, int]:
    """Replay the events up to and including a moment."""

    def add(balances: dict[str, int], event: Record) -> None:
        balances[account_of(event)] = balances.get(account_of(event), 0) + amount_of(event)

    return client.stream.replay(TOPIC, add, {}, until=moment)


def all_events() -> list[Record]:
    return client.stream.replay(TOPIC, list.append, [])


def simulate() -> None:
    """Book a day's postings, and wait until the table includes the last event of each account."""
    for account, amount in POSTINGS:
        try:
            post(account, amount)
        except (BotoCoreError, ClientError) as error:
            print(f"{account} {amount:+}: FAILED to update the table: {error}")
    deadline = time.monotonic() + CATCH_UP_S
    for account, offset in {account_of(event): event.offset for event in all_events()}.items():
        while read_row(account)["last_event"] < offset and time.monotonic() < deadline:
            time.sleep(0.1)


def check() -> None:
    """Compare the table with the events, and replay the ledger to the time of each event."""
    events = all_events()
    problems = []
    for account, balance in balances_at(datetime.now()).items():
        if (shown := read_row(account)["balance"]) != balance:
            history = " ".join(f"{amount_of(event):+}" for event in events if account_of(event) == account)
            problems.append(f"{account}: the table says {shown}, but the events {history} add up to {balance}")
            problems.append(f"{account}: postings worth {balance - shown:+} reached the stream, but not the table")
    for event in events:
        moment = datetime.fromtimestamp(event.time_ms / 1000)
        if (balance := balances_at(moment)[account_of(event)]) < 0:
            problems.append(f"{account_of(event)}: the balance was {balance} at {moment.time()}")
    if problems:
        sys.exit("\n".join(["Invariant broken: balances equal the events and are never negative.", *problems]))
    print(f"Invariant holds: the balances equal the {len(events)} events, and were never negative.")


if __name__ == "__main__":
    with client:
        match [word for word in sys.argv[1:] if word != "--naive"]:
            case ["setup"]:
                setup()
            case ["post", account, amount]:
                post(account, int(amount))
            case ["project"]:
                project()
            case ["balances"]:
                print(balances_at(datetime.now()))
            case ["balances", moment]:
                print(balances_at(datetime.fromisoformat(moment)))
            case ["simulate"]:
                simulate()
            case ["check"]:
                check()
            case _:
                sys.exit(__doc__)
