"""Write `directory.tar.xz`, `cluster.backup` and `written.json`: a cluster of commit 23879dc1 with every kind of data.

Run it in a checkout of that commit: `PYTHONPATH=. python PATH/write_directory.py OUTPUT_FOLDER`.

It adds the services of 0.3.0 to the data of `release_0_2_0/write_directory.py`, which explains the two generations.
"""

import json
import subprocess
import sys
import tarfile
import tempfile
from contextlib import contextmanager
from datetime import date, datetime, time
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import bson
import neo4j
import pymongo
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import Cluster
from cassandra.util import Duration

from tenfold import SyncClient, SyncLocalCluster
from tests.process.release_0_2_0 import write_directory as base
from tests.process.release_0_2_0.write_directory import BINARY, LIMIT_S, NINE_YEARS_S

YEAR_2100 = datetime.fromisoformat("2100-01-01")
DOCUMENT = {
    "_id": bson.ObjectId("0123456789abcdef01234567"),
    "email": "ann@shop.test",
    "tags": ["a", "grüße"],
    "small": 7,
    "large": bson.Int64(2**62),
    "float": 0.1,
    "decimal": bson.Decimal128("1.10"),
    "bytes": BINARY,
    "expires": YEAR_2100,
    "timestamp": bson.Timestamp(5, 1),
    "pattern": bson.Regex("^a", "i"),
    "nested": {"list": [None, True, {"a": 1}]},
}
CELLS = {
    "ascii": "a",
    "bigint": -(2**63),
    "blob": BINARY,
    "boolean": True,
    "date": date(2020, 2, 3),
    "decimal": Decimal("1.10"),
    "double": 0.1,
    "duration": Duration(1, 2, 3),
    "float": 0.5,
    "inet": "192.0.2.1",
    "int": 7,
    "smallint": -7,
    "text": "grüße",
    "time": time(4, 5, 6),
    "timestamp": YEAR_2100,
    "timeuuid": UUID(int=1, version=1),
    "tinyint": 1,
    "uuid": UUID(int=2, version=4),
    "varint": 10**30,
    "list<int>": [2, 1, 2],
    "set<text>": {"a", "b"},
    "map<text, int>": {"a": 1},
    "tuple<int, text>": (1, "a"),
    "frozen<list<int>>": [3],
}
"""A value of each CQL type."""
COLUMNS = [f"c{number}" for number in range(len(CELLS))]
PROPERTIES = {
    "yes": True,
    "no": False,
    "integer": 2**63 - 1,
    "negative": -(2**53) - 1,
    "float": 0.1,
    "whole_float": 2.0,
    "huge": 1e300,
    "text": "grüße 🦊 \"'\\\n",
    "empty": "",
    "like_a_list": "[1]",
    "like_a_boolean": "true",
    "like_a_date": "2020-02-03",
    "integers": [1, 2**53 + 1],
    "floats": [1.0, 0.5],
    "texts": ["a", "{}"],
    "booleans": [True, False],
    "no_elements": [],
    "mixed": [1, "a", True, 2.5],
}
"""A value of each type that a graph could store, and texts that could be mistaken for another type."""


def aws(clients, service):
    return clients.aws.client(service, endpoint_url=clients.env["AWS_ENDPOINT_URL"])


@contextmanager
def cassandra(clients):
    env = clients.env
    login = PlainTextAuthProvider(env["CASSANDRA_USERNAME"], env["CASSANDRA_PASSWORD"])
    options = {"protocol_version": 4, "connect_timeout": LIMIT_S, "control_connection_timeout": LIMIT_S}
    with Cluster(
        [env["CASSANDRA_CONTACT_POINTS"]], int(env["CASSANDRA_PORT"]), auth_provider=login, **options
    ) as cluster:
        yield cluster.connect()


@contextmanager
def graph(clients, name):
    """Yield a function that runs a query on a graph, and returns its rows as lists."""
    env = clients.env
    with neo4j.GraphDatabase.driver(env["NEO4J_URI"], auth=(env["NEO4J_USERNAME"], env["NEO4J_PASSWORD"])) as driver:
        yield lambda query, **values: [
            row.values() for row in driver.execute_query(query, values, database_=name).records
        ]


def write_durable_redis(clients, name):
    database, key = clients.redis(0), f"jobs:{name}"
    for number in (1, 2, 3):
        database.xadd(key, {"number": number}, id=f"{number}-0")
    database.xgroup_create(key, "workers", id="0")
    database.xreadgroup("workers", "ann", {key: ">"}, count=2)
    database.xack(key, "workers", "1-0")
    database.function_load(f"#!lua name={name}\nredis.register_function('{name}', function() return 42 end)")


def write_mongodb(clients, name):
    with pymongo.MongoClient(clients.env["MONGODB_URI"]) as client:
        users = client[name].users
        users.create_index("email", unique=True, partialFilterExpression={"email": {"$exists": True}})
        users.create_index([("tags", 1), ("small", -1)])
        users.create_index("large", sparse=True)
        users.create_index("expires", expireAfterSeconds=60)
        users.insert_many([DOCUMENT, *({"_id": number, "tags": ["a"], "small": number} for number in range(3))])
        users.update_one({"_id": 1}, {"$set": {"small": 9}})
        users.delete_one({"_id": 2})
        client[name].create_collection("empty")
        return users.index_information()


