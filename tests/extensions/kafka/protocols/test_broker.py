"""What a broker reports about the cluster, and how a deposed leader behaves before it learns of its successor."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import pytest
from kio.index import load_request_schema
from kio.schema.errors import ErrorCode

from tenfold.cluster.formats.record_batches import pack
from tenfold.extensions.kafka.protocols.kafka.api import Caller
from tenfold.extensions.kafka.protocols.kafka.broker import NO_BROKER, Broker, broker_id
from tenfold.extensions.kafka.protocols.kafka.errors import Disconnect
from tenfold.extensions.kafka.protocols.kafka.fetch import FetchHandler
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.extensions.kafka.protocols.kafka.metadata import MetadataHandler
from tenfold.extensions.kafka.protocols.kafka.offsets import OffsetHandlers
from tenfold.extensions.kafka.protocols.kafka.produce import CLIENT_REQUEST_TIMEOUT_MS, ProduceHandler
from tenfold.node.engines.stream import catalog
from tenfold.node.engines.stream.consumer_group import GroupError
from tenfold.node.engines.stream.group_coordinator import GroupCoordinator
from tests.extensions.kafka.protocols.samples import sample_request
from tests.node.cluster_world import ClusterWorld

pytestmark = pytest.mark.virtual_time

KEYS = [b"topic %d" % number for number in range(40)]


@pytest.mark.parametrize("nodes", [3, 5])
async def test_every_broker_learns_the_leaders_and_never_names_a_dead_one(nodes):
    """With five nodes, each has replicas of only some shards."""
    async with ClusterWorld(nodes=nodes, shards=5) as world, world.client() as client:
        await world.until(lambda: all(map(world.leader, range(6))), "every shard has a leader")
        brokers = [
            Broker(Mock(node=node, serving_peers=node.peers.up, port=lambda *_: 9092), client.stream)
            for name, node in world.nodes.items()
            if name != "n1"
        ]
        assert "n1" in {world.leader(shard).config.node for shard in range(1, 6)}
        await world.crash("n1")
        for broker in brokers:
            reported = actual = None
            while actual is None or reported != actual:
                reported = await broker.leaders(KEYS)
                actual = actual_leaders(world)
                assert set(reported.values()) - {NO_BROKER} <= broker.live_broker_ids()
                await world.advance_time(0.001)


async def test_metadata_lists_a_dead_broker_until_its_session_ends_but_not_as_a_leader():
    request = replace(sample_request(load_request_schema(ApiKey.METADATA, 9)), topics=None)
    async with ClusterWorld(shards=3) as world, world.client() as client:
        await client.stream.create("clicks", partitions=12)
        node = world.nodes["n2"]
        endpoints = Mock(node=node, serving_peers=node.peers.up, port=lambda *_: 9092, **{"release.is_replaced": False})
        handler = MetadataHandler(Broker(endpoints, client.stream))
        await world.crash("n1")
        for wait_s, listed in (8, [1, 2, 3]), (1.5, [2, 3]):
            await world.advance_time(wait_s)
            for_admin = await handler.metadata(replace(request, topics=()), Caller("", ""))
            assert [broker.node_id for broker in for_admin.brokers] == [2, 3]
            response = await handler.metadata(request, Caller("", ""))
            assert [broker.node_id for broker in response.brokers] == listed
            assert {partition.leader_id for partition in response.topics[0].partitions} <= {2, 3}


async def test_metadata_reads_only_the_topics_that_it_names_or_creates(monkeypatch):
    request = replace(sample_request(load_request_schema(ApiKey.METADATA, 12)), allow_auto_topic_creation=True)
    async with ClusterWorld(nodes=1, shards=1) as world, world.client() as client:
        await client.stream.create("a.b")
        monkeypatch.delattr(catalog, "list_topics")
        node = world.nodes["n1"]
        endpoints = Mock(node=node, serving_peers=list, port=lambda *_: 9092, **{"release.is_replaced": False})
        endpoints.client = AsyncMock(return_value=client)
        handler = MetadataHandler(Broker(endpoints, client.stream))

        async def describe(name, topic_id=None):
            topics = (replace(request.topics[0], name=name, topic_id=topic_id),)
            return (await handler.metadata(replace(request, topics=topics), Caller("", ""))).topics[0]

        assert (await describe(None, (await describe("a.b")).topic_id)).name == "a.b"
        assert (await describe("a_b")).error_code == ErrorCode.invalid_topic_exception
        assert len((await describe("a_c")).partitions) > 0


async def test_a_broker_that_cannot_write_names_the_new_leaders_without_their_predecessors_epochs():
    async with ClusterWorld(shards=5) as world, world.client() as client:
        await world.until(lambda: all(map(world.leader, range(6))), "every shard has a leader")
        node = world.nodes["n1"]
        broker = Broker(Mock(node=node, serving_peers=node.peers.up, port=lambda *_: 9092), client.stream)

        async def epochs():
            leaders = await broker.leaders(KEYS)
            return {broker.leader_epoch(key, leaders[broker.shard_of(key)]) for key in KEYS}

        await asyncio.gather(*(client.kv.put(key, "value") for key in KEYS))
        assert min(await epochs()) > 0
        assert broker.leader_epoch(KEYS[0], broker_id("n9")) == -1, "the replica knows another leader"
        world.disks["n1"].capacity = 0
        await asyncio.gather(*(client.kv.put(key, "value") for key in KEYS))
        assert node.health.has_withdrawn
        assert await broker.leaders(KEYS) == actual_leaders(world)
        assert await epochs() == {-1}


async def test_a_broker_that_is_cut_off_hangs_up_instead_of_describing_the_cluster():
    with pytest.raises(Disconnect):
        await MetadataHandler(Mock(is_replaced=True)).metadata(Mock(), Mock())


def actual_leaders(world):
    """Return the broker id of each shard's leader, or None while a shard has no leader."""
    leaders = {shard: world.leader(shard) for shard in range(1, 6)}
    if None in leaders.values():
        return None
    return {shard: broker_id(node.config.node) for shard, node in leaders.items()}


