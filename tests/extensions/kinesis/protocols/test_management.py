"""Streams, their settings and tags, and the comparison with botocore's service model."""

import asyncio

import pytest
from msgspec.structs import replace

from tenfold.client.stream.topics import Topics
from tenfold.extensions.aws.protocols.aws import shapes
from tenfold.extensions.kinesis.protocols.kinesis.shapes import ADVICE_FOR_UNSUPPORTED, SHAPES
from tenfold.extensions.kinesis.protocols.kinesis.tokens import NextToken, decode_token
from tenfold.proto.gen.stream_pb2 import StreamOp
from tests.extensions.aws.protocols.service_models import model, replace_at, sample, walk_model, walk_request
from tests.extensions.kinesis.protocols.kinesis_world import ARN_PREFIX, FIRST_SHARD, kinesis_world, record

pytestmark = pytest.mark.virtual_time


def shard_numbers(shards):
    return [int(shard["ShardId"].removeprefix("shardId-")) for shard in shards]


async def test_a_stream_is_created_once_and_only_a_retry_of_that_call_succeeds():
    async with kinesis_world() as (kinesis, _):
        for _ in range(2):
            await kinesis.call("CreateStream", "first call", StreamName="s")
        status, body = await kinesis.send("CreateStream", {"StreamName": "s"}, "second call")
        assert (status, body["__type"]) == (400, "ResourceInUseException")
        assert "ResourceInUseException" in await kinesis.refusal("CreateStream", StreamName="in")
        provisioned = {"StreamModeDetails": {"StreamMode": "PROVISIONED"}}
        assert "requires ShardCount" in await kinesis.refusal("CreateStream", StreamName="t", **provisioned)
        summary = await kinesis.summary("s")
        assert (summary["OpenShardCount"], summary["StreamModeDetails"]["StreamMode"]) == (4, "ON_DEMAND")
        await kinesis.call("UpdateStreamMode", StreamARN=summary["StreamARN"], **provisioned)
        assert await kinesis.summary("s") == summary | provisioned
        assert (await kinesis.call("DescribeLimits"))["OpenShardCount"] == 5


async def test_a_request_identifies_exactly_one_stream_of_this_account():
    async with kinesis_world() as (kinesis, _):
        for request, expected in [
            ({}, "InvalidArgumentException"),
            ({"StreamName": "other", "StreamARN": ARN_PREFIX + "in"}, "more than one stream"),
            ({"StreamARN": ARN_PREFIX + "in/consumer/c:1"}, "is not of the form"),
            ({"StreamARN": ARN_PREFIX.replace("000:", "001:") + "in"}, "ResourceNotFoundException"),
            ({"StreamName": "i"}, "ResourceNotFoundException"),
            ({"StreamName": ".."}, "ResourceNotFoundException"),
        ]:
            assert expected in await kinesis.refusal("DeleteStream", **request)
        await kinesis.call("DeleteStream", StreamName="in", StreamARN=ARN_PREFIX + "in")
        assert (await kinesis.call("ListStreams"))["StreamNames"] == []


async def test_streams_and_shards_are_listed_in_pages():
    async with kinesis_world() as (kinesis, kafka):
        await kinesis.call("CreateStream", StreamName="s", ShardCount=5)
        await kafka.stream.create("x" * 129)
        first = await kinesis.call("ListStreams", Limit=1)
        for position in ({"NextToken": first["NextToken"]}, {"ExclusiveStartStreamName": "in"}):
            second = await kinesis.call("ListStreams", **position)
            assert (first["StreamNames"], second["StreamNames"], second["HasMoreStreams"]) == (["in"], ["s"], False)
        request = {"StreamName": "s", "ExclusiveStartShardId": FIRST_SHARD}
        described = (await kinesis.call("DescribeStream", **request, Limit=3))["StreamDescription"]
        assert (shard_numbers(described["Shards"]), described["HasMoreShards"]) == ([1, 2, 3], True)
        page = await kinesis.call("ListShards", **request, MaxResults=2)
        rest = await kinesis.call("ListShards", NextToken=page["NextToken"])
        assert shard_numbers(page["Shards"] + rest["Shards"]) == [1, 2, 3, 4] and "NextToken" not in rest
        after_third = {"Type": "AFTER_SHARD_ID", "ShardId": "shardId-000000000002"}
        created = {"StreamCreationTimestamp": described["StreamCreationTimestamp"]}
        filtered = await kinesis.call("ListShards", StreamName="s", ShardFilter=after_third, **created)
        assert shard_numbers(filtered["Shards"]) == [3, 4]
        assert "ResourceNotFound" in await kinesis.refusal("ListShards", StreamName="s", StreamCreationTimestamp=1)


