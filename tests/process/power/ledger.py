"""Writes unique keys to every service that stores data, and records each acknowledged one in a file, the ledger.

A service is a function that connects, creates what it needs unless that exists, and returns a `Store`.
"""

import hashlib
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

import boto3
import neo4j
import psycopg
import pymongo
import redis
import requests
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import Cluster as CassandraCluster
from confluent_kafka import Consumer, Producer, TopicPartition
from kazoo.client import KazooClient

from tenfold import SyncClient

TIMEOUT_S = 60
WRITE_INTERVAL_S = 0.25
RETRY_INTERVAL_S = 0.3
ADMIN_INTERVAL_S = 0.55
"""The pause after a write that makes every node reload its credentials."""
HOUR_S = 3600


class Store(NamedTuple):
    write: Callable[[str], object]
    read: Callable[[list[str]], Iterable[str]]
    """Returns at least those of the given keys that are stored intact."""
    interval_s: float = WRITE_INTERVAL_S
    is_consumed: bool = False
    """Whether a key can be read only once."""


class Clients:
    def __init__(self, cluster):
        self.env = env = cluster.env()
        self.native = SyncClient.from_directory(cluster.directory, deadline_s=TIMEOUT_S)
        self.native.start()
        session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name=env["AWS_REGION"])
        self.s3, self.sqs, self.sns, self.dynamodb = (
            session.client(name, endpoint_url=env["AWS_ENDPOINT_URL"]) for name in ("s3", "sqs", "sns", "dynamodb")
        )


def kv(clients):
    store = clients.native.kv
    return Store(lambda key: store.put(key, key), lambda keys: filter(store.get, keys))


def two_phase_commit(clients):
    def write(key):
        with clients.native.transaction() as transaction:
            for part in "abc":
                transaction.put(f"{part}/{key}", key)

    def is_complete(key):
        return all(clients.native.kv.get(f"{part}/{key}") for part in "abc")

    return Store(write, lambda keys: filter(is_complete, keys))


def lock(clients):
    locks = clients.native.lock
    return Store(lambda key: locks.acquire(key, ttl=HOUR_S, wait=0), lambda _: [held.name for held in locks.list()])


def _receive(sqs, url, keys):
    """Receive until all `keys` have arrived, or none for ten seconds. The messages then stay hidden."""
    received = set()
    while not received.issuperset(keys):
        reply = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, VisibilityTimeout=HOUR_S, WaitTimeSeconds=10)
        if "Messages" not in reply:
            break
        received.update(message["Body"] for message in reply["Messages"])
    return received


def queue(clients):
    sqs = clients.sqs
    url = sqs.create_queue(QueueName="ledger")["QueueUrl"]
    return Store(
        lambda key: sqs.send_message(QueueUrl=url, MessageBody=key),
        lambda keys: _receive(sqs, url, keys),
        is_consumed=True,
    )


def fanout(clients):
    sns = clients.sns
    url = clients.sqs.create_queue(QueueName="subscriber")["QueueUrl"]
    arn = clients.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    topic = sns.create_topic(Name="ledger")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
    return Store(
        lambda key: sns.publish(TopicArn=topic, Message=key),
        lambda keys: _receive(clients.sqs, url, keys),
        is_consumed=True,
    )


