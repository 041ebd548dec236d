"""A nightly job deletes the accounts in MongoDB whose owners are no longer in the company's directory.

If the directory stays unavailable, the naive version goes on with an empty list of employees, and deletes every
account.
"""

import os
import sys
import time
from typing import Any

import requests
from pymongo import MongoClient

client: MongoClient[dict[str, Any]] = MongoClient(os.environ["MONGODB_URI"])
accounts = client.company.accounts


def employees() -> list[str]:
    for _ in range(3):
        try:
            response = requests.get(f"{os.environ['DIRECTORY_URL']}/employees", timeout=5)
            response.raise_for_status()
            return list(response.json()["employees"])
        except requests.RequestException as error:
            print(f"the directory failed: {error}", file=sys.stderr)
            time.sleep(0.05)
    if "--naive" in sys.argv:
        return []
    raise RuntimeError("the directory is unavailable")


def setup() -> None:
    accounts.insert_many([{"_id": name} for name in ("ann", "bob", "cy")])


def run() -> None:
    accounts.delete_many({"_id": {"$nin": employees()}})


def check() -> None:
    names = sorted(account["_id"] for account in accounts.find())
    assert names == ["ann", "bob"], f"the accounts are {names}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