def write_cassandra(clients, name):
    with cassandra(clients) as session:
        run = session.execute
        run(f"CREATE KEYSPACE {name} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': 3}}")
        run(f"USE {name}")
        columns = ", ".join(f"{column} {kind}" for column, kind in zip(COLUMNS, CELLS, strict=True))
        run(f"CREATE TABLE cells (id int PRIMARY KEY, {columns})")
        run(
            session.prepare(f"INSERT INTO cells (id, {', '.join(COLUMNS)}) VALUES (1{', ?' * len(CELLS)})"),
            [*CELLS.values()],
        )
        run("""CREATE TABLE chat (room text, sent int, topic text STATIC, body text, PRIMARY KEY (room, sent))
            WITH CLUSTERING ORDER BY (sent DESC)""")
        run("CREATE INDEX ON chat (body)")
        insert = "INSERT INTO chat (room, sent, topic, body) VALUES ('a', %s, 'news', %s) USING TIMESTAMP 10 AND TTL %s"
        for sent in range(4):
            run(insert, (sent, f"m{sent}", NINE_YEARS_S))
        run("DELETE FROM chat USING TIMESTAMP 20 WHERE room = 'a' AND sent < 2")
        run("CREATE TABLE visits (page text PRIMARY KEY, total counter)")
        run("UPDATE visits SET total = total + 42 WHERE page = 'home'")


def write_graph(clients, name):
    with graph(clients, name) as run:
        run("CREATE CONSTRAINT unique_name FOR (p:Person) REQUIRE p.name IS UNIQUE")
        run("CREATE INDEX by_age FOR (p:Person) ON (p.age)")
        run("""CREATE (a:Person:Admin {name: 'ann', age: 30, removed: 1})-[:KNOWS]->(b:Person {name: 'bob'}),
            (b)-[:KNOWS]->(:Person {name: 'eve'}), (a)-[:KNOWS]->(:Person {name: 'deleted'}), ()""")
        run("MATCH (p {name: 'deleted'}) DETACH DELETE p")
        run("MATCH (p:Admin) REMOVE p.removed")
        run("CREATE (n:Sample)-[:LOOP]->(n)")
        run("MATCH (n:Sample)-[r]->() SET n = $values, r = $values", values=PROPERTIES)
        assert run("MATCH (n:Sample)-[r]->() RETURN properties(n), properties(r)") == [[PROPERTIES, PROPERTIES]]
        ids = run("MATCH (p:Person) RETURN p.name, id(p) ORDER BY p.name")
        return {"ids": ids, "constraints": run("SHOW CONSTRAINTS"), "indexes": run("SHOW INDEXES")}


def write_kinesis(clients, name):
    kinesis, stream = aws(clients, "kinesis"), {"StreamName": f"{name}-clicks"}
    kinesis.create_stream(**stream, ShardCount=2, Tags={"team": "shop"})
    kinesis.increase_stream_retention_period(**stream, RetentionPeriodHours=8760)
    return kinesis.put_records(**stream, Records=[{"Data": data, "PartitionKey": "k"} for data in (BINARY, b"two")])[
        "Records"
    ]


def write_sns(clients, name):
    sns = aws(clients, "sns")
    topic = sns.create_topic(Name=f"{name}-news")["TopicArn"]
    clients.sqs.create_queue(QueueName=f"{name}-news")
    attributes = {"RawMessageDelivery": "true", "FilterPolicy": json.dumps({"text": ["grüße"]})}
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=topic.replace(":sns:", ":sqs:"), Attributes=attributes)
    sns.publish(TopicArn=topic, Message="old", MessageAttributes=base.MESSAGE_ATTRIBUTES)
    return topic


def write_protected_objects(clients, name):
    s3, bucket = clients.s3, f"{name}-protected"
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket}/denied"}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [denial]}))
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": YEAR_2100}
    return s3.put_object(Bucket=bucket, Key="locked", Body=BINARY, **lock)["VersionId"]


def write_credentials(clients, name):
    access = clients.native.access
    access.create(f"{name}-revoked", "admin:all")
    access.revoke(f"{name}-revoked")
    return access.create(f"{name}-reader", f"read:cache:{name}:").secret


def write_generation(clients, name):
    """Write every kind of data. Return the values that the cluster chose, by service."""
    writers = (write_durable_redis, write_mongodb, write_cassandra, write_graph, write_kinesis, write_sns)
    writers += (write_protected_objects, write_credentials)
    written = {writer.__name__.removeprefix("write_"): writer(clients, name) for writer in writers}
    written |= base.write_generation(clients, name)
    clients.redis(0).delete(f"{name}:volatile")  # Database 0 is durable in this release.
    return written


def main(output):
    base.REDIS_DATABASES[0] = None
    base.EDGE["policies"]["wall"] = {"firewall": {"rules": [{"action": "deny", "paths": "/guarded"}]}}
    base.EDGE["routes"]["/guarded"] = {"services": "shop", "policies": ["wall"]}
    written = {}
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        for name in base.GENERATIONS:
            with SyncLocalCluster(nodes=3, shards=2, dir=home) as cluster, SyncClient.from_directory(home) as native:
                clients = base.Clients(home, native, cluster.env())
                written[name] = write_generation(clients, name)
                if name == "logged":
                    base.write_index_with_missing_analyzer(clients)
                    native.kv.put("brief", "expires soon after the next start", ttl=10)
                    subprocess.run(
                        [sys.executable, "-m", "tenfold", "backup", output / "cluster.backup", "--dir", home],
                        check=True,
                    )
                    cluster.kill("n1", "n2", "n3")
        with tarfile.open(output / "directory.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=base.portable)
    (output / "written.json").write_text(json.dumps(written, indent=1) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
