"""`tenfold trace`, and what the trace says about transactions, reads and polls of real clients."""

import asyncio
import json
import re
import signal
import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit

import psycopg
import pytest
import redis
from pymongo.errors import DuplicateKeyError

from tenfold import SyncClient, SyncLocalCluster
from tenfold.cluster.protocols import CATALOGUES
from tests.process import protocol_drivers as drivers
from tests.process.command import run_failing, start_command
from tests.process.gates import open_gate

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=1) as cluster:
        yield cluster
        cluster.kill("n1")


def traced(cluster, driver_class, program):
    """Run `program` with a client under a gate. Return its requests, and a line for each with its result."""

    async def run(client):
        async with open_gate(cluster.addresses["n1"]) as gate:
            await asyncio.to_thread(program, client)
            return [(request, await gate.reply_to(request)) for request in gate.requests]

    with driver_class(cluster, cluster.env()) as driver:
        driver.create()
        pairs = asyncio.run(run(driver.client))
    lines = [
        f"{request.summary} -> {reply.summary if reply.outcome == 'ok' else reply.outcome}".strip()
        + " (empty)" * reply.is_empty
        for request, reply in pairs
        if not request.is_housekeeping
    ]
    return [request for request, _ in pairs], lines


def kinds_of(request):
    return {fault.kind for fault in request.faults}


def test_redis_shows_a_transaction_as_one_request(cluster):
    def program(client):
        client.pipeline().incr("visits").set("lock", "me", nx=True).execute()
        client.blpop("jobs", 0.01)

    (transaction, pop), lines = traced(cluster, drivers.Redis, program)
    assert lines == ["EXEC (INCRBY visits 1; SET lock me NX) -> [1, OK]", "BLPOP jobs 0.01 -> nil (empty)"]
    assert (transaction.keys, transaction.shape) == (["visits", "lock"], "INCRBY; SET NX")
    assert (transaction.may_block, pop.may_block) == (False, True)


def test_dynamodb_shows_items_and_offers_stale_reads_only_where_they_are_legal(cluster):
    def program(client):
        item = {"TableName": "things", "Key": {"id": {"S": "a"}}}
        client.put_item(TableName="things", Item={"n": {"N": "1"}, "id": {"S": "a"}})
        placeholders = {"ExpressionAttributeNames": {"#0": "n"}, "ExpressionAttributeValues": {":0": {"N": "2"}}}
        client.update_item(**item, UpdateExpression="ADD #0 :0", **placeholders)
        client.get_item(**item)
        client.get_item(**item, ConsistentRead=True)

    requests, lines = traced(cluster, drivers.DynamoDb, program)
    assert lines == [
        "PutItem things n=1 id=a ->",
        "UpdateItem things id=a ADD n 2 ->",
        "GetItem things id=a -> n=3 id=a",
        "GetItem things id=a -> n=3 id=a",
    ]
    assert [request.keys for request in requests] == [["things/id=a"]] * 4
    assert ["stale-reads" in kinds_of(request) for request in requests] == [False, False, True, False]


def test_postgres_shows_what_a_commit_wrote_and_never_a_password(cluster):
    if "DATABASE_URL" not in cluster.env():
        pytest.skip("Postgres is not installed")

    def program(connection):
        with connection.transaction():
            connection.execute("INSERT INTO things VALUES (%s)", ["a"])
        with connection.cursor().copy("COPY things FROM STDIN") as copy:
            copy.write_row(["b"])
        connection.execute("SELECT count(*) FROM things LIMIT %s", [5])
        connection.execute("CREATE ROLE app PASSWORD 'hunter'")
        connection.execute("ALTER ROLE app PASSWORD $$hunter$$")
        with suppress(psycopg.errors.SyntaxError):
            connection.execute('ALTER ROLE app PASSWORD "hunter"')
        with suppress(psycopg.errors.DivisionByZero):
            connection.cursor().executemany("SELECT 1 / %s", [[0]], returning=True)
        connection.execute("SELECT 2 + 2")

    requests, lines = traced(cluster, drivers.Postgres, program)
    assert lines == [
        "INSERT INTO things VALUES ('a') -> INSERT 0 1",
        "COMMIT (wrote things) -> COMMIT",
        "COPY things FROM STDIN -> COPY 1",
        "SELECT count(*) FROM things LIMIT 5 -> SELECT 1 (2)",
        "CREATE ROLE app PASSWORD ? -> CREATE ROLE",
        "ALTER ROLE app PASSWORD -> ALTER ROLE",
        "ALTER ROLE app PASSWORD -> 42601",
        "SELECT 1 / 0 -> 22012",
        "SELECT 2 + 2 -> SELECT 1 (4)",
    ]
    begin, insert, commit, *_ = requests
    assert (begin.is_housekeeping, insert.in_transaction, commit.in_transaction) == (True, True, False)
    assert ["lose-reply" in kinds_of(request) for request in (begin, insert, commit)] == [False, False, True]
    assert "hunter" not in str(requests)


