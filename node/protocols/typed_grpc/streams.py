"""The gRPC service `Streams` of proto/api.proto, which serves partitioned logs that are also Kafka topics.

Each function implements the method of the same name by calling the Python client.
"""

from tenfold.client.client import Client
from tenfold.client.stream.topics import BEYOND_END, GroupStoreClient
from tenfold.cluster.errors import invalid
from tenfold.cluster.validation import require_in_range
from tenfold.node.engines.stream.keys import NAME_BYTES_MAX, is_valid_name
from tenfold.node.protocols.typed_grpc.conversions import seconds
from tenfold.proto.gen import api_pb2 as api
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupPart
from tenfold.proto.gen.stream_pb2 import StreamQuery


async def create_topic(client: Client, request: api.CreateTopicRequest) -> api.CreateTopicResponse:
    """Create a topic. A `partitions` of 0 means one partition, and a `retention_ms` of 0 sets no limit."""
    await client.stream.create(
        request.topic,
        partitions=request.partitions or 1,
        retention=seconds("retention_ms", request.retention_ms),
        compacted=request.compacted,
        exist_ok=False,
    )
    return api.CreateTopicResponse()


async def delete_topic(client: Client, request: api.DeleteTopicRequest) -> api.DeleteTopicResponse:
    await client.stream.drop(request.topic)
    return api.DeleteTopicResponse()


async def describe_topic(client: Client, request: api.DescribeTopicRequest) -> api.DescribeTopicResponse:
    """Return each partition's first offset, and the offset that its next record will get."""
    response = api.DescribeTopicResponse()
    for state in await client.stream.describe(request.topic):
        response.partitions.add(partition=state.partition, start_offset=state.start, end_offset=state.end)
    return response


async def produce(client: Client, request: api.ProduceRequest) -> api.ProduceResponse:
    """Append one record, and return its partition and offset. A key or value that is not set is stored as null."""
    position = await client.stream.produce(
        request.topic,
        request.value if request.HasField("value") else None,
        key=request.key if request.HasField("key") else None,
        headers=[(header.name, header.value if header.HasField("value") else None) for header in request.headers],
        partition=request.partition if request.HasField("partition") else None,
    )
    return api.ProduceResponse(partition=position.partition, offset=position.offset)


async def fetch(client: Client, request: api.FetchRequest) -> api.FetchResponse:
    """Return a page of a partition's records from `offset` on, and the offset at which to continue.

    If there is no record yet, the call waits up to `wait_ms` for one.
    """
    records, next_offset = await client.stream.read_page(
        request.topic, request.partition, request.offset, wait=seconds("wait_ms", request.wait_ms)
    )
    response = api.FetchResponse(next_offset=next_offset)
    add_record = response.records.add
    for _, _, offset, time_ms, key, value, headers in records:
        message = add_record()  # Hot path: setting fields is faster than passing them as keywords.
        message.offset = offset
        message.time_ms = time_ms
        if key is not None:
            message.key = key
        if value is not None:
            message.value = value
        for header_name, header_value in headers:
            message.headers.add(name=header_name, value=header_value)
    return response


async def commit_offset(client: Client, request: api.CommitOffsetRequest) -> api.CommitOffsetResponse:
    """Store the offset at which a group continues in a partition.

    An offset beyond the partition's end is refused, because the group would skip records that are not written yet.
    As in Kafka, so is any commit while the group has members.
    """
    stream = client.stream
    topic = request.topic
    group = _group_name(request.group)
    partition = require_in_range("partition", request.partition, 0, await _partition_count(client, topic) - 1)
    bounds = await stream._reader.query_partition(StreamQuery(topic=topic, partition=partition, offset=BEYOND_END))
    offset = require_in_range("offset", request.offset, 0, bounds.end)
    part = GroupPart(topic=topic, partition=partition, offset=offset)
    await GroupStoreClient(client.txn).do(group, kind=GroupOp.SET_OFFSETS, parts=[part])
    return api.CommitOffsetResponse()


async def fetch_offsets(client: Client, request: api.FetchOffsetsRequest) -> api.FetchOffsetsResponse:
    """Return a group's committed offsets in a topic, which must exist."""
    group = _group_name(request.group)
    await client.stream._topics.get_catalog_entry(request.topic)
    response = api.FetchOffsetsResponse()
    for row in sorted(await client.stream.offsets(group), key=lambda row: row.partition):
        if row.topic == request.topic and row.offset >= 0:  # A Kafka client can commit -1, which stands for none.
            response.offsets.add(partition=row.partition, offset=row.offset)
    return response


async def _partition_count(client: Client, topic: str) -> int:
    """Return the number of a topic's partitions, which the catalog keeps in `partition`. Raises NotFound."""
    return (await client.stream._topics.get_catalog_entry(topic)).partition


def _group_name(group: str) -> str:
    if not is_valid_name(group):
        raise invalid("group", f"{len(group.encode())} bytes, must be 1 to {NAME_BYTES_MAX} without NUL bytes")
    return group
