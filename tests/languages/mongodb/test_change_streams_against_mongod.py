"""The change streams of Tenfold and of mongod must have the same events, and resume and fail alike."""

import pytest
from bson import Timestamp
from pymongo.errors import OperationFailure

pytestmark = pytest.mark.real_server

OPAQUE_FIELDS = ("_id", "clusterTime", "wallTime", "lsid", "txnNumber")
LAST = "last"
SCENARIOS = {}
KNOWN_DIFFERENCES = {
    "same replacement": "A replacement that changes nothing has no event.",
    "pipeline": "mongod reports a small embedded document as a whole, and Tenfold its changed fields.",
    "pipeline that replaces": "mongod reports `replace` if that is shorter than the changes.",
    "not the first stage": "Both refuse it, with different codes.",
    "transaction_that_writes_a_document_twice": "A transaction has one event for each document, without its session.",
    "internal_database": "mongod refuses to watch `admin`, which is an ordinary database here.",
    "dropped_database": "There is no `dropDatabase` event, and the stream stays open.",
}


def scenario(function):
    SCENARIOS[function.__name__] = function
    return function


def read(database, stream):
    """Return the events up to now, or to the stream's end. An insert marks that point."""
    database.c.insert_one({"_id": LAST})
    events = []
    with stream:
        for event in stream:
            if event.get("documentKey") == {"_id": LAST}:
                if event["operationType"] == "insert":
                    break
            else:
                events.append(event)
    database.c.delete_one({"_id": LAST})
    return events


def shapes(events):
    """Replace the values that differ between servers by their types."""
    return [event | {field: type(event[field]) for field in OPAQUE_FIELDS if field in event} for event in events]


def write_each_kind(database):
    database.c.insert_one({"_id": 1, "n": 0})
    database.c.update_one({"_id": 1}, {"$inc": {"n": 1}})
    database.c.replace_one({"_id": 1}, {"m": 2})
    database.c.update_one({"_id": 2}, {"$set": {"n": 1}}, upsert=True)
    database.c.find_one_and_update({"_id": 2}, {"$unset": {"n": 1}})
    database.c.delete_one({"_id": 1})


def with_options(**options):
    def run(database):
        if database.client.is_mongos:
            database.create_collection("c")
        else:
            database.create_collection("c", changeStreamPreAndPostImages={"enabled": True})
        stream = database.c.watch(**options)
        write_each_kind(database)
        return shapes(read(database, stream))

    return run


def with_update(*changes):
    def run(database):
        database.c.insert_one({"_id": 1, "n": 0, "list": [1, 2, 3], "nested": {"a": 1, "b": 2}, "text": "x" * 500})
        stream = database.c.watch()
        for change in changes:
            database.command("update", "c", updates=[{"q": {"_id": 1}, "u": change}])
        return shapes(read(database, stream))

    return run


def with_stages(*stages):
    return with_options(pipeline=list(stages))


def with_command(options, target="c"):
    return lambda database: database.command("aggregate", target, pipeline=options, cursor={})["ok"]


SCENARIOS |= {
    "default": with_options(),
    **{mode: with_options(full_document=mode) for mode in ("updateLookup", "whenAvailable", "required", "other")},
    **{f"before {mode}": with_options(full_document_before_change=mode) for mode in ("off", "required", "other")},
    "small batches": with_options(batch_size=1, max_await_time_ms=10),
    "match": with_stages({"$match": {"operationType": {"$in": ["insert", "delete"]}}}),
    "project": with_stages({"$project": {"operationType": 1, "documentKey": 1}}, {"$set": {"x": "$documentKey._id"}}),
    "without the token": with_stages({"$project": {"_id": 0}}),
    "changed token": with_stages({"$set": {"_id": 1}}),
    "group": with_stages({"$group": {"_id": None}}),
    "limit": with_stages({"$limit": 1}),
    "no change": with_update({"$set": {"n": 0}}, {"$unset": {"absent": 1}}, {"$addToSet": {"list": 1}}),
    "same replacement": with_update({"n": 1}, {"n": 1}),
    "arrays": with_update({"$pop": {"list": 1}}, {"$addToSet": {"list": 7}}, {"$set": {"list.5": 1}}),
    "nested": with_update({"$unset": {"nested.a": 1}}, {"$set": {"nested": {"b": 2, "c": 3}}}, {"$set": {"n": 0.0}}),
    "pipeline": with_update([{"$set": {"n": 1, "nested.a": 5}}], [{"$unset": "n"}]),
    "pipeline that truncates": with_update([{"$set": {"list": [1]}}]),
    "pipeline that replaces": with_update([{"$replaceWith": {"_id": 1, "m": 1}}]),
    "not the first stage": with_command([{"$match": {}}, {"$changeStream": {}}]),
    "malformed token": with_command([{"$changeStream": {"resumeAfter": {"_data": "zz"}}}]),
    "future start": with_command([{"$changeStream": {"startAtOperationTime": Timestamp(2**31 - 1, 1)}}]),
    "cluster outside admin": with_command([{"$changeStream": {"allChangesForCluster": True}}], 1),
}


