"""Kafka's clients learn which replicas are in sync, how many a write needs, and how large each is."""

from contextlib import asynccontextmanager

import pytest

from tenfold.extensions.kafka.protocols.kafka.broker import broker_id
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.node.placement.lagging_followers import LAG_S_MAX
from tests.extensions.kafka.protocols.kafka_world import Kafka, batch, kafka_world, pairs
from tests.node.cluster_world import ClusterWorld

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]

MIN_IN_SYNC = "min.insync.replicas"


@asynccontextmanager
async def brokers_of(nodes):
    """Yield a cluster with one data shard and the topic `in`, and the handlers of each node by its name."""
    async with ClusterWorld(nodes=nodes, shards=1) as world, world.client() as client:
        await client.stream.create("in")
        brokers = {name: Kafka(world, client, node) for name, node in world.nodes.items()}
        for kafka in brokers.values():
            kafka.broker._endpoints.serving_peers = kafka.broker.node.peers.up
        try:
            yield world, brokers
        finally:
            for kafka in brokers.values():
                kafka.coordinator.close()


async def missing_replicas(kafka):
    """Return the replicas that are not in sync, and those that are offline."""
    (row,) = (await kafka.call(ApiKey.METADATA, topics=[{"name": "in"}])).topics[0].partitions
    assert len(row.replica_nodes) == 3
    return set(row.replica_nodes) - set(row.isr_nodes), set(row.offline_replicas)


async def write_for(world, kafka, seconds):
    for _ in range(seconds):
        await kafka.stream.produce("in", "value")
        await world.advance_time(1)


async def a_follower(world):
    leader = (await world.wait_for_leader()).config.node
    return next(replica.node for replica in world.row(1).replicas if replica.node != leader)


async def test_a_follower_with_a_full_disk_is_offline_until_it_has_space():
    async with brokers_of(3) as (world, brokers):
        follower = await a_follower(world)
        capacity, world.disks[follower].capacity = world.disks[follower].capacity, 0
        await write_for(world, brokers[follower], 3)
        for kafka in brokers.values():
            assert await missing_replicas(kafka) == ({broker_id(follower)}, {broker_id(follower)})
        world.disks[follower].capacity = capacity
        await write_for(world, brokers[follower], LAG_S_MAX + 2)
        for kafka in brokers.values():
            assert await missing_replicas(kafka) == (set(), set())


@pytest.mark.parametrize("is_written", [True, False], ids=["written", "idle"])
async def test_every_node_knows_of_a_follower_that_is_up_but_lags(monkeypatch, is_written):
    """One of the four nodes has no replica."""
    async with brokers_of(4) as (world, brokers):
        follower = await a_follower(world)
        for _ in range(LAG_S_MAX + 2):
            await write_for(world, brokers[follower], 1)
            assert await missing_replicas(brokers[follower]) == (set(), set())
        with monkeypatch.context() as patch:
            patch.setattr(world.nodes[follower].shards.replicas[1], "receive", lambda message: None)
            await write_for(world, brokers[follower], LAG_S_MAX + 3 if is_written else 1)
            await world.advance_time(0 if is_written else LAG_S_MAX + 2)
            for name in brokers.keys() - {follower}:
                assert await missing_replicas(brokers[name]) == ({broker_id(follower)}, set())
        await world.advance_time(4)
        for kafka in brokers.values():
            assert await missing_replicas(kafka) == (set(), set())


async def test_min_in_sync_replicas_defaults_to_the_majority():
    async with brokers_of(3) as (_, brokers):
        kafka = brokers["n1"]
        created = {row.name: row.value for row in (await kafka.create("new")).configs}
        for configs in created, await kafka.configs("in"), await kafka.configs("1", resource_type=4):
            assert configs[MIN_IN_SYNC] == "2"
        for value in "123":
            resource = {"resource_type": 4, "resource_name": "", "configs": pairs({MIN_IN_SYNC: value})}
            assert bool(await kafka.error(ApiKey.ALTER_CONFIGS, resources=[resource])) == (value == "3")


async def sizes(kafka, topics=None):
    (directory,) = (await kafka.call(ApiKey.DESCRIBE_LOG_DIRS, topics=topics)).results
    return {
        (topic.name, row.partition_index): row.partition_size for topic in directory.topics for row in topic.partitions
    }


async def test_a_log_directory_has_the_requested_partitions():
    async with kafka_world() as kafka:
        await kafka.stream.create("wide", partitions=2)
        await kafka.produce("wide", batch(1), partition=1)
        assert await sizes(kafka) == {("in", 0): 0, ("wide", 0): 0, ("wide", 1): len(batch(1))}
        requested = [{"topic": "wide", "partitions": [1, 1, 2, -1]}, {"topic": "no such", "partitions": [0]}]
        assert await sizes(kafka, requested) == {("wide", 1): len(batch(1))}
        assert await sizes(kafka, []) == {}


async def test_each_broker_reports_only_its_own_replicas():
    async with brokers_of(4) as (world, brokers):
        await brokers[(await world.wait_for_leader()).config.node].produce("in", batch(1))
        await world.advance_time(1)
        holders = {replica.node for replica in world.row(1).replicas}
        for name, kafka in brokers.items():
            assert await sizes(kafka) == ({("in", 0): len(batch(1))} if name in holders else {})
