"""Number invoices with a Redis counter. The naive version trusts that no number is ever issued twice."""

import os
import sys
from typing import Any

import pymongo
import redis

database = pymongo.MongoClient[Any](os.environ["MONGODB_URI"]).shop


def next_number() -> object:
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as counters:
        return counters.incr("invoices")


def run() -> None:
    for customer in "ab":
        invoice = {"customer": customer}
        if "--naive" in sys.argv:
            database.invoices.replace_one({"_id": next_number()}, invoice, upsert=True)
            continue
        while database.invoices.update_one({"_id": next_number()}, {"$setOnInsert": invoice}, True).matched_count:
            print("this number is taken")


def check() -> None:
    customers = database.invoices.distinct("customer")
    assert customers == ["a", "b"], f"only {customers} have an invoice"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
