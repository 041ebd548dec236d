"""A Kafka request costs what it returns or changes, and a large one does its work in pieces."""

import asyncio
from unittest.mock import Mock

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.formats import record_batches
from tenfold.extensions.kafka.protocols.kafka import fetch, produce
from tenfold.extensions.kafka.protocols.kafka.log_offsets import MAX_TIMESTAMP
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.extensions.kafka.protocols.kafka.transactions import participants_of, read_transaction
from tenfold.node.engines.stream import partition_log, transactions
from tenfold.node.engines.stream.long_polling import LongPollingStreamMachine
from tenfold.node.replication import slices
from tenfold.node.services.stream import stream_machine_of
from tests.extensions.kafka.protocols.kafka_world import SECOND, batch, first_error, kafka_world

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


def spy(monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, mock := Mock(wraps=getattr(owner, name)))
    return mock


def machine_of(kafka) -> LongPollingStreamMachine:
    return stream_machine_of(kafka.broker.local_replica(b"in-0"))


async def start_fetch(kafka, min_bytes=1):
    row = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
    topics = [{"topic": "in", "partitions": [row]}]
    task = asyncio.create_task(kafka.call(ApiKey.FETCH, max_wait=600 * SECOND, min_bytes=min_bytes, topics=topics))
    await kafka.world.until(lambda: machine_of(kafka).fetch_waiters or task.done(), "the fetch waits")
    return asyncio.wait_for(task, 1)


async def test_a_waiting_fetch_reads_again_only_when_it_has_enough(monkeypatch):
    reads = spy(monkeypatch, fetch, "_read_partition")
    async with kafka_world() as kafka:
        response = await start_fetch(kafka, min_bytes=3 * len(batch(1)))
        for _ in range(3):
            await kafka.client.kv.put("key", "value")
            await kafka.stream.produce("other", "value")
            assert reads.call_count == 1
            await kafka.produce("in", batch(1))
        assert (await response).responses[0].partitions[0].high_watermark == 3
        assert reads.call_count == 2 and not machine_of(kafka).fetch_waiters


async def test_a_waiting_fetch_reports_a_dropped_topic_and_a_lost_leadership():
    async with kafka_world() as kafka:
        response = await start_fetch(kafka)
        await kafka.stream.drop("in")
        assert first_error(await response) == ErrorCode.unknown_topic_or_partition
        await kafka.stream.create("in")
        response = await start_fetch(kafka)
        kafka.broker.local_replica(b"in-0").resign("a test", 0)
        assert first_error(await response) == ErrorCode.not_leader_or_follower


async def test_a_fetch_of_too_many_batches_ends_without_waiting_for_its_minimum(monkeypatch):
    for module in (fetch, partition_log):
        monkeypatch.setattr(module, "READ_BATCHES_MAX", 2)
    async with kafka_world() as kafka:
        for _ in range(3):
            await kafka.produce("in", batch(1))
        response = await (await start_fetch(kafka, min_bytes=1000))
        assert len(response.responses[0].partitions[0].records) == 2 * len(batch(1))


async def test_waiting_readers_are_answered_over_several_slices(monkeypatch):
    async with kafka_world() as kafka:
        polls = machine_of(kafka)._long_polls
        deferred = spy(monkeypatch, polls, "_answer_in_turn")
        reads = asyncio.gather(*(kafka.stream.read("in", 0, 0, wait=60) for _ in range(5)))
        await kafka.world.until(lambda: polls._limit.available == polls._limit.maximum - 5, "all wait")
        monkeypatch.setattr(slices, "PIECES_MAX", 2)
        await kafka.stream.produce("in", "value")
        assert [len(records) for records in await asyncio.wait_for(reads, 0.1)] == [1] * 5
        assert deferred.call_count == 3


async def test_partitions_join_a_transaction_together(monkeypatch):
    async with kafka_world() as kafka:
        await kafka.stream.create("wide", partitions=20)
        fields = {f"v3_and_below_{name}": value for name, value in (await kafka.begin("a")).items()}
        saves = spy(monkeypatch, transactions, "_save")
        topics = [{"name": "wide", "partitions": list(range(20))}]
        assert not await kafka.error(ApiKey.ADD_PARTITIONS_TO_TXN, **fields, v3_and_below_topics=topics)
        assert saves.call_count == 1
        expected = {"g", *(("wide", number) for number in range(20))}
        assert participants_of(await read_transaction(kafka.broker, "a")) == expected


async def test_a_large_produce_request_is_stored_in_parts_and_not_overtaken(monkeypatch):
    monkeypatch.setattr(produce, "PROPOSAL_BYTES_MAX", 2 * len(batch(1)))
    proposals = spy(monkeypatch, produce, "propose_locally")
    async with kafka_world() as kafka:
        await kafka.stream.create("wide", partitions=5)
        data = [{"name": "wide", "partition_data": [{"index": index, "records": batch(1)} for index in range(5)]}]
        large = kafka.error(ApiKey.PRODUCE, acks=-1, timeout=SECOND, topic_data=data)
        assert await asyncio.gather(large, kafka.produce("wide", batch(2), partition=4)) == [0, 0]
        assert [record.time_ms for record in await kafka.stream.read("wide", 4, 0)] == [1, 2]
    assert [len(command.ops) for call in proposals.call_args_list for command in call.args[0].values()] == [2, 2, 1, 1]


async def test_a_batch_of_many_records_is_checked_searched_and_compacted_in_pieces(monkeypatch):
    monkeypatch.setattr(record_batches, "PIECE_RECORDS", 2)
    monkeypatch.setattr(slices, "PIECES_MAX", 1)
    async with kafka_world() as kafka:
        await kafka.stream.create("table", compacted=True)
        turns = spy(monkeypatch, kafka.broker.node.ports.slices, "turn")
        large = batch(*range(20), codec=record_batches.GZIP)  # A few thousand plain records are checked at once.
        await asyncio.gather(kafka.produce("table", large), kafka.produce("table", batch(1, key=b"last")))
        assert turns.call_count >= 10
        assert await kafka.list_offset("table", MAX_TIMESTAMP) == (19, 19)
        assert turns.call_count >= 20
        await kafka.world.advance_time(11)
        assert [record.offset for record in await kafka.stream.read("table", 0, 0)] == [19, 20]


async def test_a_search_by_time_skips_what_it_can_and_takes_breaks_otherwise(monkeypatch):
    monkeypatch.setattr(partition_log, "SEARCH_PAGE_BATCHES", 2)
    async with kafka_world() as kafka:
        await asyncio.gather(*(kafka.produce("in", batch(time_ms)) for time_ms in [5] * 20 + [6, 9000]))
        examined = spy(monkeypatch, partition_log, "max_time_ms")
        assert await kafka.list_offset("in", 5000) == (21, 9000)
        assert examined.call_count == 1
        turns = spy(monkeypatch, kafka.broker.node.ports.slices, "turn")
        assert await kafka.list_offset("in", 6) == (20, 6)
        assert turns.call_count >= 10
