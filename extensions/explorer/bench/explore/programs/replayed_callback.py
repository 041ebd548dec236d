"""A MongoDB transaction marks a customer's open orders as billed, and writes one invoice for them.

The naive version collects the amounts in a list outside the transaction's callback. When the driver runs the callback
again after a transient error, the list still has the amounts of the aborted attempt.
"""

import os
import sys
from typing import Any

from pymongo import MongoClient
from pymongo.client_session import ClientSession

client: MongoClient[dict[str, Any]] = MongoClient(os.environ["MONGODB_URI"])
orders, invoices = client.shop.orders, client.shop.invoices


def setup() -> None:
    orders.insert_many([{"_id": 1, "amount": 12, "billed": False}, {"_id": 2, "amount": 30, "billed": False}])
    client.shop.create_collection("invoices")


def run() -> None:
    amounts: list[int] = []

    def bill(session: ClientSession) -> None:
        if "--naive" not in sys.argv:
            amounts.clear()
        for order in list(orders.find({"billed": False}, session=session)):
            orders.update_one({"_id": order["_id"]}, {"$set": {"billed": True}}, session=session)
            amounts.append(order["amount"])
        if amounts:
            invoices.insert_one({"_id": "may", "total": sum(amounts)}, session=session)

    with client.start_session() as session:
        session.with_transaction(bill)


def check() -> None:
    totals = [invoice["total"] for invoice in invoices.find()]
    assert totals == [42], f"the invoices have the totals {totals}"
    assert orders.count_documents({"billed": False}) == 0, "an order is still open"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
