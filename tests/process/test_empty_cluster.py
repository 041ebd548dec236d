"""An experiment takes a running cluster only if it is empty, and leaves its settings as they were."""

import asyncio
import signal

import psycopg
import pytest
from confluent_kafka.admin import NewTopic

from tenfold import Client, LocalCluster, SyncClient, SyncLocalCluster
from tenfold.chaos.base import running_cluster as guard
from tenfold.client import dump
from tenfold.client.clusters import create_client
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.protocols import USED_PROTOCOLS_DIRECTORY
from tests.process.command import run_json, run_text, running_cluster, start_command, tenfold, wait_until
from tests.process.reset_services import CHECKS, TIMEOUT_S, Clients

pytestmark = pytest.mark.long

USAGE = 64
KEYSPACE = "CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}"


def find_data(directory):
    async def find():
        async with Client.from_directory(directory) as client:
            return await dump.find_data(client)

    return asyncio.run(find())


def run_sql(clients, statement):
    with psycopg.connect(clients.env["DATABASE_URL"], autocommit=True) as connection:
        connection.execute(statement)


def hide_durable_key(clients):
    clients.redis[0].set("hidden", "1")
    clients.native.cache.configure(0, write="none")


def create_topic(clients):
    clients.kafka_admin.create_topics([NewTopic("events", 2)])["events"].result(TIMEOUT_S)


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=3) as cluster:
        yield cluster
        cluster.kill(*cluster.nodes)  # A graceful stop of Postgres would take seconds.


@pytest.fixture(scope="module")
def clients(cluster):
    with Clients(cluster) as clients:
        yield clients


def test_the_search_for_data_starts_no_protocol(cluster):
    assert find_data(cluster.layout.root) == []
    assert list((cluster.layout.root / "n1" / USED_PROTOCOLS_DIRECTORY).iterdir()) == []


@pytest.mark.parametrize("fill", dict.fromkeys(CHECKS.values()))
def test_the_data_of_every_service_is_found_until_a_reset(cluster, clients, fill):
    cluster.reset()
    fill(clients)
    assert find_data(cluster.layout.root)
    cluster.reset()
    assert find_data(cluster.layout.root) == []


SMALLEST_DATA = {
    "tagged key": (lambda c: c.native.kv.put("{12A}/sold", "1"), "keys"),
    "durable Redis key": (lambda c: c.redis[0].set("a", "1"), "Redis keys"),
    "Redis key in memory": (lambda c: c.redis[2].set("a", "1"), "Redis keys"),
    "hidden Redis key": (hide_durable_key, "Redis keys"),
    "Memcached item": (lambda c: c.memcached.set("a", "1"), "Memcached items"),
    "empty bucket": (lambda c: c.s3.create_bucket(Bucket="photos"), "buckets"),
    "empty queue": (lambda c: c.sqs.create_queue(QueueName="jobs"), "queues"),
    "empty topic": (create_topic, "topics or streams"),
    "empty stream": (lambda c: c.kinesis.create_stream(StreamName="s", ShardCount=1), "topics or streams"),
    "empty SNS topic": (lambda c: c.sns.create_topic(Name="events"), "SNS topics"),
    "empty item table": (lambda c: c.native.items.create("orders", partition="id"), "item tables"),
    "empty keyspace": (lambda c: c.cassandra.execute(KEYSPACE), "Cassandra keyspaces"),
    "empty collection": (lambda c: c.mongodb.shop.create_collection("orders"), "MongoDB collections"),
    "empty index": (lambda c: c.elastic.indices.create(index="books"), "search indexes"),
    "index template": (lambda c: c.elastic.indices.put_index_template(name="t", index_patterns=["t"]), "templates"),
    "route": (lambda c: c.native.edge.route("/", [f"http://127.0.0.1:{c.origin.server_port}"]), "routes"),
    "empty SQL table": (lambda c: run_sql(c, "create table orders(id int)"), "SQL"),
    "empty SQL database": (lambda c: run_sql(c, "create database archive"), "SQL"),
    "SQL schema": (lambda c: run_sql(c, "create schema app"), "SQL"),
    "SQL enum": (lambda c: run_sql(c, "create type mood as enum('calm')"), "SQL"),
    "SQL composite type": (lambda c: run_sql(c, "create type pair as (a int, b int)"), "SQL"),
    "SQL role": (lambda c: run_sql(c, "create role ann login"), "SQL"),
}


@pytest.mark.parametrize("name", SMALLEST_DATA)
def test_the_smallest_data_is_found_and_named(cluster, clients, name):
    create, kind = SMALLEST_DATA[name]
    cluster.reset()
    create(clients)
    (found,) = find_data(cluster.layout.root)
    assert kind in found


