"""What only Kafka's protocol has: members of groups, topic configs, and its own ways to produce and to fetch.

Requests are sent one by one, because a Kafka client retries and commits by its own timers. Transactions are in the
table of producers.
"""

import asyncio
from datetime import timedelta
from types import MappingProxyType
from typing import Any

from kio.schema.errors import ErrorCode

from tenfold.chaos.selftest.sequences.dice import FLAG, Maybe, expand, payload
from tenfold.chaos.selftest.sequences.replies import Failed
from tenfold.chaos.selftest.sequences.table import Role, operation
from tenfold.chaos.selftest.services.stream.low_level import COUNT, REMEMBERED_BATCHES, VALUE, TopicTable, moment
from tenfold.cluster.formats.record_batches import pack, split, unpack
from tenfold.cluster.limits import MIB
from tenfold.cluster.security.addresses import split_address
from tenfold.extensions.kafka.checks.kafka.protocol import (
    Response,
    decode_response,
    encode_request,
    error_codes,
)

Api = tuple[int, int]
"""The key of an API, and the version that is used."""
PRODUCE = 0, 8
FETCH = 1, 11
LIST_OFFSETS = 2, 7
METADATA = 3, 8
OFFSET_COMMIT = 8, 7
OFFSET_FETCH = 9, 5
FIND_COORDINATOR = 10, 2
JOIN_GROUP = 11, 3
HEARTBEAT = 12, 2
LEAVE_GROUP = 13, 2
SYNC_GROUP = 14, 2
DESCRIBE_GROUPS = 15, 2
DELETE_RECORDS = 21, 1
INIT_PRODUCER_ID = 22, 1
DESCRIBE_CONFIGS = 32, 2
DELETE_GROUPS = 42, 1
INCREMENTAL_ALTER_CONFIGS = 44, 0

LENGTH_BYTES = 4
TOPIC_RESOURCE = 2
TIMEOUT = timedelta(seconds=10)
SESSION_TIMEOUT = timedelta(minutes=20)
SPECIAL_TIMES = (-1, -2, -3)
"""They ask for the end, the start, and the highest timestamp."""
CONFIGS = (["retention.ms", "900000000"], ["segment.bytes", "2000000"], ["min.compaction.lag.ms", "5"])


