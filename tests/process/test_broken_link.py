"""One broken link stops no client (after cockroach#93503).

The tests of protocols break every link in turn, so that one of them ends at the node that a request needs.
"""

import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import combinations, count

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tenfold import Client, LocalCluster, SyncLocalCluster
from tenfold.cluster.wire.channel import dial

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


@pytest.mark.extended
async def test_a_native_client_that_cannot_reach_one_node_is_served():
    """tests/node/services/test_relay.py has the details in virtual time. This adds real connections, and blobs."""
    async with LocalCluster(nodes=3, shards=3, protocols=[]) as cluster:
        n1 = next(status.address for status in await cluster.status() if status.node == "n1")
        with socket.create_server(("127.0.0.1", 0)) as silent:
            instead = {n1: f"127.0.0.1:{silent.getsockname()[1]}"}
            async with (
                Client(cluster.addresses, deadline_s=TIMEOUT_S, dial=lambda to: dial(instead.get(to, to))) as client,
                client.kv.watch(prefix="key") as watch,
            ):
                for number in range(12):
                    await client.kv.put(f"key{number}", "value")
                    assert (await anext(watch)).key == b"key%d" % number
                    await client.queue.send(f"queue{number}", "message")
                    assert await client.queue.receive(f"queue{number}", wait=TIMEOUT_S) is not None
                await client.blob.create("bucket")
                await client.blob.put("bucket", "object", b"x" * 1_000_000)
                assert await client.blob.get("bucket", "object") == b"x" * 1_000_000
        assert sum(status.reply.counters["requests_relayed"] for status in await cluster.status()) > 0