def test_the_native_client_shows_values_except_those_of_settings(cluster):
    with SyncClient(cluster.addresses) as client:
        client.items.create("users", partition="id")

    def program(client):
        client.kv.put("{postgres}/example", "hunter")
        client.kv.get("{postgres}/example")
        client.kv.increment("visits")
        client.kv.get("visits")
        client.queue.send("mail", "hello")
        client.queue.receive("mail")
        client.items.table("users").put({"id": "ann", "n": 1})
        client.items.table("users").get("ann")
        with client.lock.hold("leader", ttl=600):
            pass

    _, lines = traced(cluster, drivers.Native, program)
    assert [re.sub(r" (version|token)=\d+", "", line) for line in lines] == [
        "kv.put {postgres}/example ->",
        "kv.get {postgres}/example -> 1 key",
        "kv.increment visits delta=1 -> number=1",
        "kv.get visits -> 1 key 1",
        "queue.send mail body=hello ->",
        "queue.receive mail -> 1 message hello",
        "items.put users/ann id=ann n=1 ->",
        "items.read users/ann -> 1 item id=ann n=1",
        "lock.acquire leader ttl_ms=600000 -> granted=True",
        "lock.release leader -> released=True",
    ]


def test_mongodb_shows_documents_and_the_error_inside_a_reply(cluster):
    def program(collection):
        collection.update_one({"_id": 1}, {"$inc": {"n": 1}}, upsert=True)
        with suppress(DuplicateKeyError):
            collection.insert_one({"_id": 1})
        collection.find_one(1)

    requests, lines = traced(cluster, drivers.MongoDb, program)
    assert lines == [
        "update test.things updates=[{q={_id=1} u={$inc={n=1}} multi=False upsert=True}] -> n=1 nModified=0",
        "insert test.things documents=[{_id=1}] -> DuplicateKey",
        "find test.things filter={_id=1} limit=1 -> 1 document {_id=1 n=1}",
    ]
    assert [request.keys for request in requests] == [["test.things/1"]] * 3


def test_cassandra_shows_the_values_of_a_prepared_statement(cluster):
    def program(session):
        session.execute(session.prepare("INSERT INTO ks.things (word) VALUES (?) IF NOT EXISTS"), ["a"])

    _, lines = traced(cluster, drivers.Cassandra, program)
    assert lines == ['INSERT INTO ks.things (word) VALUES (?) IF NOT EXISTS with word="a" -> 1 row [applied]=true']


def test_the_command_filters_and_a_stalled_reader_loses_requests_but_holds_none_up(cluster):
    filters = "--protocol", "redis", "--op", "mset", "--resource", "seen*"
    count = 3000
    with (
        drivers.Redis(cluster, cluster.env()) as driver,
        start_command("trace", *filters, "--json", "--dir", cluster.layout.root) as trace,
    ):
        assert trace.stderr.readline() == b"tracing n1\n"
        driver.client.pipeline(transaction=False).mset({"other": 1}).get("seen").mset({"seen": "\x1b[2J"}).execute()
        line = json.loads(trace.stdout.readline())
        assert line.keys() >= {"time", "node", "client", "protocol", "operation", "duration_ms", "fault"}
        assert (line["summary"], line["resources"], line["outcome"]) == ("MSET seen <4 bytes>", ["seen"], "ok")

        pipeline = driver.client.pipeline(transaction=False)
        for _ in range(count):
            pipeline.mset({f"seen{number:0200}": 1 for number in range(20)})
        assert pipeline.execute() == [True] * count  # Nobody reads the command's output.
        threading.Thread(target=trace.stdout.read, daemon=True).start()
        assert re.match(rb"lost \d+ requests of n1", trace.stderr.readline())
        trace.send_signal(signal.SIGINT)
        assert trace.wait(60) == 0


def test_the_command_refuses_a_filter_that_nothing_can_match(cluster):
    assert "--protocol: 'sqz' is unknown" in run_failing(cluster.layout.root, "trace", "--protocol", "sqz", expect=64)
    assert "--op" in run_failing(cluster.layout.root, "trace", "--protocol", "sqs", "--op", "GET", expect=64)


def test_memcached_does_not_show_a_late_login_that_was_stored_as_a_value(cluster):
    def program(client):
        client.get("first")
        client.set("auth", "app hunter", noreply=False)
        assert client.get("auth") == b"app hunter"

    _, lines = traced(cluster, drivers.Memcached, program)
    assert lines[-2:] == ["set auth ->", "get auth ->"]


def test_a_native_rule_for_a_table_hits_without_a_watcher(cluster):
    with SyncClient(cluster.addresses) as client:
        client.items.create("orders", partition="id")
        with cluster.faults.error("native", resource="orders", writes_only=True, first=1) as fault:
            client.items.table("orders").put({"id": "a"})
    assert [(hit.operation, hit.resource) for hit in fault.hits()] == [("items.put", "orders")]


def test_a_watcher_changes_no_reply_of_redis(cluster):
    odd_map = "redis.setresp(3); return {map={[{1}]=2}}"  # Python has no dict with a list as its key.
    commands = [["EVAL", odd_map, 0], ["EVAL", odd_map, 1, "k"], ["EVAL", "return 1", "x"], ["XREAD", "STREAMS"]]
    commands += [[name] for name, operation in CATALOGUES["redis"].operations.items() if operation.is_data]
    url = urlsplit(cluster.env()["REDIS_URL"])
    login = [["AUTH", url.password], ["SELECT", url.path[1:] or 0], ["FLUSHDB"], ["HELLO", 3], ["ECHO", "begin"]]

    def replies():
        with socket.create_connection((url.hostname, url.port), 60) as connection, connection.makefile("rb") as output:
            connection.sendall(b"".join(redis.Connection().pack_commands([*login, *commands, ["QUIT"]])))
            return output.read().split(b"begin")[1].splitlines()

    unwatched = replies()
    with start_command("trace", "--dir", cluster.layout.root) as trace:
        assert trace.stderr.readline() == b"tracing n1\n"
        assert replies() == unwatched
        trace.terminate()