async def test_the_retention_period_is_the_retention_of_the_topic():
    async with kinesis_world() as (kinesis, kafka):
        increase, decrease = "IncreaseStreamRetentionPeriod", "DecreaseStreamRetentionPeriod"
        await kinesis.call("CreateStream", StreamName="s", ShardCount=1)
        assert (await kafka.configs("s"))["retention.ms"] == str(24 * 3_600_000)
        await kinesis.call(increase, StreamName="s", RetentionPeriodHours=48)
        for operation, hours in ((increase, 47), (increase, 8761), (decrease, 49), (decrease, 23)):
            assert f"({hours} hours)" in await kinesis.refusal(operation, StreamName="s", RetentionPeriodHours=hours)
        await kinesis.call(decrease, StreamName="s", RetentionPeriodHours=30)
        await kinesis.call(increase, StreamName="in", RetentionPeriodHours=8760)  # It keeps its records forever.
        assert [topic.retention for topic in await kafka.stream.list()] == [0, 30 * 3600]
        assert not await kafka.alter("s", "retention.ms", "3600001")
        assert [(await kinesis.summary(name))["RetentionPeriodHours"] for name in ("in", "s")] == [8760, 2]


async def test_tags_survive_concurrent_changes_and_those_of_other_protocols():
    async with kinesis_world() as (kinesis, kafka):
        resource = {"ResourceARN": ARN_PREFIX + "s"}
        await kinesis.call("CreateStream", StreamName="s", ShardCount=1, Tags={"a": "1", "x": "", "y": ""})
        await asyncio.gather(
            kinesis.call("AddTagsToStream", StreamName="s", Tags={"c": "3"}),
            kinesis.call("TagResource", **resource, Tags={"b": "2"}),
            kinesis.call("RemoveTagsFromStream", StreamName="s", TagKeys=["x"]),
            kinesis.call("UntagResource", **resource, TagKeys=["y"]),
            kafka.alter("s", "segment.ms", "1000"),
        )
        await kafka.stream.change("s", partitions=2)
        too_many = {str(number): "" for number in range(48)}
        assert "the limit is 50" in await kinesis.refusal("TagResource", **resource, Tags=too_many)
        tags = [{"Key": key, "Value": value} for key, value in ("a1", "b2", "c3")]
        assert await kinesis.call("ListTagsForResource", **resource) == {"Tags": tags}
        page = await kinesis.call("ListTagsForStream", StreamName="s", ExclusiveStartTagKey="a", Limit=1)
        assert page == {"Tags": tags[1:2], "HasMoreTags": True}
        assert (await kafka.configs("s"))["segment.ms"] == "1000"


async def example_requests(kinesis):
    """Return a valid request for each operation, in an order in which all succeed."""
    stream, resource = {"StreamName": "in"}, {"ResourceARN": ARN_PREFIX + "in"}
    mode = {"StreamModeDetails": {"StreamMode": "PROVISIONED"}}
    await kinesis.put("in", b"data")
    return {
        "DescribeStream": stream | {"Limit": 1},
        "DescribeStreamSummary": {"StreamARN": ARN_PREFIX + "in"},
        "DescribeLimits": {},
        "ListStreams": {"Limit": 1},
        "ListShards": stream | {"ShardFilter": {"Type": "AT_TIMESTAMP", "Timestamp": 1}},
        "DecreaseStreamRetentionPeriod": stream | {"RetentionPeriodHours": 24},
        "IncreaseStreamRetentionPeriod": stream | {"RetentionPeriodHours": 24},
        "UpdateStreamMode": {"StreamARN": ARN_PREFIX + "in"} | mode,
        "AddTagsToStream": stream | {"Tags": {"a": "1"}},
        "TagResource": resource | {"Tags": {"b": "2"}},
        "ListTagsForStream": stream,
        "ListTagsForResource": resource,
        "RemoveTagsFromStream": stream | {"TagKeys": ["a"]},
        "UntagResource": resource | {"TagKeys": ["b"]},
        "PutRecord": stream | record(b"", ExplicitHashKey="1", SequenceNumberForOrdering="1"),
        "PutRecords": stream | {"Records": [record(b"")]},
        "GetShardIterator": stream | {"ShardId": FIRST_SHARD, "ShardIteratorType": "AT_TIMESTAMP", "Timestamp": 1.5},
        "GetRecords": {"ShardIterator": await kinesis.iterator("in"), "Limit": 1},
        "CreateStream": {"StreamName": "new", "ShardCount": 1, "Tags": {"a": "1"}} | mode,
        "SplitShard": {"StreamName": "new", "ShardToSplit": FIRST_SHARD, "NewStartingHashKey": "9"},
        "MergeShards": {"StreamName": "new", "ShardToMerge": "shardId-1", "AdjacentShardToMerge": "shardId-2"},
        "UpdateShardCount": {"StreamName": "new", "TargetShardCount": 2, "ScalingType": "UNIFORM_SCALING"},
        "DeleteStream": stream,
    }


