"""Kinesis through boto3: waiters, paginators, puts by hash key range, and every iterator type."""

from hashlib import md5

import boto3
import pytest
from botocore.exceptions import ClientError

kinesis = boto3.client("kinesis")
STREAM = {"StreamName": "rides"}
WAIT = {"WaiterConfig": {"Delay": 1}}
RIDES = [{"PartitionKey": f"driver {number % 7}", "Data": b"ride %d" % number} for number in range(40)]


def list_shards():
    pages = kinesis.get_paginator("list_shards").paginate(**STREAM, PaginationConfig={"PageSize": 2})
    return [shard for page in pages for shard in page["Shards"]]


def shard_for(partition_key, shards):
    hash_key = int(md5(partition_key.encode()).hexdigest(), 16)
    (shard_id,) = (
        shard["ShardId"]
        for shard in shards
        if int(shard["HashKeyRange"]["StartingHashKey"]) <= hash_key <= int(shard["HashKeyRange"]["EndingHashKey"])
    )
    return shard_id


def iterator(shard_id, iterator_type, **position):
    response = kinesis.get_shard_iterator(**STREAM, ShardId=shard_id, ShardIteratorType=iterator_type, **position)
    return response["ShardIterator"]


def read_all(shard_iterator):
    records = []
    while True:
        response = kinesis.get_records(ShardIterator=shard_iterator, Limit=10)
        records += response["Records"]
        shard_iterator = response["NextShardIterator"]
        if not response["MillisBehindLatest"]:
            return records


def check_rides_are_in_their_shards():
    shards = list_shards()
    assert len(shards) == 3
    for shard in shards:
        expected = [ride["Data"] for ride in RIDES if shard_for(ride["PartitionKey"], shards) == shard["ShardId"]]
        assert [record["Data"] for record in read_all(iterator(shard["ShardId"], "TRIM_HORIZON"))] == expected


def before():
    kinesis.create_stream(**STREAM, ShardCount=3, Tags={"team": "dispatch"})
    kinesis.get_waiter("stream_exists").wait(**STREAM, **WAIT)
    kinesis.increase_stream_retention_period(**STREAM, RetentionPeriodHours=48)
    assert kinesis.put_records(**STREAM, Records=RIDES)["FailedRecordCount"] == 0
    check_rides_are_in_their_shards()
    with pytest.raises(ClientError, match="NewStartingHashKey 1 must be greater"):
        kinesis.split_shard(**STREAM, ShardToSplit="shardId-000000000000", NewStartingHashKey="1")
    # Another stream keeps an iterator for the next process.
    kinesis.create_stream(StreamName="checkpoints", ShardCount=1)
    latest = iterator(shard_for("driver 1", list_shards()), "LATEST")
    kinesis.put_record(StreamName="checkpoints", PartitionKey="reader", Data=latest)


def after():
    summary = kinesis.describe_stream_summary(**STREAM)["StreamDescriptionSummary"]
    by_arn = {"StreamARN": summary["StreamARN"]}
    assert (summary["OpenShardCount"], summary["RetentionPeriodHours"]) == (3, 48)
    assert kinesis.list_tags_for_stream(**by_arn)["Tags"] == [{"Key": "team", "Value": "dispatch"}]
    check_rides_are_in_their_shards()

    first, second = (kinesis.put_record(**by_arn, PartitionKey="driver 1", Data=data) for data in (b"late", b"later"))
    checkpoints = kinesis.get_shard_iterator(
        StreamName="checkpoints", ShardId="shardId-000000000000", ShardIteratorType="TRIM_HORIZON"
    )
    (checkpoint,) = read_all(checkpoints["ShardIterator"])
    records = read_all(checkpoint["Data"].decode())
    assert [record["SequenceNumber"] for record in records] == [first["SequenceNumber"], second["SequenceNumber"]]
    shard_id = first["ShardId"]
    position = {"StartingSequenceNumber": first["SequenceNumber"]}
    assert read_all(iterator(shard_id, "AT_SEQUENCE_NUMBER", **position)) == records
    assert read_all(iterator(shard_id, "AFTER_SEQUENCE_NUMBER", **position)) == records[1:]
    arrived_at = records[0]["ApproximateArrivalTimestamp"]
    assert read_all(iterator(shard_id, "AT_TIMESTAMP", Timestamp=arrived_at))[-2:] == records

    kinesis.delete_stream(**by_arn)
    kinesis.get_waiter("stream_not_exists").wait(**STREAM, **WAIT)
    pages = kinesis.get_paginator("list_streams").paginate(PaginationConfig={"PageSize": 1})
    assert {"checkpoints", "rides"} & {name for page in pages for name in page["StreamNames"]} == {"checkpoints"}
