"""A topic's rules bind every producer. Their meanings are those in "Topic-Level Configs" of Kafka's documentation."""

import asyncio

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.formats.record_batches import split
from tenfold.proto.gen.stream_pb2 import StreamConfig, StreamQuery, StreamSettings
from tests.extensions.kafka.protocols.kafka_world import kafka_world

pytestmark = pytest.mark.virtual_time


async def values(kafka):
    return [record.value async for record in kafka.stream.records("t")]


async def test_an_invalid_record_fails_alone_and_the_others_keep_their_order_in_batches_that_fit(monkeypatch):
    """`max.message.bytes` is the limit for a batch, and not for a record."""
    monkeypatch.setattr("tenfold.client.stream.producer.BATCH_BYTES", 200)
    async with kafka_world() as kafka:
        await kafka.create("t", {"cleanup.policy": "compact", "max.message.bytes": "150"})
        records = [(b"%020d" % number, str(number)) for number in range(12)]
        records[2], records[5] = (b"no key", None), (bytes(100), "large")
        calls = [kafka.stream.produce("t", value, key=key) for value, key in records]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert "max.message.bytes=150" in results.pop(5).message and "without a key" in results.pop(2).message
        assert [position.offset for position in results] == list(range(10))
        assert await values(kafka) == [b"%020d" % number for number in range(12) if number not in (2, 5)]
        stored = await kafka.stream._reader.query_partition(StreamQuery(topic="t", bytes_max=10_000))
        assert 120 < max(map(len, split(stored.data))) <= 150
        with pytest.raises(TenfoldError, match=r"max\.message\.bytes"):
            await kafka.stream.append("t", "account", *[bytes(30)] * 3)
        assert await kafka.stream.append("t", "account", "opened", expected=-1) == 10


async def test_timestamps_are_limited_unless_the_topic_sets_them():
    async with kafka_world() as kafka:
        await kafka.create("t", {f"message.timestamp.{side}.max.ms": "60000" for side in ("before", "after")})
        now_ms = kafka.broker.node.ports.clock.wall_ms()
        calls = [kafka.stream.produce("t", "x", time=now_ms / 1000 + shift_s) for shift_s in (-70, 0, 70)]
        early, punctual, late = await asyncio.gather(*calls, return_exceptions=True)
        assert "before.max.ms" in early.message and punctual.offset == 0 and "after.max.ms" in late.message
        assert not await kafka.alter("t", "message.timestamp.type", "LogAppendTime")
        await kafka.stream.produce("t", "old", time=1)
        (record,) = await kafka.stream.read("t", 0, 1)
        assert now_ms <= record.time_ms <= kafka.broker.node.ports.clock.wall_ms()


async def test_a_value_that_an_old_release_stored_without_effect_is_neither_shown_nor_in_the_way():
    async with kafka_world() as kafka:
        settings = StreamSettings(configs=[StreamConfig(name="compression.type", value="lz4")])
        await kafka.stream._topics.create_if_absent("t", 1, settings)
        assert (await kafka.configs("t"))["compression.type"] == "producer"
        assert not await kafka.alter("t", "retention.ms", "1000")


async def test_the_internal_topics_of_kafka_streams_are_accepted():
    """These are the defaults of its `RepartitionTopicConfig` and `InternalTopicConfig`."""
    configs = {"cleanup.policy": "delete", "segment.bytes": "52428800", "retention.ms": "-1"}
    async with kafka_world() as kafka:
        assert not (await kafka.create("t", configs | {"message.timestamp.type": "CreateTime"})).error_code
