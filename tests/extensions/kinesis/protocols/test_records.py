"""Puts, iterators and reads, also of records that Kafka clients and the native client write and read."""

import asyncio
import base64
import re
import time
from collections import Counter
from functools import partial

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.record_batches import (
    GZIP,
    HEADER,
    LZ4,
    SNAPPY,
    ZSTD,
    _encode_batch,
    check_records,
    pack,
    read_header,
)
from tenfold.extensions.kafka.protocols.kafka import batches
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.extensions.kinesis.protocols.kinesis import service
from tenfold.extensions.kinesis.protocols.kinesis.reading import PIECE_RECORDS, ShardReader
from tenfold.extensions.kinesis.protocols.kinesis.shapes import RECORD_BYTES_MAX
from tenfold.node.replication.slices import SLICE_S, TimeSlices
from tests.extensions.kafka.protocols.kafka_world import batch
from tests.extensions.kinesis.protocols.kinesis_world import FIRST_SHARD, Kinesis, kinesis_world, record
from tests.node.cluster_world import ClusterWorld

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    """Virtual time does not wait for a thread."""

    async def run_inline(function, *arguments, **options):
        return function(*arguments, **options)

    monkeypatch.setattr(asyncio, "to_thread", run_inline)


async def test_a_record_goes_to_the_shard_whose_range_contains_its_hash_key():
    async with kinesis_world() as (kinesis, kafka):
        await kinesis.call("CreateStream", StreamName="s", ShardCount=3)
        shards = (await kinesis.call("ListShards", StreamName="s"))["Shards"]
        bounds = [int(key) for shard in shards for key in shard["HashKeyRange"].values()]
        assert (bounds[0], bounds[1] + 1, bounds[3] + 1, bounds[5]) == (0, bounds[2], bounds[4], 2**128 - 1)
        records = [record(b"", ExplicitHashKey=str(bound)) for bound in bounds]
        records += [record(b"", key) for key in ("a", "b", "1")]  # Their MD5 starts with 0c, 92 and c4.
        entries = (await kinesis.call("PutRecords", StreamName="s", Records=records))["Records"]
        assert [int(entry["ShardId"][-1]) for entry in entries] == [0, 0, 1, 1, 2, 2, 0, 1, 2]
        assert len({entry["SequenceNumber"] for entry in entries}) == len(records)
        assert [stored.key for stored in await kafka.stream.read("s", 1, 0)] == [b"key", b"key", b"b"]


@pytest.mark.long
async def test_a_put_with_an_invalid_record_stores_nothing_and_the_largest_put_is_stored_in_order():
    async with kinesis_world() as (kinesis, _):
        largest = [bytes([number]) * (RECORD_BYTES_MAX - len("key")) for number in range(10)]
        for invalid, expected in [
            ([record(largest[0] + b"!")], "ValidationException: .* 'records.2.member.data'"),
            ([record(data) for data in largest], "InvalidArgumentException: Records size exceeds 10 MB"),
            ([record(b"", ExplicitHashKey=str(2**128))], "InvalidArgumentException: ExplicitHashKey"),
            ([record(b"")] * 500, "ValidationException: .* 'Records'"),
        ]:
            refusal = await kinesis.refusal("PutRecords", StreamName="in", Records=[record(b"valid"), *invalid])
            assert re.match(expected, refusal)
        assert "DryRunOperation" in await kinesis.refusal("PutRecord", StreamName="in", DryRun=True, **record(b"dry"))
        await kinesis.put("in", *largest)
        assert await kinesis.values(await kinesis.iterator("in")) == largest


async def test_an_unknown_outcome_fails_the_request_and_its_retry_stores_nothing_twice(monkeypatch):
    async with kinesis_world() as (kinesis, kafka):
        run = kafka.stream._topics.run

        async def fail(code, shard, *ops):
            if code is Code.UNKNOWN_OUTCOME:
                await run(shard, *ops)
            raise TenfoldError(code, "as arranged")

        request = {"StreamName": "in", "Records": [record(b"a"), record(b"a")]}
        monkeypatch.setattr(kafka.stream._topics, "run", partial(fail, Code.OVERLOADED))
        assert (await kinesis.call("PutRecords", **request))["FailedRecordCount"] == 2
        monkeypatch.setattr(kafka.stream._topics, "run", partial(fail, Code.UNKNOWN_OUTCOME))
        status, _ = await kinesis.send("PutRecords", request, "first call")
        assert status == 500
        monkeypatch.setattr(kafka.stream._topics, "run", run)
        numbers = await kinesis.put("in", b"a", b"a", invocation="first call")
        numbers += await kinesis.put("in", b"a", b"a", invocation="second call")
        assert [entry["SequenceNumber"] for entry in await kinesis.read(await kinesis.iterator("in"))] == numbers


