"""Credit an account in MongoDB. The naive version takes a write concern's timeout to mean that nothing was written."""

import os
import sys
from contextlib import suppress
from typing import Any

import pymongo

database = pymongo.MongoClient[Any](os.environ["MONGODB_URI"]).shop


def setup() -> None:
    database.accounts.insert_one({"_id": "a", "balance": 0, "payments": []})


def run() -> None:
    accounts = database.accounts.with_options(write_concern=pymongo.WriteConcern("majority", wtimeout=30_000))
    guard = {} if "--naive" in sys.argv else {"payments": {"$ne": "p1"}}
    while True:
        with suppress(pymongo.errors.WTimeoutError):
            accounts.update_one({"_id": "a", **guard}, {"$inc": {"balance": 30}, "$push": {"payments": "p1"}})
            return


def check() -> None:
    (balance,) = database.accounts.distinct("balance")
    assert balance == 30, f"the balance is {balance}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
