"""Unchanged clients of a real node that is cut off. tests/extensions/whole_product/test_release.py has the rules."""

import os
import time

import boto3
import psutil
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tenfold import SyncLocalCluster
from tenfold.node.faults.network import CONNECT_TIMEOUT_S
from tests.waiting import keep_fault_for

WITHIN_S = 30
RETRIES_END_S = 4
"""A request that the node had kept would be repeated within this time after the partition."""


def node_of_only_client(cluster, protocol):
    port = cluster.layout.read().protocols.ports[protocol]
    (node,) = [
        status.node
        for status in cluster.status()
        if any(link.raddr and link.laddr.port == port for link in psutil.Process(status.pid).net_connections())
    ]
    return node


def assert_stays(read, expected):
    until = time.monotonic() + RETRIES_END_S
    while time.monotonic() < until:
        assert read() == expected, "the abandoned write has overwritten a later one"
        time.sleep(0.1)


@pytest.mark.parametrize(
    "size", [pytest.param(10, marks=pytest.mark.extended), pytest.param(100_000, marks=pytest.mark.long)]
)
def test_boto3_moves_on_and_its_abandoned_put_is_given_up(monkeypatch, size):
    with SyncLocalCluster(nodes=3, shards=1, protocols=["s3"]) as cluster:
        for name, value in cluster.env().items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("AWS_RETRY_MODE", "standard")  # It makes only three attempts.
        s3 = boto3.Session().client("s3")
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="key", Body=os.urandom(size))
        with cluster.faults.partition(node_of_only_client(cluster, "aws")):
            s3.put_object(Bucket="bucket", Key="key", Body=os.urandom(size))
            s3.put_object(Bucket="bucket", Key="key", Body=b"last")
            keep_fault_for(2 * CONNECT_TIMEOUT_S)  # The partition may still deliver a call that it has held for less.
        assert_stays(lambda: s3.get_object(Bucket="bucket", Key="key")["Body"].read(), b"last")


@pytest.mark.parametrize(
    "variable",
    [pytest.param("REDIS_URL", marks=pytest.mark.long), pytest.param("REDIS_CACHE_URL", marks=pytest.mark.extended)],
)
def test_redis_moves_on_and_a_subscriber_of_the_nodes_own_port_is_disconnected(variable):
    with SyncLocalCluster(nodes=3, shards=1, protocols=["redis"]) as cluster:
        url = cluster.env()[variable]
        client = redis.Redis.from_url(url, socket_timeout=WITHIN_S, retry=Retry(NoBackoff(), 3))
        client.set("key", "first")
        node = node_of_only_client(cluster, "redis")
        own_url = f"{url.rpartition('@')[0]}@{cluster.layout.read_run(node).endpoints['redis']}"
        subscriber = redis.Redis.from_url(own_url, retry=Retry(NoBackoff(), 0)).pubsub()
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=WITHIN_S)
        with cluster.faults.partition(node):
            client.set("key", "abandoned")
            with pytest.raises(redis.ConnectionError):
                subscriber.get_message(timeout=WITHIN_S)
            client.set("key", "last")
        assert_stays(lambda: client.get("key") or b"last", b"last")  # A cache may forget.
