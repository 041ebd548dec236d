"""A Kafka endpoint on an in-process cluster in virtual time. Requests and responses pass through the wire format."""

from contextlib import asynccontextmanager
from datetime import timedelta
from types import SimpleNamespace

from tenfold.cluster.formats.record_batches import HEADER, _encode_batch, pack, read_header
from tenfold.extensions.kafka.checks.kafka.protocol import decode_response, encode_request, error_codes
from tenfold.extensions.kafka.protocols.kafka.api import Caller
from tenfold.extensions.kafka.protocols.kafka.broker import Broker
from tenfold.extensions.kafka.protocols.kafka.endpoint import build_apis
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.extensions.kafka.protocols.kafka.server import KafkaServer
from tenfold.node.engines.stream.group_coordinator import GroupCoordinator
from tests.node.cluster_world import ClusterWorld

SECOND = timedelta(seconds=1)
SUBSCRIPTION = b"\0\0\0\0\0\1\0\2in\xff\xff\xff\xff"
"""A subscription to the topic `in`."""


class Kafka:
    """The Kafka handlers of one node, with helpers that send requests to them."""

    def __init__(self, world, client, node):
        async def get_client():
            return client

        self.world = world
        self.client = client
        self.stream = client.stream
        endpoints = SimpleNamespace(node=node, port=lambda *_: 9092, serving_peers=list, client=get_client)
        endpoints.detours = SimpleNamespace(nodes=list)
        endpoints.security = SimpleNamespace(is_local_cluster=True)
        endpoints.release = SimpleNamespace(is_replaced=False)
        self.broker = Broker(endpoints, client.stream)
        self.coordinator = GroupCoordinator(self.broker)
        self.apis = build_apis(self.broker, self.coordinator)
        self.server = KafkaServer(self.apis)
        self.caller = Caller(local_host="127.0.0.1", peer_host="127.0.0.9")

    async def call(self, key, version=None, /, **fields):
        """Send a request, by default in the newest version that names topics."""
        version = self.apis[key].newest if version is None else version
        frame = await self.server.respond(encode_request(key, version, fields), self.caller)
        if frame is None:
            raise ConnectionError("the broker has closed the connection")
        return decode_response(key, version, frame)

    async def error(self, key, version=None, /, **fields):
        """Return the first error of the response, or 0."""
        return first_error(await self.call(key, version, **fields))

    async def create(self, name, configs=None, validate_only=False, **fields):
        topic = {"name": name, "num_partitions": 1, "replication_factor": -1, "configs": pairs(configs or {})}
        return (await self.call(ApiKey.CREATE_TOPICS, topics=[topic | fields], validate_only=validate_only)).topics[0]

    async def alter(self, topic, name, value, operation=0):
        change = {"name": name, "value": value, "config_operation": operation}
        return await self.error(
            ApiKey.INCREMENTAL_ALTER_CONFIGS,
            resources=[{"resource_type": 2, "resource_name": topic, "configs": [change]}],
        )

    async def configs(self, name, resource_type=2):
        resource = {"resource_type": resource_type, "resource_name": name}
        return {
            row.name: row.value
            for row in (await self.call(ApiKey.DESCRIBE_CONFIGS, resources=[resource])).results[0].configs
        }

    async def produce(self, topic, batch, partition=0, version=None, **fields):
        data = [{"name": topic, "partition_data": [{"index": partition, "records": batch}]}]
        return await self.error(ApiKey.PRODUCE, version, **{"acks": -1, "timeout": SECOND, "topic_data": data} | fields)

    async def list_offset(self, topic, timestamp, version=None, **fields):
        topics = [{"name": topic, "partitions": [{"timestamp": timestamp}]}]
        (row,) = (await self.call(ApiKey.LIST_OFFSETS, version, topics=topics, **fields)).topics[0].partitions
        return row.error_code or (row.offset, row.timestamp)

    async def join(self, group="g", sync=True, **fields):
        """Join a group and return the fields by which requests name the new member."""
        protocols = [{"name": "range", "metadata": SUBSCRIPTION}]
        request = {"session_timeout": 6 * SECOND, "rebalance_timeout": SECOND, "protocol_type": "consumer"} | fields
        joined = await self.call(ApiKey.JOIN_GROUP, group_id=group, protocols=protocols, **request)
        assert not joined.error_code
        member = {"group_id": group, "member_id": joined.member_id, "generation_id": joined.generation_id}
        member["group_instance_id"] = fields.get("group_instance_id")
        assert not sync or not await self.error(ApiKey.SYNC_GROUP, **member)
        return member

    async def commit(self, offset, member=None, **row):
        member = member or {"group_id": "g"}
        generation = member.get("generation_id", -1)
        return await self.error(
            ApiKey.OFFSET_COMMIT, **member, generation_id_or_member_epoch=generation, topics=offsets(offset, **row)
        )

    async def committed(self, **fields):
        """Return the row of OffsetFetch for the group `g` and the topic `in`."""
        group = {"group_id": "g", "topics": [{"name": "in", "partition_indexes": [0]}]}
        response = await self.call(ApiKey.OFFSET_FETCH, groups=[group], **fields)
        return response.groups[0].topics[0].partitions[0]

    async def begin(self, name, group="g"):
        """Begin a transaction that includes a group, and return the fields by which requests name its producer."""
        response = await self.call(ApiKey.INIT_PRODUCER_ID, transactional_id=name, transaction_timeout=60 * SECOND)
        producer = {
            "transactional_id": name,
            "producer_id": response.producer_id,
            "producer_epoch": response.producer_epoch,
        }
        assert not await self.error(ApiKey.ADD_OFFSETS_TO_TXN, **producer, group_id=group)
        return producer

    async def add_partition(self, producer, version=None):
        """Add the partition of the topic `in` to the producer's transaction."""
        fields = {f"v3_and_below_{name}": value for name, value in producer.items()}
        topics = [{"name": "in", "partitions": [0]}]
        return await self.error(ApiKey.ADD_PARTITIONS_TO_TXN, version, **fields, v3_and_below_topics=topics)

    async def produce_as(self, producer, sequence=0, version=None, transactional=True):
        numbers = (producer["producer_id"], producer["producer_epoch"], sequence)
        records = batch(1000, producer=numbers, transactional=transactional)
        return await self.produce("in", records, version=version, transactional_id=producer["transactional_id"])


def first_error(response):
    return next(filter(None, error_codes(response)), 0)


def pairs(configs):
    return [{"name": name, "value": value} for name, value in configs.items()]


def offsets(offset, topic="in", **row):
    return [{"name": topic, "partitions": [{"committed_offset": offset} | row]}]


def batch(*times, key=b"k", value=b"v", **options):
    return pack([(time_ms, key, value, ()) for time_ms in times], **options)


def with_header(data, **changes):
    """Return a batch with other fields in its header, and a valid checksum."""
    return _encode_batch(read_header(data)._replace(**changes), data[HEADER.size :])


@asynccontextmanager
async def kafka_world():
    """One node with one shard and the topic `in`."""
    async with ClusterWorld(nodes=1, shards=1) as world, world.client() as client:
        await client.stream.create("in")
        kafka = Kafka(world, client, await world.wait_for_leader())
        try:
            yield kafka
        finally:
            kafka.coordinator.close()
