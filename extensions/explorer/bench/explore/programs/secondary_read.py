"""Store orders in MongoDB and add them up. The naive version reads its own writes from a secondary."""

import os
import sys
from typing import Any

import pymongo

database = pymongo.MongoClient[Any](os.environ["MONGODB_URI"]).shop


def run() -> None:
    database.orders.insert_many([{"_id": number, "amount": 10} for number in range(3)])
    orders = database.orders
    if "--naive" in sys.argv:
        orders = orders.with_options(read_preference=pymongo.ReadPreference.SECONDARY_PREFERRED)
    total = sum(order["amount"] for order in orders.find())
    database.totals.replace_one({"_id": "all"}, {"amount": total}, upsert=True)


def check() -> None:
    (total,) = database.totals.distinct("amount")
    assert total == 30, f"the total is {total}"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
