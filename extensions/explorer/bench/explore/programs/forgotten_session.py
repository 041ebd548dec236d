"""Sell an item in a transaction. The naive version omits the session from one write, which a retry then repeats."""

import os
import sys
from datetime import UTC, datetime
from typing import Any

from pymongo import MongoClient
from pymongo.client_session import ClientSession

client: MongoClient[dict[str, Any]] = MongoClient(os.environ["MONGODB_URI"])
shop = client.shop


def setup() -> None:
    shop.stock.insert_one({"_id": "lamp", "left": 5})
    shop.create_collection("sales")


def sell(session: ClientSession) -> None:
    shop.sales.insert_one({"item": "lamp", "at": datetime.now(UTC)}, session=session)
    shop.stock.update_one({"_id": "lamp"}, {"$inc": {"left": -1}}, session=None if "--naive" in sys.argv else session)


def run() -> None:
    with client.start_session() as session:
        session.with_transaction(sell)


def check() -> None:
    sold, left = shop.sales.count_documents({}), shop.stock.distinct("left")
    assert (sold, left) == (1, [4]), f"{sold} were sold and {left} are left"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