async def test_a_partitioned_coordinator_cannot_commit_offsets():
    request = sample_request(load_request_schema(ApiKey.OFFSET_COMMIT, 7))
    request = replace(request, member_id="", generation_id_or_member_epoch=-1)
    caller = Caller(local_host="", peer_host="")
    async with ClusterWorld(nodes=3, shards=1) as world, world.client() as client:
        await client.stream.create("7", partitions=8)
        old_node = await world.wait_for_leader()
        old_broker = Broker(Mock(node=old_node), client.stream)
        old_coordinator = GroupCoordinator(old_broker)
        world.partition(old_node.config.node)
        with pytest.raises(GroupError) as caught:
            await OffsetHandlers(old_broker, old_coordinator).offset_commit(request, caller)
        assert caught.value.code == ErrorCode.not_coordinator
        assert not await client.stream.offsets(request.group_id)
        new_broker = Broker(Mock(node=await world.wait_for_leader(excluding=old_node.config.node)), client.stream)
        new_coordinator = GroupCoordinator(new_broker)
        await OffsetHandlers(new_broker, new_coordinator).offset_commit(request, caller)
        assert len(await client.stream.offsets(request.group_id)) == 1
        old_coordinator.close()
        new_coordinator.close()


async def test_a_paused_leader_does_not_report_its_successors_offsets_as_out_of_range():
    """Consumers would reset their positions, and repeat or skip records."""
    request = sample_request(load_request_schema(ApiKey.FETCH, 6))
    async with ClusterWorld(nodes=3, shards=1) as world, world.client() as client:
        await client.stream.create("7", partitions=8)
        old_node = await world.wait_for_leader()
        handler = FetchHandler(Broker(Mock(node=old_node), client.stream))

        async def fetch_errors():
            response = await handler.fetch(request, None)
            return {partition.error_code for topic in response.responses for partition in topic.partitions}

        assert await fetch_errors() == {ErrorCode.offset_out_of_range}
        world.loop.pause(world.processes[old_node.config.node])
        await world.wait_for_leader(excluding=old_node.config.node)
        for _ in range(request.topics[0].partitions[0].fetch_offset):
            await client.stream.produce("7", "x", partition=7)
        assert await fetch_errors() == {ErrorCode.not_leader_or_follower}


@asynccontextmanager
async def idempotent_producers():
    request = replace(sample_request(load_request_schema(ApiKey.PRODUCE, 8)), timeout=timedelta(seconds=9))
    request = replace(request, transactional_id=None)
    topic = request.topic_data[0]
    async with ClusterWorld(nodes=1, shards=1) as world, world.client() as client:
        await client.stream.create("7", partitions=8)
        handler = ProduceHandler(Broker(Mock(node=await world.wait_for_leader()), client.stream))

        async def produce(sequence, producer=1):
            """Return the error code and the base offset."""
            batch = pack([(0, None, b"x", ())], producer=(producer, 0, sequence))
            partition = replace(topic.partition_data[0], records=batch)
            topic_data = (replace(topic, partition_data=(partition,)),)
            response = await handler.produce(replace(request, topic_data=topic_data), Caller("", ""))
            (result,) = response.responses[0].partition_responses
            return result.error_code, result.base_offset

        yield world, client, produce