def stream(clients):
    settings = {"bootstrap.servers": clients.env["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
    producer = Producer(settings | {"enable.idempotence": True})

    def write(key):
        errors = []
        producer.produce("ledger", key, partition=0, on_delivery=lambda error, _: errors.append(error))
        producer.flush(TIMEOUT_S)
        assert errors == [None], errors

    def read(_):
        consumer = Consumer(settings | {"group.id": "ledger", "enable.partition.eof": True})
        consumer.assign([TopicPartition("ledger", 0, 0)])
        while not (record := consumer.poll(TIMEOUT_S)).error():
            yield record.value().decode()
        assert record.error().name() == "_PARTITION_EOF", record.error()
        consumer.close()

    return Store(write, read)


def blob(clients):
    s3 = clients.s3
    with suppress(s3.exceptions.BucketAlreadyOwnedByYou):
        s3.create_bucket(Bucket="ledger")

    def body(key):
        return hashlib.sha256(key.encode()).digest() * 4096  # large enough for a chunk file

    def read(keys):
        for key in keys:
            with suppress(s3.exceptions.ClientError):  # An object is also lost if only its record has survived.
                if s3.get_object(Bucket="ledger", Key=key)["Body"].read() == body(key):
                    yield key

    # An encrypted object also depends on the file of master keys.
    return Store(
        lambda key: s3.put_object(Bucket="ledger", Key=key, Body=body(key), ServerSideEncryption="AES256"), read
    )


def cache(clients):
    client = redis.Redis.from_url(clients.env["REDIS_URL"], decode_responses=True, socket_timeout=TIMEOUT_S)
    return Store(lambda key: client.set(key, key), client.mget)


def items(clients):
    dynamodb = clients.dynamodb
    with suppress(dynamodb.exceptions.ResourceInUseException):
        dynamodb.create_table(
            TableName="ledger",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
    pages = dynamodb.get_paginator("scan").paginate(TableName="ledger", ConsistentRead=True)
    return Store(
        lambda key: dynamodb.put_item(TableName="ledger", Item={"id": {"S": key}}),
        lambda _: pages.search("Items[].id.S"),
    )


def cassandra(clients):
    env = clients.env
    login = PlainTextAuthProvider(env["CASSANDRA_USERNAME"], env["CASSANDRA_PASSWORD"])
    driver = CassandraCluster([env["CASSANDRA_CONTACT_POINTS"]], int(env["CASSANDRA_PORT"]), auth_provider=login)
    execute = driver.connect().execute
    execute(
        "CREATE KEYSPACE IF NOT EXISTS power WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}"
    )
    execute("CREATE TABLE IF NOT EXISTS power.ledger (id text PRIMARY KEY)")
    return Store(
        lambda key: execute("INSERT INTO power.ledger (id) VALUES (%s)", [key]),
        lambda _: [row.id for row in execute("SELECT id FROM power.ledger")],
    )


def mongodb(clients):
    documents = pymongo.MongoClient(clients.env["MONGODB_URI"]).power.ledger
    return Store(lambda key: documents.insert_one({"_id": key}), lambda _: [row["_id"] for row in documents.find()])


def graph(clients):
    env = clients.env
    query = neo4j.GraphDatabase.driver(
        env["NEO4J_URI"], auth=(env["NEO4J_USERNAME"], env["NEO4J_PASSWORD"])
    ).execute_query
    return Store(
        lambda key: query("CREATE (:Entry {key: $key})", key=key),
        lambda _: [record[0] for record in query("MATCH (entry:Entry) RETURN entry.key").records],
    )


def zookeeper(clients):
    client = KazooClient(clients.env["ZOOKEEPER_HOSTS"], TIMEOUT_S)
    client.start(TIMEOUT_S)
    return Store(lambda key: client.create(f"/{key}"), lambda _: client.get_children("/"))


def search(clients):
    url = clients.env["ELASTICSEARCH_URL"] + "/ledger"
    web = requests.Session()

    def read(_):
        """Ask tantivy's index, which has its own files."""
        web.post(f"{url}/_refresh", timeout=TIMEOUT_S).raise_for_status()
        reply = web.get(f"{url}/_search?q=text:entry&size=10000", timeout=TIMEOUT_S).json()
        assert not reply["_shards"]["failed"], reply["_shards"]
        return [hit["_id"] for hit in reply["hits"]["hits"]]

    return Store(
        lambda key: web.put(f"{url}/_doc/{key}", json={"text": "entry"}, timeout=TIMEOUT_S).raise_for_status(), read
    )


def postgres(clients):
    execute = psycopg.connect(clients.env["DATABASE_URL"], autocommit=True).execute
    execute("create table if not exists ledger (key text primary key)")
    return Store(
        lambda key: execute("insert into ledger values (%s)", [key]),
        lambda _: [key for (key,) in execute("select key from ledger")],
    )


def access(clients):
    credentials = clients.native.access

    def write(key):
        credentials.create(key, "read:kv")

    return Store(write, lambda _: [credential.name for credential in credentials.list()], interval_s=ADMIN_INTERVAL_S)


def edge(clients):
    gateway = clients.native.edge
    return Store(gateway.create_key, lambda _: [consumer.name for consumer in gateway.consumers()])


SERVICES = {
    connect.__name__: connect
    for connect in (
        *(kv, two_phase_commit, lock, queue, fanout, stream, blob, cache),
        *(items, cassandra, mongodb, graph, zookeeper, search, postgres, access, edge),
    )
}


class Ledger:
    """The acknowledged keys of each service, in a file of its name in `folder`."""

    def __init__(self, folder, clients):
        self._folder = folder
        self._clients = clients
        self.written = dict.fromkeys(SERVICES, 0)
        """The number of writes that each service has acknowledged in this boot."""
        self.last_errors = {}

    def start_writers(self):
        for name in SERVICES:
            threading.Thread(target=self._write_forever, args=(name,), daemon=True).start()

    def _write_forever(self, name):
        with open(self._folder / name, "ab", buffering=0) as file:
            while True:
                try:
                    store = SERVICES[name](self._clients)
                    while True:
                        key = f"{name}-{time.time_ns()}"
                        store.write(key)
                        file.write(f"{key}\n".encode())
                        self.written[name] += 1
                        time.sleep(store.interval_s)
                except Exception as error:  # Some moments kill a node before the cut.
                    self.last_errors[name] = error
                    time.sleep(RETRY_INTERVAL_S)

    def verify(self):
        """Return the number of acknowledged keys, and the lost ones by service. Raises if one stays unreadable."""
        acknowledged = {path.name: keys for path in self._folder.iterdir() if (keys := path.read_text().split())}
        with ThreadPoolExecutor(len(SERVICES)) as threads:
            lost = dict(
                zip(acknowledged, threads.map(self._find_lost, acknowledged, acknowledged.values()), strict=True)
            )
        return sum(map(len, acknowledged.values())), {name: keys for name, keys in lost.items() if keys}

    def _find_lost(self, name, keys):
        """Read the keys back. An error is retried while the service starts, but the first answer is final."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                store = SERVICES[name](self._clients)
                stored = set(store.read(keys))
            except Exception:
                if time.monotonic() > deadline:
                    raise
                time.sleep(RETRY_INTERVAL_S)
            else:
                if store.is_consumed:
                    (self._folder / name).unlink()
                return sorted(set(keys) - stored)
