"""Two cancellations each free a place for the next guest in MongoDB. The naive version can offer both to one guest."""

import os
import sys
import time
from typing import Any

import pymongo

database = pymongo.MongoClient[Any](os.environ["MONGODB_URI"]).events


def setup() -> None:
    guests = enumerate(("ann", "bob", "cleo"))
    database.waitlist.insert_many([{"_id": name, "rank": rank, "state": "waiting"} for rank, name in guests])


def run() -> None:
    seat = int(os.environ["TENFOLD_REPLICA"])
    time.sleep(0.7 * (seat - 1))
    offer = {"$set": {"state": "offered", "seat": seat}}
    if "--naive" in sys.argv:
        guest = database.waitlist.find_one({"state": "waiting"}, sort=[("rank", 1)])
        assert guest is not None
        database.waitlist.update_one({"_id": guest["_id"]}, offer)
    else:
        database.waitlist.find_one_and_update({"state": "waiting"}, offer, sort=[("rank", 1)])


def check() -> None:
    offers = database.waitlist.count_documents({"state": "offered"})
    assert offers == 2, f"{offers} guests have an offer"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