NOT_FIRST = (ErrorCode.not_enough_replicas, -1)


async def test_a_batch_cannot_overtake_the_first_one_of_its_producer():
    async with idempotent_producers() as (_, _, produce):
        assert [await produce(sequence) for sequence in (1, 0, 1)] == [NOT_FIRST, (0, 0), (0, 1)]
        assert [await produce(sequence, producer=2) for sequence in (1, 0, 1)] == [NOT_FIRST, (0, 2), (0, 3)]


async def test_a_producer_continues_in_a_partition_that_has_lost_its_state():
    async with idempotent_producers() as (world, client, produce):
        await produce(0)
        await client.stream.drop("7")
        await client.stream.create("7", partitions=8)
        assert await produce(1) == (0, 0)
        # This one has sent its earlier batches to another leader.
        assert {await produce(sequence, producer=2) for sequence in (8, 7, 8, 7, 7, 7)} == {NOT_FIRST}
        await world.advance_time(4)
        assert [await produce(sequence, producer=2) for sequence in (8, 7, 8)] == [NOT_FIRST, (0, 1), (0, 2)]


@pytest.mark.parametrize("retries", [1, 3])
@pytest.mark.parametrize("in_flight", [1, 5])
async def test_a_producer_that_abandons_batches_continues_with_its_oldest_remaining_one(retries, in_flight):
    rounds = [range(oldest, oldest + in_flight) for oldest in range(7, 100, in_flight) for _ in range(1 + retries)]
    async with idempotent_producers() as (world, _, produce):
        for sequences in rounds[:12]:
            results = [await produce(sequence) for sequence in sequences]
            if set(results) != {NOT_FIRST}:
                break
            await world.advance_time(0.5)
        assert results == [(0, offset) for offset in range(in_flight)]


async def test_a_gap_is_final_once_a_producer_that_knows_no_former_leader_insists():
    async with idempotent_producers() as (world, _, produce):

        async def insist(sequence, producer):
            for _ in range(3):
                assert (await produce(sequence, producer))[0] in (NOT_FIRST[0], ErrorCode.not_leader_or_follower)
            await world.advance_time(4)
            return await produce(sequence, producer)

        assert await produce(0) == (0, 0)
        assert await insist(2, producer=1) == (ErrorCode.out_of_order_sequence_number, -1)
        assert await insist(7, producer=2) == (0, 1)  # Its earlier batches went to another leader.
        assert await insist(9, producer=2) == (ErrorCode.not_leader_or_follower, -1)


async def test_a_sequence_gap_shortly_after_a_leader_change_is_retriable():
    """After OUT_OF_ORDER_SEQUENCE_NUMBER, clients resend stored batches as new ones."""
    async with idempotent_producers() as (world, _, produce):
        assert await produce(0) == (0, 0)
        assert await produce(2) == (ErrorCode.not_leader_or_follower, -1)
        assert [await produce(sequence) for sequence in (1, 2)] == [(0, 1), (0, 2)]
        await world.advance_time(CLIENT_REQUEST_TIMEOUT_MS / 1000)
        assert await produce(4) == (ErrorCode.out_of_order_sequence_number, -1), "the client has given up on batch 3"


async def test_a_failed_fetch_reports_no_high_watermark():
    """librdkafka reports the end of a partition whenever the high watermark equals its position, even with an error."""
    request = sample_request(load_request_schema(ApiKey.FETCH, 6))
    async with ClusterWorld(nodes=1, shards=1) as world, world.client() as client:
        handler = FetchHandler(Broker(Mock(node=await world.wait_for_leader()), client.stream))
        response = await handler.fetch(request, None)
    partition = response.responses[0].partitions[0]
    assert partition.error_code == ErrorCode.unknown_topic_or_partition
    assert (partition.high_watermark, partition.last_stable_offset) == (-1, -1)


async def test_two_clusters_in_the_same_term_give_their_members_different_ids():
    """Two restores of one backup start in the same term. A member of the first must not commit in the second."""
    member_ids = set()
    for cluster_id in "01" * 16, "02" * 16:
        coordinator = GroupCoordinator(Mock(**{"node.config.cluster_id": cluster_id}))
        member_ids.add(coordinator.new_member_id("worker", Mock(term=1003)))
        coordinator.close()
    assert len(member_ids) == 2
