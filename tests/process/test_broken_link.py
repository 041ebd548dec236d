"""One broken link between two nodes stops no client of either (after cockroach#93503).

Each test breaks every link in turn, so that one of them ends at the node that a request needs, wherever that is.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import combinations, count

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tenfold import SyncLocalCluster

NODES = ("n1", "n2", "n3")
TIMEOUT_S = 30


def own_url(cluster, node, protocol, variable):
    """Return the address in `variable`, with the port at which only `node` serves the protocol."""
    shared = f"127.0.0.1:{cluster.settings.protocols.ports[protocol]}"
    return cluster.env()[variable].replace(shared, cluster.layout.read_run(node).endpoints[protocol])


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def check_with_each_link_broken(cluster, check: Callable[[str], None]):
    """Run `check` for each node of the healthy cluster, and then for both ends of each link while it is broken."""

    def peers_up():
        return [len(status.reply.peers_up) if status.reply else 0 for status in cluster.status()]

    with ThreadPoolExecutor(len(NODES)) as pool:
        list(pool.map(check, NODES))
        for node, peer in combinations(NODES, 2):
            with cluster.faults.partition(node, peers=peer):
                wait_until(lambda: sorted(peers_up()) == [1, 1, 2])
                list(pool.map(check, (node, peer)))
            wait_until(lambda: peers_up() == [2, 2, 2])


@pytest.mark.long
def test_redis_clients_of_both_ends_are_served():
    with SyncLocalCluster(nodes=3, shards=6, protocols=["redis"]) as cluster:

        def connect(node, variable="REDIS_URL"):
            url = own_url(cluster, node, "redis", variable)
            return redis.Redis.from_url(url, socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))

        rounds = {node: count(1) for node in NODES}
        subscribers = [connect(node).pubsub() for node in NODES]
        for subscriber in subscribers:
            subscriber.subscribe("news")
            assert subscriber.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"

        def check(node):
            expected = next(rounds[node])
            keys = [f"{node}-{number}" for number in range(24)]
            with connect(node) as durable, connect(node, "REDIS_CACHE_URL") as cache:
                assert durable.incr(node) == expected
                assert [cache.incr(key) for key in keys] == [expected] * len(keys)
                assert cache.mget(keys) == [b"%d" % expected] * len(keys)
                wait_until(lambda: durable.publish("news", node) == len(NODES))

        check_with_each_link_broken(cluster, check)
        for subscriber in subscribers:
            subscriber.close()


@pytest.mark.extended
def test_postgres_clients_of_both_ends_are_served():
    import psycopg

    with SyncLocalCluster(nodes=3, shards=2, protocols=["sql"]) as cluster:
        with psycopg.connect(cluster.env()["DATABASE_URL"], autocommit=True) as connection:
            connection.execute("create table visits (node text, padding text)")
        rounds = {node: count(1) for node in NODES}

        def check(node):
            url = own_url(cluster, node, "postgres", "DATABASE_URL")
            with psycopg.connect(url, autocommit=True, connect_timeout=TIMEOUT_S) as connection:
                padding = "x" * 1_000_000
                connection.execute("insert into visits values (%s, %s)", (node, padding))
                rows = connection.execute("select padding from visits where node = %s", (node,)).fetchall()
                assert rows == [(padding,)] * next(rounds[node])

        check_with_each_link_broken(cluster, check)


@pytest.mark.extended
def test_clients_of_s3_kafka_and_mongodb_at_both_ends_are_served():
    import boto3
    import pymongo
    from botocore.config import Config
    from bson import Int64
    from confluent_kafka.admin import AdminClient, NewTopic

    with SyncLocalCluster(nodes=3, shards=6, protocols=["s3", "kafka", "mongodb"]) as cluster:
        env = cluster.env()
        buckets = {
            node: boto3.client(
                "s3",
                endpoint_url=f"http://{cluster.layout.read_run(node).endpoints['aws']}",
                aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
                aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
                region_name="us-east-1",
                config=Config(retries={"total_max_attempts": 1}),
            )
            for node in NODES
        }
        databases = {node: pymongo.MongoClient(own_url(cluster, node, "mongodb", "MONGODB_URI")).test for node in NODES}
        login = {
            name.removeprefix("KAFKA_").lower().replace("_", "."): value
            for name, value in env.items()
            if name.startswith(("KAFKA_SASL", "KAFKA_SECURITY"))
        }

        def kafka(node):
            return AdminClient(
                {"bootstrap.servers": own_url(cluster, node, "kafka", "KAFKA_BOOTSTRAP_SERVERS"), **login}
            )

        buckets["n1"].create_bucket(Bucket="bucket")
        databases["n1"].numbers.insert_many([{"_id": number} for number in range(3)])
        admin = kafka("n1")
        admin.create_topics([NewTopic("topic", 12)])["topic"].result()

        def has_all_leaders(node):
            metadata = kafka(node).list_topics("topic", timeout=TIMEOUT_S)
            leaders = [partition.leader for partition in metadata.topics["topic"].partitions.values()]
            return len(metadata.brokers) == len(NODES) and len(leaders) == 12 and min(leaders) > 0

        def check(node):
            body = node.encode() * 500_000
            for number in range(6):
                buckets[node].put_object(Bucket="bucket", Key=f"{node}-{number}", Body=body)
                assert buckets[node].get_object(Bucket="bucket", Key=f"{node}-{number}")["Body"].read() == body
            for owner in NODES:
                cursor = databases[owner].command("find", "numbers", batchSize=1)["cursor"]["id"]
                more = databases[node].command("getMore", Int64(cursor), collection="numbers")
                assert len(more["cursor"]["nextBatch"]) == 2
            wait_until(lambda: has_all_leaders(node))

        check_with_each_link_broken(cluster, check)
