"""The Metadata API, from which clients learn the brokers, the topics and the leader of each partition."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set

from kio.schema.errors import ErrorCode
from kio.schema.metadata.v8.request import MetadataRequest
from kio.schema.metadata.v8.response import (
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from kio.schema.types import BrokerId, TopicName
from kio.static.primitive import i32

from tenfold.cluster.access.grants import Right
from tenfold.cluster.formats.record_batches import TOPIC_NAME, partition_name
from tenfold.node.protocols.kafka.acls import CLUSTER_OPERATIONS, TOPIC_OPERATIONS, authorized_operations
from tenfold.node.protocols.kafka.api import Caller
from tenfold.node.protocols.kafka.broker import NO_BROKER, Broker, broker_id
from tenfold.node.protocols.kafka.errors import KafkaError
from tenfold.node.protocols.kafka.messages import NO_THROTTLE
from tenfold.node.protocols.kafka.topics import find_colliding_topic

TOPIC_REFUSED = ErrorCode.topic_authorization_failed


class MetadataHandler:
    """Describes the cluster. Any node can do that."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._stream = broker.stream

    async def metadata(self, request: MetadataRequest, caller: Caller) -> MetadataResponse:
        """Describe the requested topics or all topics. Missing ones are created, unless the client forbids that."""
        partition_counts = {topic.topic: topic.partitions for topic in await self._stream.list()}
        wants_all = request.topics is None or (request.__version__ == 0 and not request.topics)
        names: list[str] = list(partition_counts) if wants_all else [topic.name for topic in request.topics or ()]
        may_create = getattr(request, "allow_auto_topic_creation", True)
        errors = dict.fromkeys((name for name in names if not caller.may(Right.READ, name)), TOPIC_REFUSED)
        partition_counts = {name: count for name, count in partition_counts.items() if name not in errors}
        if wants_all:
            names = list(partition_counts)
        for name in dict.fromkeys(names).keys() - errors.keys() - partition_counts.keys():
            if not caller.may(Right.ADMIN, name):  # It must not be created.
                errors[name] = ErrorCode.unknown_topic_or_partition
        allowed = [name for name in names if name not in errors]
        errors |= await self._create_missing_topics(allowed, partition_counts, may_create=may_create)
        keys = {name: [partition_name(name, index) for index in range(partition_counts.get(name, 0))] for name in names}
        leaders = await self._broker.leaders(key for topic_keys in keys.values() for key in topic_keys)
        brokers = self._broker.live_brokers(caller.local_host)
        live_ids = {broker.node_id for broker in brokers}
        wants_topic_operations = getattr(request, "include_topic_authorized_operations", False)
        wants_cluster_operations = getattr(request, "include_cluster_authorized_operations", False)
        topics = [
            MetadataResponseTopic(
                name=TopicName(name),
                error_code=errors.get(name, ErrorCode.none),
                partitions=tuple(
                    self._describe_partition(index, key, leaders, live_ids) for index, key in enumerate(topic_keys)
                ),
                topic_authorized_operations=authorized_operations(TOPIC_OPERATIONS, requested=wants_topic_operations),
            )
            for name, topic_keys in keys.items()
        ]
        return MetadataResponse(
            throttle_time=NO_THROTTLE,
            brokers=tuple(MetadataResponseBroker(node_id=node, host=host, port=port) for node, host, port in brokers),
            cluster_id=self._broker.cluster_id,
            controller_id=broker_id(self._broker.node_name),  # every node accepts admin requests
            topics=tuple(topics),
            cluster_authorized_operations=authorized_operations(CLUSTER_OPERATIONS, requested=wants_cluster_operations),
        )

    async def _create_missing_topics(
        self, names: Sequence[str], partition_counts: dict[str, int], *, may_create: bool
    ) -> dict[str, ErrorCode]:
        """Create the topics that are not in `partition_counts`, if allowed, and add them there.

        Return the error of each topic that is still missing.
        """
        errors = {}
        for name in dict.fromkeys(names):
            if name in partition_counts:
                continue
            if not TOPIC_NAME.match(name) or (may_create and find_colliding_topic(name, partition_counts)):
                errors[name] = ErrorCode.invalid_topic_exception
                continue
            if may_create:
                # The count is None if another client has just created the topic.
                created_count = await self._stream.create_if_absent(name, partitions=1)
                partition_counts[name] = created_count or await self._stream.partition_count(name) or 0
            if not partition_counts.get(name):
                errors[name] = ErrorCode.unknown_topic_or_partition
        return errors

    def _describe_partition(
        self, partition: int, key: bytes, leaders: Mapping[int, BrokerId], live_ids: Set[BrokerId]
    ) -> MetadataResponsePartition:
        """Describe a partition. Its leader epoch is the Raft term, and every live replica counts as in sync."""
        local_replica = self._broker.local_replica(key)
        replica_ids = self._broker.replica_ids(key)
        leader = leaders[self._broker.shard_of(key)]
        return MetadataResponsePartition(
            partition_index=i32(partition),
            error_code=ErrorCode.leader_not_available if leader == NO_BROKER else ErrorCode.none,
            leader_id=leader,
            leader_epoch=i32(-1 if local_replica is None else local_replica.core.term),
            replica_nodes=tuple(replica_ids),
            isr_nodes=tuple(node for node in replica_ids if node in live_ids),
            offline_replicas=tuple(node for node in replica_ids if node not in live_ids),
        )


def metadata_error(request: MetadataRequest, error: KafkaError) -> MetadataResponse:
    """Report an error for each requested topic."""
    topics = [
        MetadataResponseTopic(name=topic.name, error_code=error.code, partitions=()) for topic in request.topics or ()
    ]
    return MetadataResponse(throttle_time=NO_THROTTLE, brokers=(), topics=tuple(topics))
