"""Topic ids, and the APIs that depend on them, through the wire format."""

from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Grant, Right
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.extensions.kafka.protocols.kafka.topic_ids import TopicDirectory
from tests.extensions.kafka.protocols.kafka_world import SECOND, batch, first_error, kafka_world

pytestmark = pytest.mark.virtual_time

UNKNOWN = UUID(int=7)
JOIN = {"group_id": "g", "member_id": "m", "rebalance_timeout": SECOND, "topic_partitions": []}


async def id_of(kafka, name):
    return (await kafka.call(ApiKey.METADATA, topics=[{"name": name}])).topics[0].topic_id


def fetch_fields(*topic_ids):
    return {"topics": [{"topic_id": topic_id, "partitions": [{"partition_max_bytes": 1000}]} for topic_id in topic_ids]}


async def test_an_id_lasts_as_long_as_its_topic():
    async with kafka_world() as kafka:
        old_id = (await kafka.create("t")).topic_id
        assert not await kafka.alter("t", "retention.ms", "5000")
        await kafka.stream.change("t", partitions=2)
        (described,) = (await kafka.call(ApiKey.METADATA, topics=[{"topic_id": old_id}])).topics
        assert (described.name, len(described.partitions)) == ("t", 2)
        assert not await kafka.error(ApiKey.DELETE_TOPICS, topics=[{"topic_id": old_id}])
        await kafka.stream.create("t")
        assert await kafka.error(ApiKey.FETCH, 18, **fetch_fields(old_id)) == ErrorCode.unknown_topic_id
        for key in (ApiKey.METADATA, ApiKey.DELETE_TOPICS):
            assert await kafka.error(key, topics=[{"topic_id": old_id}]) == ErrorCode.unknown_topic_id
        assert await id_of(kafka, "t") not in (None, old_id)


async def test_a_delete_by_id_spares_a_topic_that_was_created_again_after_the_lookup(monkeypatch):
    read_catalog = TopicDirectory.read
    async with kafka_world() as kafka:
        old_id = (await kafka.create("t")).topic_id

        async def read_and_recreate(directory):
            layouts = await read_catalog(directory)
            await kafka.stream.drop("t")
            await kafka.stream.create("t")
            return layouts

        monkeypatch.setattr(TopicDirectory, "read", read_and_recreate)
        assert await kafka.error(ApiKey.DELETE_TOPICS, topics=[{"topic_id": old_id}]) == ErrorCode.unknown_topic_id


async def test_records_and_offsets_are_written_and_read_by_id_and_an_unknown_id_fails_alone():
    async with kafka_world() as kafka:
        known = await id_of(kafka, "in")
        expected = [(UNKNOWN, ErrorCode.unknown_topic_id), (known, 0)]
        data = [{"topic_id": key, "partition_data": [{"records": batch(1, value=b"by id")}]} for key, _ in expected]
        produced = await kafka.call(ApiKey.PRODUCE, 13, acks=-1, timeout=SECOND, topic_data=data)
        assert [(topic.topic_id, first_error(topic)) for topic in produced.responses] == expected
        for version in range(13, 19):
            fetched = await kafka.call(ApiKey.FETCH, version, **fetch_fields(UNKNOWN, known))
            assert [(topic.topic_id, first_error(topic)) for topic in fetched.responses] == expected
            assert b"by id" in fetched.responses[1].partitions[0].records
        topics = [{"topic_id": key, "partitions": [{"committed_offset": 1}]} for key, _ in expected]
        committed = await kafka.call(ApiKey.OFFSET_COMMIT, 10, group_id="g", topics=topics)
        assert [(topic.topic_id, first_error(topic)) for topic in committed.topics] == expected
        (group,) = (await kafka.call(ApiKey.OFFSET_FETCH, 10, groups=[{"group_id": "g", "topics": None}])).groups
        assert [(topic.topic_id, topic.partitions[0].committed_offset) for topic in group.topics] == [(known, 1)]


