"""The requests on which consumer groups and Kafka's producers are built. They are internal, so they have a twin."""

from collections import Counter
from functools import partial
from types import MappingProxyType
from typing import Any

from tenfold.chaos.selftest.sequences.dice import FLAG, Dice, Maybe, around, expand, payload
from tenfold.chaos.selftest.sequences.table import Role, Table, eventually, operation
from tenfold.client.stream.topics import GroupStoreClient
from tenfold.cluster.formats.record_batches import Record, pack
from tenfold.cluster.limits import MIB
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupPart, GroupQuery, GroupRow, GroupTopic
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamQuery, StreamTransaction

PAST_S = 1_600_000_000
"""The timestamps that steps choose begin here, long before any clock's time."""
PAST_SPAN_S = 1000
KEYS = ("x", "y", "z")
PARTITIONS = (0, 0, 0, 1, 2)
MEMBERS = ("ann", "ann", "bob")
VALUE = payload(128, 4096, 32_768)
COUNT = around(10, 130)
SESSION_MS = 3_600_000
TRANSACTION_TIMEOUT_MS = 900_000
REMEMBERED_BATCHES = 5
"""A partition recognises the retries of this many batches of a producer."""


def moment(dice: Dice) -> int:
    return PAST_S + dice.randrange(PAST_SPAN_S)


class TopicTable(Table):
    """What the tables of streams share. A sequence has one topic and one consumer group."""

    service = "stream"
    opening = ("create",)
    normalisers = MappingProxyType(
        {
            **dict.fromkeys(("leader", "replicas")),  # The twin has other nodes.
            "topic": None,  # It is the same throughout.
            **dict.fromkeys(("number", "epoch")),  # They count the commits of the whole shard.
            "producer": None,  # Other clients also use up producer ids.
        }
    )

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.topic = self.prefix + "topic"
        self.group = self.prefix + "group"

    def forget_metadata(self) -> None:
        self.client.stream._topics.metadata_cache.pop(self.topic, None)

    async def _run_in_partition(self, partition: int, **fields: Any) -> Any:
        op = StreamOp(topic=self.topic, partition=partition, **fields)
        (result,) = await self.client.stream._topics.run(self.client.stream._topics.shard_of(self.topic, partition), op)
        return result

    async def _run_by_name(self, name: str, **fields: Any) -> Any:
        (result,) = await self.client.stream._topics.run(
            self.client.txn.shard_of(name.encode()), StreamOp(name=name, **fields)
        )
        return result

    async def _read_all(self, partition: int) -> list[Record]:
        records: list[Record] = []
        offset = 0
        while True:
            page, next_offset = await self.client.stream.read_page(self.topic, partition, offset)
            records += page
            if next_offset <= offset:
                return records
            offset = next_offset

    async def _await_deletion(self, partition: int) -> bool:
        """Wait until the batches are deleted that were trimmed."""

        async def is_done() -> bool:
            start = (await self._run_in_partition(partition, kind=StreamOp.TRIM)).offset  # It trims nothing.
            query = StreamQuery(topic=self.topic, partition=partition, offset=start, bytes_max=4 * MIB)
            answer = await self.client.stream._reader.query_partition(query)
            return answer.bytes <= len(answer.data)

        return await eventually(is_done)

    async def _trim_all_but(self, keeping: int) -> object:
        """Delete all but the newest records of each partition, as Kafka's DeleteRecords does."""
        replies = []
        for state in await self.client.stream.describe(self.topic):
            result = await self._run_in_partition(
                state.partition, kind=StreamOp.TRIM, offset=max(0, state.end - keeping)
            )
            replies.append({"start": result.offset, "deleted": await self._await_deletion(state.partition)})
        return replies

    async def contents(self) -> dict[str, object]:
        stream = self.client.stream
        topics = await stream.list(self.prefix)
        partitions = await stream.describe(self.topic) if topics else []
        return {
            "settings": topics,
            "partitions": partitions,
            "records": {f"partition {one.partition}": await self._read_all(one.partition) for one in partitions},
            "offsets": await stream._topics.offsets_and_pending(self.group),
        }

    async def remove(self) -> None:
        await self.client.stream.drop(self.topic)


