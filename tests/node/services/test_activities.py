"""The names of stalls, from the stacks of real requests."""

import sys
from collections import Counter
from contextlib import contextmanager

import pytest

from tenfold.client.cli.cluster.status_view import node_document, stalls_text
from tenfold.cluster.handle import Condition, NodeStatus
from tenfold.node.services.activities import identify_activity
from tenfold.proto.gen.node_pb2 import LoopStall, StatusReply
from tests.node.cluster_world import ClusterWorld
from tests.node.protocols.redis.redis_world import DurableWorld


@contextmanager
def mostly_named(service, operation):
    """Sample each call within a service's engine, and check the most frequent name."""
    names = Counter()

    def sample(frame, event, _):
        if event == "call" and f"/engines/{service}/" in frame.f_code.co_filename:
            names[identify_activity(frame)[:2]] += 1

    sys.setprofile(sample)
    try:
        yield
    finally:
        sys.setprofile(None)
    assert names.most_common(1)[0][0] == (service, operation), names


@pytest.mark.long
@pytest.mark.virtual_time
async def test_native_requests_are_named():
    async with ClusterWorld(nodes=1, shards=1, replicas=1) as world, world.client() as client:
        await client.queue.send("queue", "body")
        await client.blob.create("bucket")
        await client.blob.put("bucket", "key", b"data")
        await client.stream.produce("topic", "first")
        for service, operation, request in [
            ("kv", "put", lambda: client.kv.put("key", "value")),
            ("kv", "delete", lambda: client.kv.delete("key")),
            ("queue", "receive", lambda: client.queue.receive("queue")),
            ("blob", "delete", lambda: client.blob.delete("bucket", "key")),
            ("stream", "append", lambda: client.stream.produce("topic", "second")),
            ("lock", "acquire", lambda: client.lock.acquire("lock", ttl=10)),
        ]:
            with mostly_named(service, operation):
                await request()


@pytest.mark.long
@pytest.mark.parametrize("db", [0, 1])
async def test_redis_commands_are_named(db):
    async with DurableWorld(nodes=1, shards=1, replicas=1) as world:
        client = world.client(db=db)
        await client.rpush("list", *range(1000))
        with mostly_named("cache", "SORT"):
            await client.sort("list", start=0, num=1)


def test_the_status_shows_the_latest_stall():
    stall = LoopStall(seconds=1.5, time_s=1e9, service="queue", operation="receive")
    stalled, smooth = (
        NodeStatus("n1", "", "", Condition.RUNNING, pid=1, reply=StatusReply(last_stall=last)) for last in (stall, None)
    )
    (line,) = stalls_text([stalled]) + stalls_text([smooth])
    assert line.startswith("n1 was last blocked at 2001-09-") and line.endswith("for 1.50 s, by queue receive")
    assert node_document(stalled)["last_stall"]["operation"] == "receive"
    assert node_document(smooth)["last_stall"] is None