async def test_each_iterator_type_starts_at_its_record():
    async with kinesis_world() as (kinesis, kafka):
        values = [b"%d" % number for number in range(12)]
        assert not await kafka.produce("in", pack((1000 * int(value), b"k", value, ()) for value in values))
        numbers = [entry["SequenceNumber"] for entry in await kinesis.read(await kinesis.iterator("in"), Limit=5)]
        assert len(numbers) == len(values) and numbers == sorted(numbers) == sorted(numbers, key=int)
        (shard,) = (await kinesis.call("ListShards", StreamName="in"))["Shards"]
        in_an_hour_s = int(time.time()) + 3600
        first_values = {
            await kinesis.iterator("in", "AT_SEQUENCE_NUMBER", StartingSequenceNumber=numbers[4]): 4,
            await kinesis.iterator("in", "AFTER_SEQUENCE_NUMBER", StartingSequenceNumber=numbers[4]): 5,
            await kinesis.iterator("in", "AT_SEQUENCE_NUMBER", **shard["SequenceNumberRange"]): 0,
            await kinesis.iterator("in", "AFTER_SEQUENCE_NUMBER", **shard["SequenceNumberRange"]): 0,
            await kinesis.iterator("in", "AT_TIMESTAMP", Timestamp=7): 7,
            await kinesis.iterator("in", "AT_TIMESTAMP", Timestamp=7.001): 8,
            await kinesis.iterator("in", "LATEST"): 12,
            await kinesis.iterator("in", "AT_TIMESTAMP", Timestamp=in_an_hour_s): 13,
        }
        await kinesis.put("in", b"now")
        assert not await kafka.produce("in", batch(in_an_hour_s * 1000, 0, value=b"future, then past"))
        values += [b"now", b"future, then past", b"future, then past"]
        for iterator, first in first_values.items():
            assert await kinesis.values(iterator, Limit=2) == values[first:]


async def test_a_position_that_is_foreign_expired_or_of_a_deleted_stream_is_refused(monkeypatch):
    async with kinesis_world() as (kinesis, _):
        await kinesis.call("CreateStream", StreamName="s", ShardCount=1)
        (foreign,) = await kinesis.put("in", b"x")
        (own,) = await kinesis.put("s", b"x")
        request = {"StreamName": "s", "ShardId": FIRST_SHARD, "ShardIteratorType": "AT_SEQUENCE_NUMBER"}
        for number in (foreign, str(int(own) + 1), "1"):
            refusal = await kinesis.refusal("GetShardIterator", **request, StartingSequenceNumber=number)
            assert "did not come from this shard" in refusal
        assert "requires StartingSequenceNumber" in await kinesis.refusal("GetShardIterator", **request)
        missing_shard = request | {"ShardId": "shardId-000000000001"}
        assert "ResourceNotFoundException: Shard" in await kinesis.refusal("GetShardIterator", **missing_shard)
        iterator = await kinesis.iterator("s")
        assert "Invalid ShardIterator" in await kinesis.refusal("GetRecords", ShardIterator=iterator[4:])
        await kinesis.call("DeleteStream", StreamName="s")
        await kinesis.call("CreateStream", StreamName="s", ShardCount=1)
        assert "ResourceNotFoundException" in await kinesis.refusal("GetRecords", ShardIterator=iterator)
        monkeypatch.setattr(service, "ITERATOR_LIFETIME_MS", -1)
        assert "ExpiredIteratorException" in await kinesis.refusal("GetRecords", ShardIterator=iterator)