class Groups(TopicTable):
    """The heartbeats and commits of a group with two members."""

    name = "groups"
    sequences = 4

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._assignments: dict[str, list[GroupPart]] = {}

    @property
    def _groups(self) -> GroupStoreClient:
        return GroupStoreClient(self.client.txn)

    async def _existing(self, partition: int) -> int:
        return partition and partition % (await self.client.stream.partition_count(self.topic) or 1)

    async def contents(self) -> dict[str, object]:
        contents = await super().contents()
        if self._assignments:
            contents["owners"] = await self._groups.partition_states(self.group)
            contents["rows"] = await self._groups.ask(self._groups.query(self.group, kind=GroupQuery.ROWS))
        return contents

    @operation(Role.CHANGES, partitions=(1, 1, 2, 3))
    async def create(self, partitions: int) -> None:
        await self.client.stream.create(self.topic, partitions=partitions)

    @operation(Role.DRAINS, 0.4)
    async def drop(self) -> None:
        await self.remove()

    @operation(Role.CHANGES, 2, partition=PARTITIONS, offset=(-1, 0, 1, 2, 50), metadata=payload(100))
    async def set_offset(self, partition: int, offset: int, metadata: str) -> object:
        fields = {"topic": self.topic, "partition": await self._existing(partition), "data": expand(metadata)}
        result = await self._run_by_name(self.group, kind=StreamOp.OFFSET, offset=offset, **fields)
        return {"result": result, "offsets": await self.client.stream.offsets(self.group)}

    @operation(Role.CHANGES, 2, member=MEMBERS)
    async def heartbeat(self, member: str) -> object:
        topics = [GroupTopic(topic=self.topic, partitions=await self.client.stream.partition_count(self.topic) or 1)]
        result = await self._groups.do(
            self.group, kind=GroupOp.BEAT, member=member, silent_ms=SESSION_MS, topics=topics
        )
        self._assignments[member] = list(result.parts)
        return result

    @operation(Role.FILLS, 4, member=MEMBERS, offset=COUNT, row=KEYS, state=Maybe(VALUE), leaves=FLAG)
    async def commit(self, member: str, offset: int, row: str, state: str = "", leaves: bool = False) -> object:
        if member not in self._assignments:
            await self.heartbeat(member)
        rows = [GroupRow(name=row.encode(), value=expand(state) if state else None, news=True)]
        fields: dict[str, Any] = {"topic": self.topic, "offset": offset, "about": state.encode(), "rows": rows}
        parts = [
            GroupPart(partition=part.partition, epoch=part.epoch, leaving=part.leaving, **fields)
            for part in self._assignments[member]
        ]
        kind = GroupOp.LEAVE if leaves else GroupOp.COMMIT
        return await self._groups.do(self.group, kind=kind, member=member, parts=parts)

    @operation(Role.DRAINS, 0.5)
    async def forget_group(self) -> None:
        await self._groups.forget(self.group, GroupTopic(topic=self.topic, partitions=max(PARTITIONS) + 1))


class Producers(TopicTable):
    """Two idempotent producers with transactions, which write to two partitions."""

    name = "producers"
    sequences = 8
    emptying = "trim_all"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._producers: dict[str, StreamTransaction] = {}
        self._next_sequences: Counter[tuple[str, int, int]] = Counter()  # by producer, epoch and partition

    async def _identity(self, producer: str) -> dict[str, int]:
        if producer not in self._producers:
            await self.initialise(producer)
        return {"producer": self._producers[producer].producer, "epoch": self._producers[producer].epoch}

    async def remove(self) -> None:
        for producer in self._producers:
            await self.end_transaction(producer, commits=False)
        await super().remove()

    @operation(Role.CHANGES, 0.1)
    async def create(self) -> None:
        await self.client.stream.create(self.topic, partitions=2, exist_ok=self.number % 2 == 0)

    @operation(Role.CHANGES, producer=MEMBERS, stays_behind=FLAG)
    async def initialise(self, producer: str, stays_behind: bool = False) -> object:
        """Begin a new epoch. A producer that `stays_behind` goes on with the old one, and must be fenced."""
        self.retries.clear()
        name = self.prefix + producer
        shard = self.client.txn.shard_of(name.encode())
        result = await self._run_by_name(name, kind=StreamOp.PRODUCER, partition=shard, offset=TRANSACTION_TIMEOUT_MS)
        await self.client.stream._finisher.finish_transaction(result.transaction)
        if not stays_behind or producer not in self._producers:
            self._producers[producer] = result.transaction
        return {"error": result.error, "producer_epoch": result.transaction.epoch}

    @operation(
        Role.FILLS,
        10,
        producer=MEMBERS,
        partition=(0, 1),
        count=(1, 2, 5),
        time=moment,
        is_transactional=(False, True),
        gap=lambda dice: dice.choice([0] * 10 + [1]),
    )
    async def produce(
        self, producer: str, partition: int, count: int, time: int, is_transactional: bool, gap: int
    ) -> object:
        identity = await self._identity(producer)
        if is_transactional:
            join = {"kind": StreamOp.JOIN, "topic": self.topic, "partition": partition}
            if error := (await self._run_by_name(self.prefix + producer, **join, **identity)).error:
                return error
        counter = producer, identity["epoch"], partition
        numbers = identity["producer"], identity["epoch"], self._next_sequences[counter] + gap
        batch = pack([(1000 * time, None, b"%d" % time, ())] * count, producer=numbers, transactional=is_transactional)
        result = await self.idempotent(partial(self._run_in_partition, partition, data=batch))
        if result.error:
            self.retries.pop()
        else:
            self._next_sequences[counter] += gap + count
        del self.retries[:-REMEMBERED_BATCHES]
        return result

    @operation(Role.CHANGES, 2, producer=MEMBERS, offset=COUNT)
    async def add_offset(self, producer: str, offset: int) -> object:
        identity = await self._identity(producer)
        join = await self._run_by_name(self.prefix + producer, kind=StreamOp.JOIN, data=self.group.encode(), **identity)
        fields = {"kind": StreamOp.OFFSET, "topic": self.topic, "offset": offset, "keeps_order": True}
        return join.error or await self._run_by_name(self.group, **fields, **identity)

    @operation(Role.DRAINS, 4, producer=MEMBERS, commits=(True, False))
    async def end_transaction(self, producer: str, commits: bool) -> object:
        identity = await self._identity(producer)
        result = await self._run_by_name(self.prefix + producer, kind=StreamOp.DECIDE, offset=int(commits), **identity)
        await self.idempotent(lambda: self.client.stream._finisher.finish_transaction(result.transaction))
        return result.error  # The sweep of open transactions may have added to the rest of the result.

    @operation(Role.DRAINS, partition=(0, 1), offset=(1, 3, 1000))
    async def trim(self, partition: int, offset: int) -> object:
        result = await self._run_in_partition(partition, kind=StreamOp.TRIM, offset=offset)
        return {"result": result, "deleted": await self._await_deletion(partition)}

    @operation(Role.DRAINS, 2)
    async def trim_all(self) -> object:
        return await self._trim_all_but(0)