def check_response(value, shape, path):
    """Assert that a response has the members that the model requires, and no others."""
    if shape.type_name == "structure":
        assert set(shape.required_members) <= set(value) <= set(shape.members), path
        for name, member in value.items():
            check_response(member, shape.members[name], f"{path}.{name}")
    elif shape.type_name == "list":
        for element in value:
            check_response(element, shape.member, path)
    else:
        types = {"string": str, "blob": str, "integer": int, "long": int, "boolean": bool, "timestamp": float}
        assert type(value) is types[shape.type_name], path
        assert value in shape.metadata.get("enum", [value]), path


async def test_requests_and_responses_follow_the_model_and_all_else_is_refused_by_name():
    service_model = model("kinesis")
    assert set(ADVICE_FOR_UNSUPPORTED) <= set(service_model.operation_names) - set(SHAPES)
    async with kinesis_world() as (kinesis, _):
        for operation in set(service_model.operation_names) - set(SHAPES):
            assert f"{operation} is not supported" in await kinesis.refusal(operation)
        examples = await example_requests(kinesis)
        assert examples.keys() == SHAPES.keys()
        for operation, request in examples.items():
            operation_model = service_model.operation_model(operation)
            for path, model_shape, our_shape in walk_model(operation_model.input_shape, SHAPES[operation]):
                if our_shape is None or isinstance(our_shape, shapes.Unsupported):
                    (name,) = path
                    assert f"{name} is not" in await kinesis.refusal(
                        operation, **request, **{name: sample(model_shape)}
                    )
                elif isinstance(our_shape, shapes.Structure):
                    assert set(model_shape.required_members) <= set(our_shape.required), path
                    assert set(our_shape.members) <= set(model_shape.members), path
            response = await kinesis.call(operation, **request)
            if operation_model.output_shape is None:
                assert response == {}
            else:
                check_response(response, operation_model.output_shape, operation)


async def test_no_missing_empty_or_mistyped_parameter_causes_a_server_error():
    async with kinesis_world() as (kinesis, _):
        for operation, request in (await example_requests(kinesis)).items():
            for _, steps, _ in walk_request(request, SHAPES[operation]):
                for value in (None, "", [], {}, -1, 2**70, float("nan"), "\ud800", "ü") if steps else ():
                    status, body = await kinesis.send(operation, replace_at(request, steps, lambda _, new=value: new))
                    assert status < 500, (operation, steps, value, body)


async def test_a_position_that_no_response_contained_is_refused():
    async with kinesis_world() as (kinesis, _):
        stream = {"StreamName": "s"}
        await kinesis.call("CreateStream", **stream, ShardCount=2)
        shards_token = (await kinesis.call("ListShards", **stream, MaxResults=1))["NextToken"]
        beyond_last_shard = replace(decode_token(shards_token, NextToken), partition=2).encode()
        (issued,) = await kinesis.put("s", b"first")
        put = stream | record(b"second")
        for operation, name, value, others in [
            ("ListStreams", "NextToken", "junk", {}),
            ("ListStreams", "NextToken", shards_token, {}),
            ("ListShards", "NextToken", (await kinesis.call("ListStreams", Limit=1))["NextToken"], {}),
            ("ListShards", "NextToken", beyond_last_shard, {}),
            ("ListShards", "ExclusiveStartShardId", "1", stream),
            ("DescribeStream", "ExclusiveStartShardId", "shardId-x", stream),
            ("PutRecord", "SequenceNumberForOrdering", str(int(issued) + 1), put),
            ("PutRecord", "SequenceNumberForOrdering", "9" * 56, put),
        ]:
            refusal = await kinesis.refusal(operation, **others, **{name: value})
            assert refusal.startswith("InvalidArgumentException") and name in refusal
        malformed_filter = {"Type": "AFTER_SHARD_ID", "ShardId": "1"}
        assert "ShardId 1" in await kinesis.refusal("ListShards", **stream, ShardFilter=malformed_filter)
        following = await kinesis.call("PutRecord", **put, SequenceNumberForOrdering=issued)
        assert int(following["SequenceNumber"]) == int(issued) + 1


@pytest.mark.parametrize("protocol", ["kinesis", "kafka"])
async def test_a_change_keeps_one_that_the_native_client_makes_meanwhile(monkeypatch, protocol):
    async with kinesis_world() as (kinesis, kafka):
        run = Topics.run

        async def run_after_a_rival(topics, shard, op):
            if op.kind == StreamOp.SET:
                monkeypatch.setattr(Topics, "run", run)
                await kafka.stream.change("in", retention_bytes=5)
            return await run(topics, shard, op)

        monkeypatch.setattr(Topics, "run", run_after_a_rival)
        if protocol == "kinesis":
            await kinesis.call("DecreaseStreamRetentionPeriod", StreamName="in", RetentionPeriodHours=24)
        else:
            await kafka.alter("in", "retention.ms", "86400000")
        assert [(topic.retention, topic.retention_bytes) for topic in await kafka.stream.list("in")] == [(86400, 5)]