class KafkaTopics(TopicTable):
    """A topic of one partition, with an idempotent producer and a group of at most one member."""

    name = "kafka"
    sequences = 8
    uses_native_requests = False
    normalisers = MappingProxyType(
        {
            **TopicTable.normalisers,
            "member_id": bool,  # It is random.
            "leader_epoch": None,  # It is the term of Raft.
        }
    )

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._member: dict[str, Any] = {}
        self._producer_id = -1
        self._next_sequence = 0
        self._exists = False

    async def _call(self, api: Api, broker: Response = None, /, **fields: Any) -> Response:
        """Ask a broker, or any. Raises Failed for an error after which a client would retry."""
        if api not in (METADATA, FIND_COORDINATOR):  # No client library sends single requests, so this is a comment.
            self.calls.add_call(f"# Kafka request with API key {api[0]} ", (), fields, set_up=())
        bootstrap = self.side.variables["KAFKA_BOOTSTRAP_SERVERS"].split(",")[0]
        host, port = split_address(bootstrap) if broker is None else (broker.host, broker.port)
        reader, writer = await asyncio.open_connection(host, port)
        try:
            frame = encode_request(*api, fields)
            writer.write(len(frame).to_bytes(LENGTH_BYTES) + frame)
            length = await reader.readexactly(LENGTH_BYTES)
            response = decode_response(*api, length + await reader.readexactly(int.from_bytes(length)))
        except asyncio.IncompleteReadError:
            raise Failed("the broker closed the connection") from None
        finally:
            writer.close()
        for error in ErrorCode:
            if error.retriable and error in error_codes(response):
                raise Failed(f"the broker answered {error.name}")
        return response

    async def _call_leader(self, api: Api, /, **fields: Any) -> Response:
        metadata = await self._call(METADATA, topics=[{"name": self.topic}], allow_auto_topic_creation=False)
        leader = metadata.topics[0].partitions[0].leader_id
        return await self._call(api, next((one for one in metadata.brokers if one.node_id == leader), None), **fields)

    async def _call_coordinator(self, api: Api, /, **fields: Any) -> Response:
        coordinator = await self._call(FIND_COORDINATOR, key=self.group)
        return await self._call(api, coordinator, group_id=self.group, **self._member, **fields)

    def _partition(self, **fields: Any) -> list[dict[str, Any]]:
        return [{"name": self.topic, "topic": self.topic, "partitions": [fields]}]

    def _resource(self, **fields: Any) -> list[dict[str, Any]]:
        return [{"resource_type": TOPIC_RESOURCE, "resource_name": self.topic, **fields}]

    async def contents(self) -> dict[str, object]:
        if not self._exists:
            return {}
        configs = self._resource(configuration_keys=[name for name, _ in CONFIGS])
        topics = [{"name": self.topic, "partition_indexes": [0]}]
        (group,) = (await self._call_coordinator(DESCRIBE_GROUPS, groups=[self.group])).groups
        return await super().contents() | {
            "configs": await self._call(DESCRIBE_CONFIGS, resources=configs),
            "committed": await self._call_coordinator(OFFSET_FETCH, topics=topics),
            "members": group.members,
            "heartbeat": self._member and await self._call_coordinator(HEARTBEAT),
        }

    async def remove(self) -> None:
        await self.leave(deletes_group=True)
        await super().remove()

    @operation(Role.CHANGES, 0.1)
    async def create(self) -> None:
        await self.client.stream.create(self.topic)
        self._exists = True
        self._producer_id = (await self._call(INIT_PRODUCER_ID, transaction_timeout=TIMEOUT)).producer_id

    @operation(Role.FILLS, 8, value=VALUE, count=(1, 1, 3), time=moment, codec=Maybe([1, 2, 3, 4]))
    async def produce(self, value: str, count: int, time: int, **options: Any) -> object:
        records = [(1000 * time, b"key", expand(value), ())] * count
        batch = pack(records, producer=(self._producer_id, 0, self._next_sequence), **options)
        self._next_sequence += count
        data = [{"name": self.topic, "partition_data": [{"records": batch}]}]

        async def produce() -> object:
            response = await self._call_leader(PRODUCE, acks=-1, timeout=TIMEOUT, topic_data=data)
            base_offset = response.responses[0].partition_responses[0].base_offset
            return {"error_codes": error_codes(response), "base_offset": base_offset}

        del self.retries[: 1 - REMEMBERED_BATCHES]
        return await self.idempotent(produce)

    @operation(Role.READS, 2, offset=(0, 1, 3, 9), isolation_level=(0, 1))
    async def fetch(self, offset: int, **fields: Any) -> object:
        topics = self._partition(fetch_offset=offset, partition_max_bytes=MIB)
        (part,) = (await self._call_leader(FETCH, topics=topics, **fields)).responses[0].partitions
        records = [record for batch in split(part.records or b"") for record in unpack(batch)]
        fields = {name: getattr(part, name) for name in ("error_code", "log_start_offset", "high_watermark")}
        return fields | {"records": records}

    @operation(Role.READS, 2, time_ms=lambda dice: dice.choice((*SPECIAL_TIMES, 1000 * moment(dice))))
    async def list_offsets(self, time_ms: int) -> object:
        return await self._call_leader(LIST_OFFSETS, replica_id=-1, topics=self._partition(timestamp=time_ms))

    @operation(Role.DRAINS, 2, offset=(-1, -1, 1, 3))
    async def delete_records(self, offset: int) -> object:
        response = await self._call_leader(DELETE_RECORDS, timeout=TIMEOUT, topics=self._partition(offset=offset))
        return {"response": response, "deleted": await self._await_deletion(0)}

    @operation(Role.CHANGES, config=CONFIGS, is_reset=FLAG)
    async def alter_config(self, config: list[str], is_reset: bool = False) -> object:
        change = {"name": config[0], "value": config[1], "config_operation": int(is_reset)}
        return await self._call(INCREMENTAL_ALTER_CONFIGS, resources=self._resource(configs=[change]))

    @operation(Role.CHANGES, 3, offset=COUNT, metadata=payload(100))
    async def commit(self, offset: int, metadata: str) -> object:
        topics = self._partition(committed_offset=offset, committed_metadata=metadata, committed_leader_epoch=offset)
        generation = self._member.get("generation_id", -1)
        return await self._call_coordinator(OFFSET_COMMIT, generation_id_or_member_epoch=generation, topics=topics)

    @operation(Role.CHANGES, 3, assignment=VALUE)
    async def join(self, assignment: str) -> object:
        protocol = {"protocol_type": "workers", "protocols": [{"name": "only", "metadata": assignment.encode()}]}
        joined = await self._call_coordinator(
            JOIN_GROUP, session_timeout=SESSION_TIMEOUT, rebalance_timeout=SESSION_TIMEOUT, **protocol
        )
        is_newer = joined.generation_id > self._member.get("generation_id", 0)
        self._member = {"member_id": joined.member_id, "generation_id": joined.generation_id}
        assignments = [{"member_id": joined.member_id, "assignment": expand(assignment)}]
        synced = await self._call_coordinator(SYNC_GROUP, assignments=assignments)
        if synced.error_code:
            raise Failed(f"the rebalance ended with {synced.error_code.name}")  # A failover can interrupt it.
        return {"is_newer": is_newer, "synced": synced}

    @operation(Role.DRAINS, deletes_group=FLAG)
    async def leave(self, deletes_group: bool = False) -> object:
        left = self._member and await self._call_coordinator(LEAVE_GROUP)
        self._member = {}
        deleted = deletes_group and await self._call_coordinator(DELETE_GROUPS, groups_names=[self.group])
        return {"left": left, "deleted": deleted}


TABLES = (KafkaTopics,)