@pytest.mark.parametrize(("batch_count", "batch_records"), [(1, 3 * PIECE_RECORDS), (6, PIECE_RECORDS // 2)])
async def test_a_large_response_is_built_in_several_iterations_of_the_loop(monkeypatch, batch_count, batch_records):
    added_by_iteration = Counter()
    add_record = ShardReader._add_record

    def count_and_add(reader, record):
        added_by_iteration[asyncio.get_running_loop().steps] += 1
        add_record(reader, record)

    monkeypatch.setattr(ShardReader, "_add_record", count_and_add)
    async with kinesis_world() as (kinesis, kafka):
        slices = TimeSlices(lambda: added_by_iteration.total() * SLICE_S)
        kinesis.service = service.KinesisService(kafka.client, slices=slices)
        for _ in range(batch_count):
            await kafka.produce("in", batch(*range(batch_records)))
        assert len(await kinesis.read(await kinesis.iterator("in"))) == batch_count * batch_records
    assert max(added_by_iteration.values()) <= PIECE_RECORDS


async def test_records_of_kafka_are_readable_whatever_their_keys_headers_times_and_compression():
    async with kinesis_world() as (kinesis, kafka):
        records = [(-1, None, b"no key", [("trace", b"1")]), (2**62, b"\xff", None, ()), (1500, "ü".encode(), b"", ())]
        assert not await kafka.alter("in", "message.timestamp.after.max.ms", str(2**63 - 1))
        codecs = (GZIP, SNAPPY, LZ4, ZSTD)
        for codec in codecs:
            assert not await kafka.produce("in", pack(records, codec=codec))
        entries = await kinesis.read(await kinesis.iterator("in"), Limit=2)
        assert [
            (entry["ApproximateArrivalTimestamp"], entry["PartitionKey"], base64.b64decode(entry["Data"]))
            for entry in entries
        ] == [(0, FIRST_SHARD, b"no key"), (253_402_128_000, "\\xff", b""), (1.5, "ü", b"")] * len(codecs)


async def test_a_batch_that_cannot_be_decoded_is_reported_with_the_number_at_which_to_continue(monkeypatch):
    async with kinesis_world() as (kinesis, kafka):
        await kinesis.put("in", b"before")
        valid = batch(1, 2, codec=GZIP)
        undecodable = _encode_batch(read_header(valid), valid[HEADER.size + 1 :])
        assert await kafka.produce("in", undecodable) == ErrorCode.invalid_record
        monkeypatch.setattr(batches, "check_records", lambda _: check_records(valid))  # As releases up to 0.9.0 did.
        assert not await kafka.produce("in", undecodable)
        await kinesis.put("in", b"after")
        response = await kinesis.call("GetRecords", ShardIterator=await kinesis.iterator("in"))
        assert len(response["Records"]) == 1 and response["MillisBehindLatest"]
        refusal = await kinesis.refusal("GetRecords", ShardIterator=response["NextShardIterator"])
        number = refusal.removesuffix(".").split()[-1]
        iterator = await kinesis.iterator("in", "AFTER_SEQUENCE_NUMBER", StartingSequenceNumber=number)
        assert await kinesis.values(iterator) == [b"after"]


async def test_only_committed_transactions_are_read():
    async with kinesis_world() as (kinesis, kafka):
        iterator = await kinesis.iterator("in")
        visible = []
        for name, commits in (("aborted", False), ("committed", True)):
            producer = await kafka.begin(name)
            topics = [{"name": "in", "partitions": [0]}]
            fields = {f"v3_and_below_{field}": value for field, value in (producer | {"topics": topics}).items()}
            assert not await kafka.error(ApiKey.ADD_PARTITIONS_TO_TXN, 3, **fields)
            identity = (producer["producer_id"], producer["producer_epoch"], 0)
            records = batch(1, value=name.encode(), producer=identity, transactional=True)
            assert not await kafka.produce("in", records, transactional_id=name)
            await kinesis.put("in", b"behind")
            assert await kinesis.values(iterator) == visible
            latest = await kinesis.iterator("in", "LATEST")
            assert not await kafka.error(ApiKey.END_TXN, **producer, committed=commits)
            added = [b"committed", b"behind"] if commits else [b"behind"]
            visible += added
            assert await kinesis.values(iterator, Limit=1) == visible
            assert await kinesis.values(latest) == added


async def test_an_iterator_continues_at_the_oldest_record_that_retention_has_kept():
    async with kinesis_world() as (kinesis, kafka):
        await kafka.stream.change("in", retention=5)
        iterator = await kinesis.iterator("in")
        await kinesis.put("in", b"expires")
        await kafka.world.advance_time(10)
        await kinesis.put("in", b"kept")
        await kafka.world.advance_time(1)
        assert await kinesis.values(iterator) == await kinesis.values(await kinesis.iterator("in")) == [b"kept"]


async def test_iterators_and_retries_work_on_another_node_after_a_failover():
    async with ClusterWorld(nodes=3, shards=1) as world, world.client() as client, world.client() as other_client:
        first, second = Kinesis(client), Kinesis(other_client)
        await first.call("CreateStream", StreamName="s", ShardCount=1)
        numbers = await first.put("s", b"1", b"2", invocation="call")
        response = await first.call("GetRecords", ShardIterator=await first.iterator("s"), Limit=1)
        await world.crash((await world.wait_for_leader()).config.node)
        assert await second.put("s", b"1", b"2", invocation="call") == numbers
        await second.put("s", b"3")
        assert await second.values(response["NextShardIterator"]) == [b"2", b"3"]


async def test_a_put_keeps_the_size_limit_of_its_topic():
    async with kinesis_world() as (kinesis, kafka):
        assert not await kafka.alter("in", "max.message.bytes", "150")
        refusal = await kinesis.refusal("PutRecords", StreamName="in", Records=[record(b"small"), record(bytes(100))])
        assert refusal.startswith("InvalidArgumentException") and "record 2" in refusal and "bytes=150" in refusal
        await kinesis.put("in", *[bytes(50)] * 3)
        assert await kinesis.values(await kinesis.iterator("in")) == [bytes(50)] * 3
