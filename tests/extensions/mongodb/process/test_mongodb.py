"""MongoDB on real nodes: endpoint faults, cursors through other nodes, maintenance, a backup and a failover."""

import datetime
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from pymongo import MongoClient
from pymongo.errors import (
    AutoReconnect,
    DuplicateKeyError,
    ExecutionTimeout,
    NotPrimaryError,
    OperationFailure,
    WriteError,
)

from tenfold.client.sync_cluster import SyncLocalCluster
from tests.process.command import run_json, run_text, wait_until
from tests.process.endpoint_faults import HOUR

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=3, shards=2, protocols=["mongodb"]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def database(cluster):
    with MongoClient(cluster.env()["MONGODB_URI"]) as client:
        yield client.test


def test_faults_take_the_forms_of_mongodb(cluster, database):
    counters, faults = database.counters, cluster.faults
    increment = {"$inc": {"n": 1}}
    counters.insert_one({"n": 0})
    with faults.lose_reply("mongodb", op="update", first=1):
        assert counters.update_one({}, increment).modified_count == 1
    with faults.lose_reply("mongodb", op="update", first=1), pytest.raises(AutoReconnect):
        counters.update_many({}, increment)  # The driver cannot retry this.
    with faults.error("mongodb", op="update", first=1):
        counters.update_one({}, increment)
    with faults.error("mongodb", resource="test.counters"), pytest.raises(NotPrimaryError, match="injected"):
        counters.update_one({}, increment)
    with faults.throttle("mongodb", op="update"), pytest.raises(OperationFailure, match="rate limit"):
        counters.update_one({}, increment)
    with faults.slow("mongodb", op="find", by=HOUR), pytest.raises(ExecutionTimeout):
        counters.find_one(max_time_ms=50)
    assert counters.find_one()["n"] == 3


def test_a_cursor_is_read_through_every_node(cluster, database):
    database.numbers.insert_many({"_id": n} for n in range(4))
    cursor = database.command("find", "numbers", batchSize=1)["cursor"]
    shared_address = "{}:{}".format(*database.client.address)
    for expected, node in enumerate(cluster.nodes, start=1):
        own_address = cluster.layout.read_run(node).endpoints["mongodb"]
        with MongoClient(cluster.env()["MONGODB_URI"].replace(shared_address, own_address)) as client:
            reply = client.test.command("getMore", cursor["id"], collection="numbers", batchSize=1)
        assert reply["cursor"]["nextBatch"] == [{"_id": expected}]


def test_a_ttl_index_deletes_documents(database):
    now = datetime.datetime.now(datetime.UTC)
    database.sessions.insert_many([{"_id": "old", "at": now}, {"_id": "new", "at": now + datetime.timedelta(days=1)}])
    database.sessions.create_index("at", expireAfterSeconds=0)
    wait_until(lambda: database.sessions.distinct("_id") == ["new"], "the document never expired")


def define_users(database):
    """Create a collection with a collation, a validator and a unique index under another name, and a view of it."""
    drafts = database.create_collection("new", collation={"locale": "en", "strength": 2}, validator={"age": {"$gt": 0}})
    drafts.create_index("email", unique=True)
    drafts.insert_one({"email": "ada", "age": 36})
    drafts.rename("users")
    database.create_collection("adults", viewOn="users", pipeline=[{"$match": {"age": {"$gte": 18}}}])


def check_users(database):
    assert database.adults.distinct("email") == ["ada"]
    with pytest.raises(DuplicateKeyError):
        database.users.insert_one({"email": "ADA", "age": 1})
    with pytest.raises(WriteError, match="failed validation"):
        database.users.insert_one({"email": "bob"})


def test_a_backup_has_documents_indexes_and_options(cluster, database, tmp_path):
    define_users(database)
    run_text(cluster.layout.root, "backup", tmp_path / "backup")
    restored = tmp_path / "restored"
    try:
        run_text(restored, "restore", tmp_path / "backup", "--nodes", "1")
        with MongoClient(run_json(restored, "env")["MONGODB_URI"]) as client:
            check_users(client.test)
    finally:
        run_text(restored, "down")


@pytest.mark.extended
def test_options_survive_a_failover(cluster, database):
    failing_over = database.client.failover
    define_users(failing_over)
    for shard in (1, 2):
        cluster.kill(cluster.leaders()[shard])
        check_users(failing_over)
        cluster.up()


@pytest.mark.extended
def test_renames_lose_no_concurrent_write(database):
    logs = database.client.logs
    logs.current.insert_one({"_id": 0})
    with ThreadPoolExecutor(3) as pool:
        writes = [pool.submit(logs.current.insert_one, {"_id": number}) for number in range(1, 120)]
        for rotation in itertools.takewhile(lambda _: not writes[-1].done(), itertools.count()):
            logs.create_collection("current", check_exists=False)
            logs.current.rename(f"old{rotation}")
    assert all(write.result().acknowledged for write in writes) and rotation > 1
    stored = [document["_id"] for name in logs.list_collection_names() for document in logs[name].find()]
    assert sorted(stored) == list(range(120))
