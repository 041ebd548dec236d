"""Snapshots of a real node's data, with unchanged clients that stay connected."""

import os
import time
from contextlib import closing, nullcontext

import psycopg
import pytest
import redis
from confluent_kafka import Consumer, Producer
from redis.cache import CacheConfig

from tenfold import SyncLocalCluster
from tenfold.cluster.local.snapshot import SnapshotRefused
from tests.process import snapshot_services
from tests.process.dumps import read_dump
from tests.process.reset_services import CHECKS, CHUNKED_BODY, TIMEOUT_S, Clients

pytestmark = pytest.mark.long

SETUPS = [getattr(snapshot_services, name) for name in sorted({check.__name__ for check in CHECKS.values()})]
"""Every service with a reset check needs a setup of the same name."""


@pytest.fixture(scope="module")
def running_cluster():
    with SyncLocalCluster(nodes=1, shards=2) as cluster:
        yield cluster
        cluster.kill(*cluster.nodes)  # A graceful stop of Postgres would take seconds.


@pytest.fixture(scope="module")
def clients(running_cluster):
    with Clients(running_cluster) as clients:
        yield clients


@pytest.fixture
def cluster(running_cluster):
    running_cluster.reset()
    return running_cluster


def connect(clients, **options):
    return psycopg.connect(clients.env["DATABASE_URL"], **{"autocommit": True} | options)


def test_every_service_is_restored_again_and_again(cluster, clients):
    runs = [setup(clients) for setup in SETUPS]
    after_setup = read_dump(cluster)
    snapshot = cluster.snapshot()
    for is_emptied_first in (False, False, True):
        for run in runs:
            run()
        assert read_dump(cluster) != after_setup
        if is_emptied_first:
            cluster.reset()
        cluster.restore(snapshot)
        assert read_dump(cluster) == after_setup
    for run in runs:
        run()
    assert cluster.env() == clients.env
    cluster.discard_snapshot(snapshot)


def test_snapshots_are_independent_and_keep_their_files_until_they_are_discarded(cluster, clients):
    empty = cluster.snapshot()
    clients.s3.create_bucket(Bucket="photos")
    clients.s3.put_object(Bucket="photos", Key="cat", Body=CHUNKED_BODY)
    filled = cluster.snapshot()
    cluster.restore(empty)
    assert read_dump(cluster) == []
    cluster.restore(filled)
    assert clients.s3.get_object(Bucket="photos", Key="cat")["Body"].read() == CHUNKED_BODY
    for snapshot in (empty, filled):
        cluster.discard_snapshot(snapshot)
    with pytest.raises(SnapshotRefused, match="discarded"):
        cluster.restore(filled)
    assert read_dump(cluster) != []
    cluster.reset()
    assert clients.chunk_files(["n1"]) == []


def test_idle_postgres_sessions_survive_in_every_database_and_open_transactions_are_rolled_back(cluster, clients):
    with connect(clients) as default:
        default.execute("create database test_shop")
    with closing(connect(clients, dbname="test_shop")) as idle:
        idle.execute("create table orders(id serial); insert into orders default values")
        snapshot = cluster.snapshot()
        idle.execute("truncate orders")
        with closing(connect(clients, dbname="test_shop", autocommit=False)) as abandoned:
            abandoned.execute("insert into orders values (7)")
            cluster.restore(snapshot)
            abandoned.execute("insert into orders values (8)")
            abandoned.rollback()  # It is still within a transaction.
            abandoned.execute("insert into orders default values")
            abandoned.commit()
        assert idle.execute("select id from orders").fetchall() == [(1,), (2,)]


SHOP = """
    create extension citext; create type mood as enum ('sad', 'glad'); create schema billing;
    create domain cents as int check (value >= 0);
    create table orders (id serial primary key, mood mood, buyer citext); grant select on orders to clerk;
    create table billing.invoices (order_id int references orders, amount cents);
    create view totals as select sum(amount) from billing.invoices;
    create function one() returns int language sql as 'select 1';
    insert into orders values (default, 'glad', 'Ann'); insert into billing.invoices values (1, 5)"""
