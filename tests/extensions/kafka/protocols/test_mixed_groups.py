"""A group has either Kafka's consumers or native ones.

KAFKA-21726 says that Kafka answers JoinGroup with INCONSISTENT_GROUP_PROTOCOL for a group of another type. In KIP-848
it uses GROUP_ID_NOT_FOUND, but librdkafka drops the message and would claim that the group does not exist.
"""

import asyncio

import pytest
from kio.schema.errors import ErrorCode

from tenfold.client.stream.topics import GroupStoreClient
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.node.engines.reset.hook import Lifetime
from tenfold.node.engines.reset.survey import ShardSurvey
from tenfold.node.engines.stream.snapshot import survey
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupTopic
from tests.extensions.kafka.protocols.kafka_world import SECOND, Kafka, kafka_world
from tests.node.cluster_world import first_replica

pytestmark = pytest.mark.virtual_time

CLASSIC_JOIN = {
    "group_id": "g",
    "session_timeout": 6 * SECOND,
    "rebalance_timeout": SECOND,
    "protocol_type": "consumer",
    "protocols": [{"name": "range"}],
}
INCREMENTAL_JOIN = {
    "group_id": "g",
    "member_id": "m",
    "rebalance_timeout": SECOND,
    "topic_partitions": [],
    "subscribed_topic_names": ["in"],
}


async def native(kafka, kind, **fields):
    return await GroupStoreClient(kafka.client.txn).do("g", kind=kind, member="n", **fields)


async def join_natively(kafka):
    """Return the partitions of a native member whose session lasts 2 s, or None if it is refused."""
    try:
        return (await native(kafka, GroupOp.BEAT, silent_ms=2000, topics=[GroupTopic(topic="in", partitions=1)])).parts
    except TenfoldError as error:
        assert error.code is Code.CONDITION_FAILED and "Kafka consumers" in error.message
        return None


async def test_a_native_consumer_is_refused_until_the_kafka_members_have_left():
    async with kafka_world() as kafka:
        await asyncio.gather(kafka.stream.produce("in", "first"), kafka.stream.produce("in", "second"))
        member = await kafka.join()
        assert not await kafka.commit(1, member)
        with pytest.raises(TenfoldError, match="the group 'g' is in use by Kafka consumers"):
            await anext(aiter(kafka.stream.consume("in", group="g")))
        await kafka.call(ApiKey.LEAVE_GROUP, group_id="g", members=[member])
        values = []
        async for delivery in kafka.stream.consume("in", group="g", idle=0.1):
            async with delivery as record:
                values.append(record.value)
        assert values == [b"second"]
        assert not await kafka.error(ApiKey.CONSUMER_GROUP_HEARTBEAT, **INCREMENTAL_JOIN)
        assert await join_natively(kafka) is None
        await kafka.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, group_id="g", member_id="m", member_epoch=-1)
        assert await join_natively(kafka)


async def test_kafka_clients_are_refused_until_the_native_session_has_expired():
    async with kafka_world() as kafka:
        assert not await kafka.commit(0)
        (part,) = await join_natively(kafka)
        assert await kafka.error(ApiKey.JOIN_GROUP, **CLASSIC_JOIN) == ErrorCode.inconsistent_group_protocol
        refusal = await kafka.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, **INCREMENTAL_JOIN)
        assert refusal.error_code == ErrorCode.inconsistent_group_protocol
        assert "Tenfold's own client" in refusal.error_message
        assert await kafka.commit(5) == ErrorCode.unknown_member_id
        assert await kafka.error(ApiKey.DELETE_GROUPS, groups_names=["g"]) == ErrorCode.non_empty_group
        assert await kafka.error(ApiKey.OFFSET_DELETE, group_id="g", topics=[]) == ErrorCode.non_empty_group
        await kafka.world.advance_time(2.5)
        await kafka.join()
        part.offset = 7
        assert (await native(kafka, GroupOp.COMMIT, parts=[part])).lost == [0]
        assert (await kafka.committed()).committed_offset == 0


@pytest.mark.parametrize("kafka_delay", [0, 20])
async def test_of_two_simultaneous_joins_exactly_one_succeeds(kafka_delay):
    async def join_through_kafka():
        for _ in range(kafka_delay):
            await asyncio.sleep(0)
        return await kafka.error(ApiKey.JOIN_GROUP, **CLASSIC_JOIN)

    async with kafka_world() as kafka:
        error, parts = await asyncio.gather(join_through_kafka(), join_natively(kafka))
        assert bool(error) == bool(parts)


async def test_heartbeats_keep_native_members_out_and_an_expired_member_does_not():
    async with kafka_world() as kafka:
        member = await kafka.join()
        for _ in range(4):
            await kafka.world.advance_time(5)
            assert not await kafka.error(ApiKey.HEARTBEAT, **member)
        assert await join_natively(kafka) is None
        await kafka.world.advance_time(6.5)
        assert await join_natively(kafka)


async def test_members_that_never_reach_the_next_coordinator_lose_the_group():
    async with kafka_world() as kafka:
        member = await kafka.join()
        kafka.coordinator.close()
        assert await join_natively(kafka) is None
        await kafka.world.advance_time(17)
        assert await join_natively(kafka)
        successor = Kafka(kafka.world, kafka.client, kafka.broker.node)
        assert await successor.commit(5, member) == ErrorCode.unknown_member_id
        successor.coordinator.close()


async def test_a_kafka_session_without_members_prevents_no_snapshot():
    async with kafka_world() as kafka:
        await native(kafka, GroupOp.KAFKA_BEAT, silent_ms=1000)
        shard = ShardSurvey(first_replica(kafka.broker.node), Lifetime(), wall_ms=0)
        survey(shard)
        assert shard.select("SELECT 1 FROM stream_member") and "stream" in shard.rows_by_machine
