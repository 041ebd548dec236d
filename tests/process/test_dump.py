"""`dump` on a real node. Each case writes through an unchanged client, and returns the records that must result."""

import asyncio
import datetime
import hashlib
import json

import psycopg
import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic

from tenfold import Client, InvalidArgument, SyncLocalCluster
from tenfold.client.dump import BROWSED_CHARACTERS_MAX, BROWSED_SERVICES, Contract, Record, browse, dump
from tenfold.cluster.protocols import USED_PROTOCOLS_DIRECTORY
from tenfold.proto.gen.dump_pb2 import BrowseRequest
from tenfold.proto.gen.fanout_pb2 import FanoutCopy, FanoutMessage, FanoutOp
from tenfold.proto.gen.queue_pb2 import QueueOp
from tenfold.proto.gen.txn_pb2 import TxnOp
from tests.process.dumps import read_dump
from tests.process.reset_services import CHECKS, CHUNKED_BODY, TIMEOUT_S, Clients

EPHEMERAL = Contract.EPHEMERAL
AT_LEAST_ONCE = Contract.AT_LEAST_ONCE
QUEUE_ARN = "arn:aws:sqs:us-east-1:000000000000:"


async def browse_all(cluster, service):
    """Return the resource, key and value of each record, as the dashboard reads them."""
    records = []
    async with Client.from_directory(cluster.layout.root) as client:
        for resource, count in (await browse(client, cluster.nodes, BrowseRequest(service=service))).counts.items():
            excerpt = await browse(client, cluster.nodes, BrowseRequest(service=service, resource=resource))
            assert len(excerpt.records) == count and not excerpt.missing_shards
            records += [(resource, record.key, record.value) for record in excerpt.records]
    return records


def digest_of(body):
    return {"size": len(body), "digest": hashlib.md5(body).hexdigest()}


def keys(clients):
    clients.native.kv.put("name", "Ada")
    clients.native.kv.put(b"raw\xff", b"\xfe", ttl=600)
    return [Record("kv", "", "name", "Ada"), Record("kv", "", "raw\\xff", digest_of(b"\xfe"), EPHEMERAL)]


def locks(clients):
    clients.native.lock.acquire("leader", ttl=600, wait=0)
    return [Record("lock", "", "leader", "", EPHEMERAL)]