async def test_a_group_changes_its_protocol_only_while_it_is_empty():
    async with kafka_world() as kafka:
        classic = await kafka.join()
        join = JOIN | {"subscribed_topic_names": ["in"]}
        assert await kafka.error(ApiKey.CONSUMER_GROUP_HEARTBEAT, **join) == ErrorCode.group_id_not_found
        await kafka.call(ApiKey.LEAVE_GROUP, group_id="g", members=[classic])
        joined = await kafka.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, **join)
        assert joined.assignment.topic_partitions[0].topic_id == await id_of(kafka, "in")
        member = {"group_id": "g", "member_id": "m"}
        for epoch, error in ((joined.member_epoch, 0), (joined.member_epoch - 1, ErrorCode.stale_member_epoch)):
            assert await kafka.commit(1, member | {"generation_id": epoch}) == error
            assert await kafka.error(ApiKey.OFFSET_FETCH, groups=[member | {"member_epoch": epoch}]) == error
        classic_join = {"session_timeout": 6 * SECOND, "protocol_type": "consumer", "protocols": [{"name": "range"}]}
        assert (
            await kafka.error(ApiKey.JOIN_GROUP, group_id="g", **classic_join) == ErrorCode.inconsistent_group_protocol
        )
        await kafka.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, **member, member_epoch=-1)
        await kafka.join()


async def test_broker_defaults_decide_how_topics_are_created():
    async def alter(name, value):
        resource = {"resource_type": 4, "resource_name": "", "configs": [{"name": name, "value": value}]}
        return await kafka.error(ApiKey.INCREMENTAL_ALTER_CONFIGS, resources=[resource])

    async with kafka_world() as kafka:
        assert not await alter("num.partitions", "3")
        assert await alter("num.partitions", "0") == await alter("log.dirs", "/") == ErrorCode.invalid_config
        await id_of(kafka, "automatic")
        assert await kafka.stream.partition_count("automatic") == 3
        assert not await alter("auto.create.topics.enable", "false")
        assert await id_of(kafka, "missing") is None
        assert (await kafka.create("explicit", num_partitions=-1)).num_partitions == 3


async def test_rights_apply_to_ids_subscriptions_and_broker_defaults():
    async with kafka_world() as kafka:
        own, other = (await kafka.create("g-topic")).topic_id, await id_of(kafka, "in")
        kafka.caller.credential = Credential("app", "", [Grant(Right.ADMIN, "stream", prefix) for prefix in ("g", "1")])
        refused = ErrorCode.topic_authorization_failed
        assert not await kafka.error(ApiKey.FETCH, 18, **fetch_fields(own))
        assert await kafka.error(ApiKey.FETCH, 18, **fetch_fields(other)) == refused
        assert await kafka.error(ApiKey.METADATA, topics=[{"topic_id": other}]) == ErrorCode.unknown_topic_id
        assert await kafka.error(ApiKey.DELETE_TOPICS, topics=[{"topic_id": other}]) == refused
        heartbeat = ApiKey.CONSUMER_GROUP_HEARTBEAT
        assert await kafka.error(heartbeat, **JOIN, subscribed_topic_names=["in"]) == refused
        assert await kafka.error(heartbeat, **JOIN, subscribed_topic_regex=".*") == refused
        assert not await kafka.error(heartbeat, **JOIN, subscribed_topic_names=["g-topic"])
        for key in (ApiKey.CONSUMER_GROUP_DESCRIBE, ApiKey.OFFSET_FETCH, ApiKey.FIND_COORDINATOR):
            error = await kafka.error(key, group_ids=["x"], coordinator_keys=["x"], groups=[{"group_id": "x"}])
            assert error == ErrorCode.group_authorization_failed
        assert (
            await kafka.error(ApiKey.ALTER_CONFIGS, resources=[{"resource_type": 4, "resource_name": "1"}]) == refused
        )
        assert not await kafka.error(ApiKey.DESCRIBE_CLUSTER)
