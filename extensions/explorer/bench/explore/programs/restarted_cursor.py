"""Add up orders in MongoDB. When its cursor expires, the naive version reads from the start again."""

import os
import sys
from contextlib import suppress
from typing import Any

import pymongo

database = pymongo.MongoClient[Any](os.environ["MONGODB_URI"]).shop


def setup() -> None:
    database.orders.insert_many([{"_id": number, "amount": 10} for number in range(3)])


def run() -> None:
    total = 0
    last_id = -1
    while True:
        with suppress(pymongo.errors.CursorNotFound):
            remaining = {} if "--naive" in sys.argv else {"_id": {"$gt": last_id}}
            for order in database.orders.find(remaining, batch_size=2).sort("_id"):
                total += order["amount"]
                last_id = order["_id"]
            break
    database.totals.replace_one({"_id": "all"}, {"amount": total}, upsert=True)


def check() -> None:
    (total,) = database.totals.distinct("amount")
    assert total == 30, f"the total is {total}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