def tokens_of_three_inserts(database):
    stream = database.c.watch()
    database.c.insert_many({"_id": key} for key in range(3))
    return read(database, stream)


@scenario
def resume(database):
    first, second, _ = tokens_of_three_inserts(database)
    starts = {"resume_after": first["_id"]}, {"start_after": second["_id"]}
    assert first["_id"]["_data"] < second["_id"]["_data"]
    return [shapes(read(database, database.c.watch(**start))) for start in starts]


@scenario
def two_starts(database):
    token = tokens_of_three_inserts(database)[0]["_id"]
    return with_command([{"$changeStream": {"resumeAfter": token, "startAfter": token}}])(database)


@scenario
def start_at_the_time_of_an_event(database):
    first = tokens_of_three_inserts(database)[0]
    return shapes(read(database, database.c.watch(start_at_operation_time=first["clusterTime"])))


@scenario
def start_in_the_future(database):
    time = tokens_of_three_inserts(database)[0]["clusterTime"].time
    with database.c.watch(start_at_operation_time=Timestamp(time + 3600, 1)) as stream:
        database.c.insert_one({"_id": 9})
        return [stream.try_next() for _ in range(2)]


@scenario
def resume_from_an_empty_batch(database):
    database.c.insert_one({"_id": 0})
    with database.c.watch(max_await_time_ms=1) as stream:
        assert stream.try_next() is None
    database.c.insert_one({"_id": 1})
    return shapes(read(database, database.c.watch(resume_after=stream.resume_token)))


@scenario
def transactions(database):
    database.create_collection("c")
    stream = database.c.watch()
    with database.client.start_session() as session:
        for key, end in enumerate((session.abort_transaction, session.commit_transaction)):
            session.start_transaction()
            database.c.insert_many([{"_id": key}, {"_id": key + 10}], session=session)
            end()
    return [{name: event[name] for name in ("operationType", "fullDocument")} for event in read(database, stream)]


@scenario
def transaction_that_writes_a_document_twice(database):
    database.create_collection("c")
    stream = database.c.watch()
    with database.client.start_session() as session, session.start_transaction():
        database.c.insert_one({"_id": 1}, session=session)
        database.c.update_one({"_id": 1}, {"$set": {"n": 1}}, session=session)
    return shapes(read(database, stream))


@scenario
def several_documents_and_indexes(database):
    database.c.insert_many({"_id": key} for key in range(3))
    stream = database.c.watch()
    database.c.update_many({}, {"$set": {"n": 1}})
    database.c.create_index("n")
    database.c.drop_indexes()
    database.c.delete_many({"_id": 1})
    return shapes(read(database, stream))


def events_of_a_drop(database, *stages):
    database.c.insert_one({"_id": 0})
    with database.c.watch(list(stages)) as stream:
        database.c.drop()
        events = list(stream)
    database.c.insert_one({"_id": 1})
    return events


@scenario
def invalidation(database):
    drop, invalidate = events_of_a_drop(database)
    starts = {"resume_after": drop["_id"]}, {"start_after": invalidate["_id"]}
    return shapes([drop, invalidate]), [shapes(read(database, database.c.watch(**start))) for start in starts]


@scenario
def resume_after_the_invalidation(database):
    return read(database, database.c.watch(resume_after=events_of_a_drop(database)[-1]["_id"]))


@scenario
def filtered_invalidation(database):
    return shapes(events_of_a_drop(database, {"$match": {"operationType": "insert"}}))


@scenario
def dropped_database_of_a_collection(database):
    database.c.insert_one({"_id": 0})
    stream = database.c.watch()
    database.client.drop_database(database)
    return shapes(read(database, stream))


@scenario
def dropped_database(database):
    database.c.insert_one({"_id": 0})
    stream = database.watch()
    database.client.drop_database(database)
    return shapes(read(database, stream))


@scenario
def database_and_cluster(database):
    only_this_database = [{"$match": {"ns.db": database.name}}]
    streams = database.watch(), database.client.watch(only_this_database)
    write_each_kind(database)
    database.c.drop()
    database.client.elsewhere.c.insert_one({})
    return [shapes(read(database, stream)) for stream in streams]


@scenario
def internal_database(database):
    return database.client.admin.watch().close()


def outcome(run, database):
    try:
        return run(database)
    except OperationFailure as error:
        return error.code, error.details.get("errorLabels")


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(databases, name):
    ours, real = (outcome(SCENARIOS[name], database) for database in databases)
    assert (ours != real) == (name in KNOWN_DIFFERENCES), f"\nours: {ours}\nreal: {real}"
