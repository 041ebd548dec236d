"""How many round trips between nodes and how many fsyncs a request waits for, counted in virtual time.

Nothing else takes time here, so a request's latency divided by the injected delay is that count.
"""

from dataclasses import replace

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.node.storage.log import Log
from tests.node.cluster_world import FAST, ClusterWorld
from tests.node.round_trips import set_round_trip

pytestmark = pytest.mark.virtual_time

DELAY_S = 0.04
NEAR_S = 0.00001
LIMITS = replace(DEFAULT, driver_ms=FAST.driver_ms)
WARM_UP = 10
"""These requests open the session, create the queue or topic, and let the leader find its fastest followers."""

WRITES = {
    "put": lambda client: client.kv.put("key", "value"),
    "send": lambda client: client.queue.send("queue", "body"),
    "receive": lambda client: client.queue.receive("queue"),
    "produce": lambda client: client.stream.produce("topic", "value"),
    "blob": lambda client: client.blob.put("bucket", "key", "data"),
}
READS = {
    level: lambda client, level=level: client.kv.get("key", consistency=level)
    for level in ("linearizable", "lease", "stale")
}
ONE_PER_WRITE = dict.fromkeys(WRITES, 1)


async def count_delays(world, requests):
    """Return the latency of each kind of request, as a multiple of DELAY_S. It is the longest of several."""
    counts = {}
    async with world.client() as client:
        await client.blob.create("bucket")
        for name, request in requests.items():
            durations_s = []
            for _ in range(WARM_UP + 10):
                started_s = world.loop.time()
                await request(client)
                durations_s.append(world.loop.time() - started_s)
            counts[name] = round(max(durations_s[WARM_UP:]) / DELAY_S, 1)
    return counts


@pytest.mark.parametrize("replicas", [3, 5])
async def test_a_commit_and_a_linearizable_read_take_one_round_trip(replicas):
    async with ClusterWorld(nodes=replicas, replicas=replicas, limits=LIMITS) as world:
        set_round_trip(world, [*world.names, "client"], NEAR_S)
        set_round_trip(world, world.names, DELAY_S)
        counts = await count_delays(world, WRITES | READS)
    assert counts == ONE_PER_WRITE | {"linearizable": 1, "lease": 0, "stale": 0}


async def test_a_commit_takes_one_fsync_and_a_read_none(monkeypatch):
    sync = Log.sync

    async def slow_sync(log):
        await world.advance_time(DELAY_S)
        await sync(log)

    async with ClusterWorld(limits=LIMITS) as world:
        set_round_trip(world, [*world.names, "client"], NEAR_S)
        monkeypatch.setattr(Log, "sync", slow_sync)
        counts = await count_delays(world, WRITES | READS)
    assert counts == ONE_PER_WRITE | dict.fromkeys(READS, 0)


@pytest.mark.parametrize("position", [0, 1])
async def test_nothing_waits_for_one_far_follower(position):
    async with ClusterWorld(limits=LIMITS) as world:
        set_round_trip(world, [*world.names, "client"], NEAR_S)
        leader = (await world.wait_for_leader()).config.node
        far = [name for name in world.names if name != leader][position]
        for other in set(world.names) - {far}:
            set_round_trip(world, [far, other], DELAY_S)
        counts = await count_delays(world, WRITES | READS)
    assert counts == dict.fromkeys(WRITES | READS, 0)