CHANGES_OF_OBJECTS = {
    "new objects": "create table notes (id serial, text text, of_id int references orders); create type t as enum ();"
    " create index on orders (mood); create extension hstore; create schema later; create temporary table scratch ()",
    "a new column": "alter table orders add note text; delete from billing.invoices",
    "a dropped table": "drop table orders cascade",
    "a privilege": "revoke select on orders from clerk",
    "a function": "create or replace function one() returns int language sql as 'select 2'",
    "a new role": "create role later; create table owned (); alter table owned owner to later",
    "a new database": "create database later",
}
"""After these, a prepared statement with the saved types still works."""
CHANGES_OF_TYPES = {
    "an enum": "alter type mood add value 'mad'",
    "a domain": "alter domain cents drop constraint cents_check",
    "the public schema": "drop schema public cascade; create schema public",
}
CHANGES_OF_SERVER = {"a role": "alter role clerk login", "a cast": "create cast (mood as int) with inout"}
STATE = """
    select (select array_agg(o::text) from orders o), (select sum from totals), one(), nextval('orders_id_seq'),
        enum_range(null::mood)::text, has_table_privilege('clerk', 'orders', 'select'),
        (select array_agg(concat(rolname, rolcanlogin) order by rolname) from pg_roles),
        (select count(*) from pg_database), (select count(*) from pg_cast), (select count(*) from pg_extension),
        (select count(*) from pg_constraint), (select count(*) from pg_class), (select count(*) from pg_type)"""


@pytest.mark.parametrize(
    "name",
    [
        name if name in ("new objects", "a new column", "a role") else pytest.param(name, marks=pytest.mark.extended)
        for name in CHANGES_OF_OBJECTS | CHANGES_OF_TYPES | CHANGES_OF_SERVER
    ],
)
def test_a_change_of_the_schema_is_undone_and_a_pool_does_not_notice(cluster, clients, name):
    with connect(clients) as default:
        default.execute("create role clerk")
        default.execute("create database shop")
    with closing(connect(clients, dbname="shop")) as pooled:
        pooled.execute(SHOP)
        snapshot = cluster.snapshot()
        expected = pooled.execute(STATE).fetchall()
        for _ in range(2):  # The second restore meets the objects that the first has created.
            with connect(clients, dbname="shop") as other:
                other.execute((CHANGES_OF_OBJECTS | CHANGES_OF_TYPES | CHANGES_OF_SERVER)[name])
            cluster.restore(snapshot)
            with connect(clients, dbname="shop") if name in CHANGES_OF_SERVER else nullcontext(pooled) as session:
                assert session.execute(STATE, prepare=False).fetchall() == expected
            if name in CHANGES_OF_OBJECTS:
                assert pooled.execute("select mood, buyer from orders", prepare=True).fetchall() == [("glad", "Ann")]


def test_snapshots_that_share_a_schema_or_a_database_are_each_restored(cluster, clients):
    with connect(clients) as default, connect(clients, dbname="postgres") as other:
        default.execute("create table orders as select 1 as id")
        first = cluster.snapshot()
        default.execute("insert into orders values (2)")
        second = cluster.snapshot()
        other.execute("create table notes ()")
        third = cluster.snapshot()
        default.execute("alter table orders rename to gone")
        for snapshot, count, has_notes in [(third, 2, True), (first, 1, False), (second, 2, False), (third, 2, True)]:
            cluster.restore(snapshot)
            assert default.execute("select count(*) from orders").fetchall() == [(count,)]
            assert other.execute("select to_regclass('notes') is not null").fetchall() == [(has_notes,)]


def test_postgres_syncs_outside_an_exploration(clients):
    with connect(clients) as connection:
        assert connection.execute("show fsync").fetchall() == [("on",)]


@pytest.mark.parametrize("variable", ["REDIS_URL", "REDIS_CACHE_URL"])
def test_a_reset_and_a_restore_empty_the_caches_of_redis_clients(cluster, variable):
    with redis.Redis.from_url(cluster.env()[variable], protocol=3, cache_config=CacheConfig()) as caching:
        caching.set("greeting", "saved")
        snapshot = cluster.snapshot()
        assert caching.get("greeting") == b"saved"
        cluster.reset()
        assert caching.get("greeting") is None
        caching.set("greeting", "later")
        assert caching.get("greeting") == b"later"
        cluster.restore(snapshot)
        assert caching.get("greeting") == b"saved"


def test_a_folder_is_restored_with_the_data(cluster, tmp_path):
    (tmp_path / "config").write_text("first")
    snapshot = cluster.snapshot(tmp_path)
    (tmp_path / "config").write_text("second")
    (tmp_path / "later").mkdir()
    cluster.restore(snapshot)
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"config": "first"}
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(SnapshotRefused, match="cannot be copied"):
        cluster.snapshot(tmp_path)


