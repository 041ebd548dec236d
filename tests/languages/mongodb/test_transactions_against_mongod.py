"""Tenfold and mongod get the same raw commands in transactions and as retryable writes, and must reply alike.

A script is a list of steps. Each has the name of a session and a command, which carries its own `txnNumber`.
"""

from contextlib import ExitStack

import pytest
from bson import Int64

from tests.extensions.mongodb.protocols.compared_fields import COMPARED_FIELDS
from tests.extensions.mongodb.protocols.written import aggregate, delete, find, index, insert, update

pytestmark = pytest.mark.real_server

COMMIT, ABORT = {"commitTransaction": 1}, {"abortTransaction": 1}
READ = find(sort={"_id": 1})


def bump(key=1, **options):
    return update({"_id": key}, {"$inc": {"n": 1}}, **options)


def modify(key=1, **options):
    return {"findAndModify": "c", "query": {"_id": key}, "update": {"$inc": {"n": 1}}, **options}


def retryable(command, number=1, session="a"):
    return session, command | {"txnNumber": Int64(number)}


def within(command, number=1, session="a"):
    return retryable(command | {"autocommit": False}, number, session)


def start(command, number=1, session="a"):
    return within(command | {"startTransaction": True}, number, session)


def outside(command):
    return "outside", command


def concern(level):
    return {"readConcern": {"level": level}}


def conflict(first, second):
    """Return a script in which two open transactions write."""
    return [start(first), start(second, session="b"), within(COMMIT, session="b"), within(COMMIT)]


def outdated(change, write):
    """Return a script in which a transaction writes after a change that its snapshot does not have."""
    return [start(READ), outside(change), within(READ), within(write), within(COMMIT)]


def failing(command):
    """Return a script in which a transaction continues after a command that may have aborted it."""
    return [start(bump()), within(command), within(READ), within(COMMIT)]


def repeated(command):
    return [retryable(command), outside(bump()), retryable(command)]