def queues(clients):
    sqs = clients.sqs
    sqs.create_queue(QueueName="dead")
    policy = f'{{"deadLetterTargetArn": "{QUEUE_ARN}dead", "maxReceiveCount": 1}}'
    url = sqs.create_queue(QueueName="jobs", Attributes={"RedrivePolicy": policy})["QueueUrl"]
    for body, visibility_s in (("poison", 0), ("hidden", 600)):
        sqs.send_message(QueueUrl=url, MessageBody=body)
        sqs.receive_message(QueueUrl=url, VisibilityTimeout=visibility_s, WaitTimeSeconds=20)
    attributes = {"kind": {"DataType": "String", "StringValue": "mail"}}
    sqs.send_message(QueueUrl=url, MessageBody="late", DelaySeconds=600, MessageAttributes=attributes)
    url = sqs.create_queue(QueueName="pay.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="5", MessageGroupId="ada", MessageDeduplicationId="a")
    clients.native.queue.send("own", "job")
    return [
        Record("queue", "own", "", "job", AT_LEAST_ONCE),
        Record("sqs", "dead", "", "poison", AT_LEAST_ONCE),
        Record("sqs", "jobs", "", "hidden", AT_LEAST_ONCE),
        Record("sqs", "jobs", "", {"body": "late", "attributes": {"kind": "mail"}}, AT_LEAST_ONCE),
        Record("sqs", "pay.fifo", "", {"body": "5", "group": "ada"}),
    ]


def topics(clients):
    clients.sqs.create_queue(QueueName="mail")
    arn = clients.sns.create_topic(Name="events")["TopicArn"]
    clients.sns.subscribe(TopicArn=arn, Protocol="sqs", Endpoint=QUEUE_ARN + "mail")
    clients.sns.publish(TopicArn=arn, Message="paid")
    return [
        Record("sns", "events", "mail", {}),
        Record("sqs", "mail", "", {"TopicArn": arn, "Message": "paid"}, AT_LEAST_ONCE),
    ]


def blobs(clients):
    s3 = clients.s3
    clients.sqs.create_queue(QueueName="changes")
    s3.create_bucket(Bucket="photos")
    s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
    rules = {"QueueConfigurations": [{"QueueArn": QUEUE_ARN + "changes", "Events": ["s3:ObjectRemoved:*"]}]}
    s3.put_bucket_notification_configuration(Bucket="photos", NotificationConfiguration=rules)
    for key, body in (("cat", b"old"), ("cat", b"new"), ("empty", b""), ("gone", b"x"), ("large", CHUNKED_BODY)):
        s3.put_object(Bucket="photos", Key=key, Body=body)
    s3.put_object(Bucket="photos", Key="tagged", Body=b"x", Metadata={"by": "ada"}, Tagging="a=b")
    s3.create_multipart_upload(Bucket="photos", Key="dog")
    s3.delete_object(Bucket="photos", Key="gone")
    removal = {"event": "ObjectRemoved:DeleteMarkerCreated", "bucket": "photos", "key": "gone"}
    return [
        Record("s3", "photos", "", {"unfinished upload": "dog"}, EPHEMERAL),
        Record("s3", "photos", "cat", "new"),
        Record("s3", "photos", "empty", ""),
        Record("s3", "photos", "large", digest_of(CHUNKED_BODY)),
        Record("s3", "photos", "tagged", {"body": "x", "metadata": {"by": "ada"}, "tags": {"a": "b"}}),
        Record("sqs", "changes", "", {"event": "TestEvent", "bucket": "photos"}, AT_LEAST_ONCE),
        Record("sqs", "changes", "", removal, AT_LEAST_ONCE),
    ]


def items(clients):
    clients.native.items.create("orders", partition="user", sort="n:N", indexes={"by-cost": "cost:N"})
    long_number = "0." + "1" * 30
    item = {"user": {"S": "ada"}, "n": {"N": "3"}, "cost": {"N": "1.50"}, "set": {"NS": ["9" * 30, long_number]}}
    clients.dynamodb.put_item(TableName="orders", Item=item)
    clients.dynamodb.update_time_to_live(
        TableName="orders", TimeToLiveSpecification={"Enabled": True, "AttributeName": "until"}
    )
    soon = int(datetime.datetime.now().timestamp()) + 500
    clients.native.items.table("orders").put({"user": "lease", "n": 1, "until": soon})
    return [
        Record("dynamodb", "orders", "ada, 3", {"user": "ada", "n": 3, "cost": 1.5, "set": [long_number, 10**30 - 1]}),
        Record("dynamodb", "orders", "lease, 1", {"user": "lease", "n": 1, "until": soon}, EPHEMERAL),
    ]


def streams(clients):
    new_topics = [NewTopic("events", 1), NewTopic("latest", 1, config={"cleanup.policy": "compact"})]
    for created in clients.kafka_admin.create_topics(new_topics).values():
        created.result(TIMEOUT_S)
    producer = Producer(clients.kafka | {"transactional.id": "billing"})
    producer.init_transactions(TIMEOUT_S)
    for value, end in (
        ("aborted", producer.abort_transaction),
        ("committed", producer.commit_transaction),
        ("open", producer.flush),
    ):
        producer.begin_transaction()
        producer.produce("events", value)
        producer.flush(TIMEOUT_S)
        end(TIMEOUT_S)
    clients.producer.produce("events", "later", key="k", headers={"by": "ada"})
    for key, value in (("a", "1"), ("b", "1"), ("a", "2"), ("b", None)):
        clients.producer.produce("latest", value, key=key)
    clients.producer.flush(TIMEOUT_S)
    clients.kinesis.create_stream(StreamName="clicks", ShardCount=2)
    clients.kinesis.put_record(StreamName="clicks", PartitionKey="k", Data=b"click")
    return [
        Record("kafka", "events", "", "committed"),
        Record("kafka", "events", "", {"body": "later", "key": "k", "headers": [["by", "ada"]]}),
        Record("kafka", "latest", "a", {"body": "2", "key": "a"}),
        Record("kinesis", "clicks", "", {"body": "click", "key": "k"}, AT_LEAST_ONCE),
    ]


def redis_databases(clients):
    clients.memcached.set("page", "html")
    records = [Record("memcached", "", "page", "html", EPHEMERAL)]
    long_list = [f"element {number}" for number in range(2000)]
    for name, database in zip(("db0", "db1", "db15"), clients.redis, strict=True):
        database.set("a lease", "me", ex=600)
        database.hset("hash", "n", 1)
        database.rpush("list", *long_list)
        database.sadd("set", "b", "a")
        database.xadd("stream", {"n": 1})
        database.zadd("zset", {"a": 1.5, "b": float("inf")})
        values = {
            "hash": {"n": "1"},
            "list": long_list,
            "set": ["a", "b"],
            "stream": [{"n": "1"}],
            "zset": {"a": 1.5, "b": "inf"},
        }
        contract = EPHEMERAL if name == "db15" else Contract.EXACT
        records.append(Record("redis", name, "a lease", "me", EPHEMERAL))
        records += [Record("redis", name, key, value, contract) for key, value in values.items()]
    return records


def graphs(clients):
    clients.graph.execute_query("CREATE (:Gone)")
    clients.graph.execute_query("CREATE (:Person {name: 'Ada'})-[:OWNS {since: 1843}]->(:Engine)")
    clients.graph.execute_query("MATCH (n:Gone) DELETE n")
    ada = {"labels": ["Person"], "properties": {"name": "Ada"}}
    engine = {"labels": ["Engine"], "properties": {}}
    owns = {"type": "OWNS", "properties": {"since": 1843}, "start": ada, "end": engine}
    return [Record("neo4j", "neo4j", "", value) for value in (ada, engine, owns)]


def mongodb(clients):
    shop = clients.mongodb.shop
    shop.users.insert_many([{"born": datetime.datetime(1990, 1, 2)}, {"_id": "ada", "n": [2**40]}])
    shop.dropped.insert_one({})
    shop.dropped.drop()
    return [
        Record("mongodb", "shop.users", "", {"born": "1990-01-02T00:00:00.000Z"}),
        Record("mongodb", "shop.users", "ada", {"_id": "ada", "n": [2**40]}),
    ]


def zookeeper(clients):
    clients.zookeeper.create("/jobs/job-", b"mail", sequence=True, makepath=True)
    clients.zookeeper.create("/leader", b"ada", ephemeral=True)
    return [
        Record("zookeeper", "/", "jobs", ""),
        Record("zookeeper", "/", "leader", "ada", Contract.EPHEMERAL),
        Record("zookeeper", "/jobs", "", {"name": "job-#", "data": "mail"}),
    ]


def search(clients):
    clients.elastic.indices.create(index="books", aliases={"library": {}})
    for document_id in (None, "a-chosen-id-of-20-ch", "deleted"):
        clients.elastic.index(index="books", id=document_id, document={"title": "fox"})
    clients.elastic.delete(index="books", id="deleted")
    return [Record("elasticsearch", "books", key, {"title": "fox"}) for key in ("", "a-chosen-id-of-20-ch")]


def postgres(clients):
    url = clients.env["DATABASE_URL"]
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("""
            create table orders(id serial primary key, cost numeric, old int, at timestamptz default now());
            alter table orders drop old;
            create table lines(id uuid default gen_random_uuid(), parent int references orders, note jsonb);
            create table "Users"(id serial primary key, active bool, photo bytea, name text,
                twice int generated always as (id * 2) stored);
            insert into orders(cost) values (1.5);
            insert into lines(parent, note) values (1, '{"n": 3}'), (null, null);
            insert into "Users" values (7, true, 'png', E'a\\tb')""")
        connection.execute("create database archive")
    with psycopg.connect(url, dbname="archive") as connection:
        connection.execute("create schema old; create table old.log as select 1 as n")
    uncommitted = psycopg.connect(url)
    clients.callback(uncommitted.close)
    uncommitted.execute("insert into orders(cost) values (9)")
    return [
        Record("postgres", "Users", "7", {"id": 7, "active": True, "photo": "png", "name": "a\tb"}),
        Record("postgres", "archive/old.log", "", {"n": 1}),
        Record("postgres", "lines", "", {"parent": {"cost": 1.5}, "note": {"n": 3}}),
        Record("postgres", "lines", "", {"parent": None, "note": None}),
        Record("postgres", "orders", "", {"cost": 1.5}),
    ]


def cassandra(clients):
    execute = clients.cassandra.execute
    execute("CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
    execute("CREATE TABLE shop.carts (user text, n int, items list<text>, PRIMARY KEY (user, n))")
    for n, ttl in ((1, 0), (2, 500), (3, 0)):
        execute(f"INSERT INTO shop.carts (user, n, items) VALUES ('ada', {n}, ['tea']) USING TTL {ttl}")
    execute("DELETE FROM shop.carts WHERE user = 'ada' AND n > 2")
    return [
        Record("cassandra", "shop.carts", "ada, 1", {"user": "ada", "n": 1, "items": ["tea"]}),
        Record("cassandra", "shop.carts", "ada, 2", {"user": "ada", "n": 2, "items": ["tea"]}, EPHEMERAL),
    ]


def transactions(clients):
    with clients.native.transaction() as transaction:
        for key in "abcd":
            transaction.put(key, "yes")
    return [Record("kv", "", key, "yes") for key in "abcd"]


def edge(clients):
    clients.native.edge.route("/", [f"http://127.0.0.1:{clients.origin.server_port}"])
    return []  # Routes are settings.


memcached = redis_databases
CASES = {name: globals().get(name) for name in sorted({check.__name__ for check in CHECKS.values()})}


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=3) as cluster:
        yield cluster
        cluster.kill(*cluster.nodes)  # A graceful stop of Postgres would take seconds.


@pytest.fixture(scope="module")
def clients(cluster):
    with Clients(cluster) as clients:
        yield clients


def test_every_service_with_a_reset_check_has_a_case_of_the_same_name():
    assert [name for name, case in CASES.items() if case is None] == []


def test_a_dump_starts_no_protocol(cluster):
    assert read_dump(cluster) == []
    assert list((cluster.layout.root / "n1" / USED_PROTOCOLS_DIRECTORY).iterdir()) == []


@pytest.mark.parametrize("service", ["kv", "postgres", "../access"])
def test_browsing_refuses_the_services_that_may_hold_settings_and_secrets(cluster, service):
    with pytest.raises(InvalidArgument, match="service: is unknown"):
        asyncio.run(browse_all(cluster, service))


def test_a_dump_delivers_an_outbox_that_its_client_has_abandoned(cluster):
    async def publish_and_dump():
        async with Client.from_directory(cluster.layout.root) as client:
            copy = FanoutCopy(send=QueueOp(queue="mail", body=b"paid"))
            for op in (
                FanoutOp(kind=FanoutOp.SET, description=b"{}"),
                FanoutOp(messages=[FanoutMessage(copies=[copy])]),
            ):
                await client.txn.run(TxnOp(layer="fanout", key=b"events", body=op.SerializeToString()))
            return await dump(client)

    assert asyncio.run(publish_and_dump()) == [Record("queue", "mail", "", "paid", AT_LEAST_ONCE)]


@pytest.mark.long
@pytest.mark.parametrize("case", dict.fromkeys(CASES.values()))
def test_a_dump_has_what_was_written_and_no_fault_affects_it(cluster, clients, case):
    cluster.reset()
    expected = case(clients)
    with cluster.faults.error("native"):
        assert read_dump(cluster) == expected
        for service in BROWSED_SERVICES.keys() & {record.service for record in expected}:
            own = [
                (record.resource, record.key, json.dumps(record.value, ensure_ascii=False)[:BROWSED_CHARACTERS_MAX])
                for record in expected
                if record.service == service
            ]
            assert asyncio.run(browse_all(cluster, service)) == own


@pytest.mark.long
@pytest.mark.parametrize("service", ["redis", "postgres"])
def test_too_much_data_is_refused(cluster, clients, service):
    cluster.reset()
    if service == "postgres":
        with psycopg.connect(clients.env["DATABASE_URL"]) as connection:
            connection.execute("create table large as select repeat('x', 1000000) from generate_series(1, 200)")
    else:
        clients.redis[2].mset(dict.fromkeys(range(450), "x" * 30000))
    with pytest.raises(InvalidArgument, match="too much data, at most 100,000 records, 12 MiB"):
        read_dump(cluster)