@pytest.mark.parametrize("key", ["edge-limit/gold", "{postgres}/dsn"])
def test_a_key_among_those_of_a_service_is_found_and_named(cluster, clients, key):
    cluster.reset()
    clients.native.kv.put(key, "1")
    found = find_data(cluster.layout.root)
    clients.native.kv.delete(key)
    assert found == [f"keys such as {key}"]


def test_settings_and_the_traces_of_deleted_data_are_no_data(cluster, clients):
    cluster.reset()
    native = clients.native
    native.cache.configure(9, write="durable")
    with native.transaction(token="once") as transaction:
        transaction.put("a", "1")
        transaction.put("b", "1")
    native.kv.delete("a")
    native.kv.delete("b")
    native.lock.acquire("leader", ttl=600, wait=0).release()
    for database in clients.redis:
        database.set("a", "1")
        database.flushdb()
    clients.s3.create_bucket(Bucket="photos")
    clients.s3.put_object(Bucket="photos", Key="cat", Body=b"x")
    clients.s3.delete_object(Bucket="photos", Key="cat")
    clients.s3.delete_bucket(Bucket="photos")
    url = clients.sqs.create_queue(QueueName="jobs")["QueueUrl"]
    clients.sqs.send_message(QueueUrl=url, MessageBody="job")
    clients.sqs.delete_queue(QueueUrl=url)
    create_topic(clients)
    clients.producer.produce("events", "paid")
    clients.producer.flush(TIMEOUT_S)
    clients.kafka_admin.delete_topics(["events"])["events"].result(TIMEOUT_S)
    native.items.create("orders", partition="id")
    native.items.table("orders").put({"id": "a"})
    clients.dynamodb.delete_table(TableName="orders")
    clients.cassandra.execute(KEYSPACE)
    clients.cassandra.execute("DROP KEYSPACE shop")
    clients.mongodb.shop.orders.insert_one({})
    clients.mongodb.drop_database("shop")
    clients.elastic.index(index="books", document={"title": "fox"})
    clients.elastic.indices.delete(index="books")
    clients.graph.execute_query("CREATE (:Gone)")
    clients.graph.execute_query("MATCH (n) DELETE n")
    clients.zookeeper.delete(clients.zookeeper.create("/gone"))
    run_sql(clients, "create table orders(id serial); drop table orders")
    assert find_data(cluster.layout.root) == []


def test_a_node_that_does_not_answer_may_have_data(tmp_path, monkeypatch):
    monkeypatch.setattr(dump, "FIND_TIMEOUT_S", 2.0)
    with running_cluster(3, tmp_path / "c", "--shards", 1) as directory:
        run_text(directory, "kill", "n3")
        with pytest.raises(TenfoldError, match="n3 does not answer"):
            find_data(directory)


def test_a_refused_experiment_changes_nothing(cluster, clients, tmp_path):
    cluster.reset()
    clients.redis[2].set("session", "1")
    run = tenfold("chaos", "run", "--workload", "kv", "--dir", cluster.layout.root, "--out", tmp_path)
    assert run.returncode == USAGE
    assert b"needs an empty cluster" in run.stderr and b"has Redis keys" in run.stderr
    assert clients.native.kv.get("chaos/used") is None


async def test_a_credential_that_may_not_ask_is_refused(monkeypatch):
    async with LocalCluster(nodes=1, shards=1) as cluster, create_client(cluster) as admin:
        credential = await admin.access.create("app", "write:all")
        monkeypatch.setattr(guard, "create_client", lambda _: Client(cluster.addresses, token=credential.token))
        with pytest.raises(TenfoldError, match=r"cannot tell whether .* needs admin rights"):
            await guard.claim_empty_cluster(cluster)
        assert await admin.kv.get(guard.USED_MARK) is None


@pytest.mark.parametrize("interruption", [None, signal.SIGTERM, signal.SIGKILL])
def test_an_experiment_leaves_the_settings_as_it_found_them(tmp_path, interruption):
    with (
        running_cluster(3, tmp_path / "c", "--shards", 1) as directory,
        SyncClient.from_directory(directory) as client,
    ):

        def settings():
            faults = [fault["id"] for fault in run_json(directory, "fault", "list")["faults"]]
            return [(item.key, item.value) for item in client.kv.scan(prefix="{cache}/")], faults

        client.cache.configure(9, write="durable")
        run_text(directory, "fault", "error", "sqs", "--for", "10m")
        before = settings()
        options = "--workload", "cache", "--faults", "clock", "--duration", "60s" if interruption else "2s"
        with start_command("chaos", "run", *options, "--dir", directory, "--out", tmp_path / "run") as run:
            wait_until(lambda: client.cache.settings()[9].write != "durable", "the workload bound no database")
            if interruption:
                run.send_signal(interruption)
            run.communicate(timeout=TIMEOUT_S)
        if interruption == signal.SIGKILL:
            wait_until(lambda: settings() == before, "the janitor did not restore the settings")
        assert settings() == before