def send(clients, name, attributes, **message):
    url = clients.sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
    clients.sqs.send_message(QueueUrl=url, MessageBody="x", **message)


def expiring_cell(clients):
    snapshot_services.cassandra(clients)
    clients.cassandra.execute("INSERT INTO shop.orders (id) VALUES (2) USING TTL 300")


def expiring_document(clients):
    clients.mongodb.shop.carts.create_index("at", expireAfterSeconds=60)
    clients.mongodb.shop.carts.insert_one({})


def open_kafka_transaction(clients):
    clients.native.stream.produce("events", "x")
    producer = Producer(clients.kafka | {"transactional.id": "billing"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("events", "x")
    producer.flush(TIMEOUT_S)


def kafka_member(clients):
    clients.native.stream.produce("events", "x")
    consumer = Consumer(clients.kafka | {"group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe(["events"])
    assert consumer.poll(TIMEOUT_S)
    return consumer


def in_postgres(statement, **options):
    return lambda clients: connect(clients, **options).execute(statement).connection


OBSTACLES = {
    "the key b'a' expires within 10 minutes": lambda clients: clients.native.kv.put("a", "x", ttl=300) and None,
    "lock 'leader' is held": lambda clients: clients.native.lock.acquire("leader", ttl=600, wait=0) and None,
    "Redis database 0 expires": lambda clients: clients.redis[0].set("a", 1, ex=300) and None,
    "Memcached key b'a' expires": lambda clients: clients.redis[2].set("a", 1, ex=300) and None,
    "becomes visible": lambda clients: send(clients, "jobs", {}, DelaySeconds=300),
    "queue 'jobs' expires": lambda clients: send(clients, "jobs", {"MessageRetentionPeriod": "300"}),
    "deduplication id": lambda clients: send(
        clients, "jobs.fifo", {"FifoQueue": "true"}, MessageGroupId="a", MessageDeduplicationId="a"
    ),
    "row of a table expires": expiring_cell,
    "TTL index": expiring_document,
    "ephemeral znode '/a'": lambda clients: clients.zookeeper.create("/a", ephemeral=True) and None,
    "Kafka transaction is open": open_kafka_transaction,
    "group 'billing' has members": kafka_member,
    "uncommitted writes": in_postgres("create table orders()", autocommit=False),
    "advisory lock": in_postgres("select pg_advisory_lock(1)"),
    "temporary table": in_postgres("create temporary table notes()"),
    "materialized view": in_postgres("create materialized view totals as select 1"),
}
"""By a part of the refusal, what causes it. Each returns a client to close afterwards, or None."""


@pytest.mark.parametrize("reason", OBSTACLES)
def test_data_that_cannot_be_restored_is_refused(cluster, clients, reason):
    client = OBSTACLES[reason](clients)
    try:
        with pytest.raises(SnapshotRefused, match=reason):
            cluster.snapshot()
    finally:
        if client is not None:
            client.close()


@pytest.mark.extended
def test_a_snapshot_is_refused_once_its_data_is_about_to_expire(cluster, clients):
    clients.native.kv.put("a", "x", ttl=605)
    deadline_s = time.monotonic() + TIMEOUT_S
    with pytest.raises(SnapshotRefused, match="the key b'a' expires"):
        snapshot = cluster.snapshot()
        while time.monotonic() < deadline_s:
            cluster.restore(snapshot)


@pytest.mark.extended
def test_a_restart_loses_snapshots_but_not_restored_data():
    with SyncLocalCluster(nodes=1, shards=1) as cluster:
        with Clients(cluster) as clients:
            for setup in (snapshot_services.keys, snapshot_services.queues, snapshot_services.redis_databases):
                setup(clients)
        snapshot = cluster.snapshot()
        cluster.restore(snapshot)
        durable = [record for record in read_dump(cluster) if record.resource != "db15"]
        cluster.kill("n1")
        cluster.restart("n1")
        cluster.wait_ready()
        with pytest.raises(SnapshotRefused, match="restarted"):
            cluster.restore(snapshot)
        assert read_dump(cluster) == durable


@pytest.mark.extended
def test_several_nodes_are_refused():
    with SyncLocalCluster(nodes=3, shards=1) as cluster, pytest.raises(SnapshotRefused, match="this one has 3"):
        cluster.snapshot()