SCRIPTS = {
    "repeated commit": [start(bump()), within(COMMIT), within(COMMIT), within(ABORT), within(READ), within(COMMIT)],
    "repeated abort": [start(bump()), within(ABORT), within(ABORT), within(COMMIT), within(READ)],
    "read-only commit": [start(READ), within(COMMIT), within(COMMIT)],
    "commit without a start": [within(COMMIT), within(ABORT, 2), within(READ, 3)],
    "commit outside a transaction": [outside(COMMIT), outside(ABORT), retryable(COMMIT)],
    "repeated start": [start(bump()), start(bump()), within(ABORT)],
    "start after the commit": [start(bump()), within(COMMIT), start(bump()), within(COMMIT)],
    "newer transaction": [start(bump()), start(bump(), 2), within(COMMIT), within(READ), within(COMMIT, 2)],
    "older transaction": [start(bump(), 2), start(bump(2)), within(ABORT), within(COMMIT, 2)],
    "commit of an earlier transaction": [start(bump()), within(COMMIT), start(READ, 2), within(COMMIT)],
    "retryable write after a transaction": [start(bump()), within(COMMIT), retryable(bump(), 2), retryable(bump(), 2)],
    "invalid fields": [("a", READ | {"autocommit": False}), retryable(READ | {"autocommit": True})],
    "start without autocommit": [retryable(bump() | {"startTransaction": True})],
    "update conflict": conflict(bump(), bump()),
    "findAndModify conflict": conflict(bump(), modify()),
    "delete conflict": conflict(delete({"_id": 1}, 1), bump()),
    "insert conflict": conflict(insert({"_id": 9}), insert({"_id": 9})),
    "upsert conflict": conflict(bump(9, upsert=True), bump(9, upsert=True)),
    "unique key conflict": conflict(insert({"_id": 8, "u": 9}), insert({"_id": 9, "u": 9})),
    "freed unique key": conflict(delete({"_id": 1}, 1), insert({"_id": 9, "u": 1})),
    "update without a change first": conflict(update({"_id": 1}, {"$set": {"n": 0}}), bump()),
    "update without a change second": conflict(bump(), update({"_id": 1}, {"$set": {"n": 0}})),
    "write skew": conflict(bump(1), bump(2)),
    "outdated update": outdated(bump(), bump()),
    "outdated other document": outdated(bump(2), bump()),
    "outdated by a delete": outdated(delete({"_id": 1}, 1), bump()),
    "outdated insert": outdated(insert({"_id": 9}), insert({"_id": 9})),
    "outdated unique key": outdated(insert({"_id": 8, "u": 9}), insert({"_id": 9, "u": 9})),
    "insert of a deleted document": outdated(delete({"_id": 1}, 1), insert({"_id": 1})),
    "phantom": outdated(insert({"_id": 9, "n": 0}), update({}, {"$inc": {"n": 1}}, multi=True)),
    "outdated by a drop": outdated({"drop": "c"}, bump()),
    "duplicate key": failing(insert({"_id": 7}, {"_id": 1}, {"_id": 8})),
    "unordered duplicate key": failing(insert({"_id": 1}, {"_id": 8}, {"_id": 2}) | {"ordered": False}),
    "findAndModify with a duplicate key": failing(modify(update={"$set": {"u": 2}})),
    "invalid update": failing(update({"_id": 1}, {"$push": {"n": 1}})),
    "invalid filter": failing(find({"n": {"$in": 1}})),
    "failing pipeline": failing(aggregate({"$project": {"x": {"$divide": [1, {"$subtract": ["$n", "$n"]}]}}})),
    "count": failing({"count": "c"}),
    "distinct": failing({"distinct": "c", "key": "n"}),
    "listCollections": failing({"listCollections": 1}),
    "drop": failing({"drop": "c"}),
    "explain": failing({"explain": {"find": "c"}}),
    "change stream": failing(aggregate({"$changeStream": {}})),
    "read concern of a later command": failing(READ | concern("snapshot")),
    "write concern of a statement": failing(bump(2) | {"writeConcern": {"w": 1}}),
    "write concern of a commit": [start(bump()), within(COMMIT | {"writeConcern": {"w": 1, "wtimeout": 60_000}})],
    "read concern of a commit": [start(bump()), within(COMMIT | concern("local")), within(ABORT)],
    **{
        f"read concern {level}": [start(READ | concern(level)), outside(bump()), within(READ), within(COMMIT)]
        for level in ("local", "majority", "snapshot", "linearizable", "available")
    },
    "read concerns outside": [outside(READ | concern(level)) for level in ("available", "majority", "linearizable")],
    "read concern of a write": [outside(bump() | concern(level)) for level in ("local", "majority", "linearizable")],
    "write concern of a read": [outside(READ | {"writeConcern": {"w": 1}})],
    "retried insert": repeated(insert({"_id": 8}, {"_id": 9})),
    "retried update": repeated(bump()),
    "retried upsert": repeated(bump(9, upsert=True)),
    "retried delete": repeated(delete({}, 1)),
    "retried findAndModify": repeated(modify()),
    "retried findAndModify with new": repeated(modify(new=True)),
    "retried findAndModify with upsert": repeated(modify(9, new=True, upsert=True)),
    "retried removal": repeated({"findAndModify": "c", "query": {"_id": 2}, "remove": True}),
    "retried batch with an error": repeated(insert({"_id": 8}, {"_id": 1}, {"_id": 9}) | {"ordered": False}),
    "retried update without a match": [retryable(bump(9)), outside(insert({"_id": 9})), retryable(bump(9))],
    "retried failure": [retryable(insert({"_id": 1})), outside(delete({"_id": 1}, 1)), retryable(insert({"_id": 1}))],
    "older retryable write": [retryable(bump(), 2), retryable(bump(), 1)],
    "retryable write of several": [retryable(bump(multi=True)), retryable(delete({}, 0), 2)],
    "retryable read": [retryable(READ)],
    "older write to another collection": [retryable(insert({"_id": 1}) | {"insert": "d"}, 2), retryable(bump(), 1)],
    "retryable write in an open transaction": [start(bump()), retryable(bump(2), 2), within(COMMIT)],
    "start after the abort": [start(bump()), within(ABORT), start(bump()), within(COMMIT)],
}
KNOWN_DIFFERENCES = {
    **dict.fromkeys(("repeated abort", "commit without a start"), "Aborting again succeeds. Drivers ignore the reply."),
    **dict.fromkeys(
        (
            *("commit outside a transaction", "start without autocommit", "retryable read", "outdated by a drop"),
            *("repeated start", "start after the commit", "start after the abort", "retryable write of several"),
        ),
        "Both refuse it, with different codes.",
    ),
    **dict.fromkeys(
        (
            *("read concern of a write", "read concern of a later command", "read concern of a commit"),
            *("write concern of a read", "write concern of a statement"),
        ),
        "mongod refuses a needless concern.",
    ),
    **dict.fromkeys(
        ("read concern linearizable", "read concern available"),
        "mongod refuses it in a transaction. Here the transaction reads its snapshot.",
    ),
    **dict.fromkeys(
        ("retried update without a match", "retried failure"),
        "A retry gets the first result. mongod runs a statement again if it changed nothing.",
    ),
    **dict.fromkeys(
        ("older write to another collection", "retryable write in an open transaction"),
        "The numbers of retryable writes are compared within a collection. Drivers send neither sequence.",
    ),
}


def run_script(database, steps):
    """Return what a program can rely on in each reply, and at last the documents."""
    database.c.insert_many({"_id": key, "n": 0, "u": key} for key in (1, 2, 3))
    database.command(index({"u": 1}, unique=True, sparse=True) | {"writeConcern": {"w": "majority"}})
    replies = []
    with ExitStack() as stack:
        sessions = {name: stack.enter_context(database.client.start_session(False)) for name in ("a", "b", "outside")}
        for name, command in [*steps, outside(READ)]:
            target = database.client.admin if command.keys() & (COMMIT | ABORT) else database
            reply = target.command(dict(command), session=sessions[name], check=False)
            summary = {field: reply[field] for field in (*COMPARED_FIELDS, "errorLabels") if reply.get(field)}
            if errors := reply.get("writeErrors"):
                summary["errors"] = [(error["index"], error["code"]) for error in errors]
            if "cursor" in reply:
                summary["documents"] = reply["cursor"]["firstBatch"]
            replies.append((next(iter(command)), summary))
    return replies


@pytest.mark.parametrize("name", SCRIPTS)
def test_script(databases, name):
    ours, real = (run_script(database, SCRIPTS[name]) for database in databases)
    differences = [(step, *pair) for step, pair in enumerate(zip(ours, real, strict=True)) if pair[0] != pair[1]]
    assert bool(differences) == (name in KNOWN_DIFFERENCES), "\n".join(map(str, differences))
