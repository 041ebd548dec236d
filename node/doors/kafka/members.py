"""Kafka's requests about groups: the node that leads the group's shard coordinates them.

Law: what a coordinator writes it proposes itself, in the term in which it has looked into its memory. So one that was frozen, and is no
coordinator any more, changes nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import Any

from tenfold.cluster.groups import grouped
from tenfold.cluster.records import TOPIC
from tenfold.node.doors.kafka.broker import NO_COORDINATOR, NOT_COORDINATOR, Broker
from tenfold.node.doors.kafka.groups import CONSUMERS, Group
from tenfold.node.doors.kafka.messages import Refused, Told, parts
from tenfold.node.doors.kafka.wire import UNSUPPORTED, Caller
from tenfold.node.services.stream import is_name, run_here
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp

INVALID_TOPIC, INVALID_GROUP, NOT_EMPTY, UNKNOWN_GROUP = 17, 24, 68, 69
TICK_S = 0.1


class Members:
    def __init__(self, broker: Broker) -> None:
        self._broker, self._ids = broker, count(1)
        self._groups: dict[str, Group] = {}
        self._tick()

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        for name in list(self._groups):
            with suppress(Refused):
                group = self._group(name)
                group.passed(TICK_S)
                if not group.members:
                    del self._groups[name]

    async def coordinator(self, asked: Any, caller: Caller) -> dict[str, Any]:
        (leader,) = (await self._broker.leaders([asked.key.encode()])).values()
        for each in self._broker.brokers(caller.host):
            if each["node_id"] == leader:
                return each
        raise Refused(NO_COORDINATOR)

    def _group(self, name: str) -> Group:
        """Refused where another node coordinates it."""
        if not is_name(name):
            raise Refused(INVALID_GROUP)
        replica, group = self._broker.led(name.encode()), self._groups.get(name)
        if group is not None and (replica is None or group.term != replica.core.term):
            self._groups.pop(name).close(NOT_COORDINATOR)
            group = None
        if replica is None:
            raise Refused(NOT_COORDINATOR)
        if group is None:

            async def keep(agreed: bytes) -> None:
                await self._write(name, StreamOp(kind=StreamOp.GROUP, name=name, data=agreed))

            kept = replica.state.view("stream").get(b"g" + name.encode())
            group = self._groups[name] = Group(replica.core.term, kept, keep, self._ids)
        return group

    async def _write(self, group: str, *ops: StreamOp) -> None:
        replica = self._broker.led(group.encode())
        done = {} if replica is None else await run_here({replica: StreamCommand(ops=ops)})
        if not done or any(each.error for results in done.values() for each in results):
            raise Refused(NOT_COORDINATOR)

    def by(self, answer: Callable[[Group, Any, Caller], Awaitable[Any]]) -> Callable[[Any, Caller], Awaitable[Any]]:
        """What the group itself answers."""
        return lambda asked, caller: answer(self._group(asked.group_id), asked, caller)

    async def consume(self, _: Any, __: Caller) -> dict[str, Any]:
        """The newer protocol of groups: where it is not offered, librdkafka that wants it waits in silence."""
        return {"error_code": UNSUPPORTED, "error_message": "only group.protocol=classic"}

    async def commit(self, asked: Any, _: Caller) -> None:
        generation = getattr(asked, "generation_id_or_member_epoch", getattr(asked, "generation_id", -1))
        self._group(asked.group_id).check(asked, generation, commits=True)
        if not all(TOPIC.match(each.topic) and each.partition >= 0 for each in parts(asked)):
            raise Refused(INVALID_TOPIC)
        await self._write(asked.group_id, *offsets(asked))

    async def committed(self, asked: Any, _: Caller) -> dict[str, Any] | list[Told]:
        rows = {
            (row.topic, row.partition): {"committed_offset": row.offset, "metadata": row.data.decode()}
            for row in await self._broker.stream.offsets(asked.group_id)
        }
        if asked.topics is not None:
            return [rows.get((topic, partition), {"committed_offset": -1}) for topic, partition, _ in parts(asked)]
        topics = grouped((topic, {"partition_index": partition, **row}) for (topic, partition), row in rows.items())
        return {"topics": [{"name": name, "partitions": each} for name, each in topics.items()]}

    # -- for tools -----------------------------------------------------------------------------------------------------

    async def groups(self, _: Any, __: Caller) -> dict[str, Any]:
        """Those that this node coordinates: who has agreed on something, and who has only read."""
        found: dict[str, str] = {}
        for replica in self._broker.node.shards.replicas.values():
            if replica.leading:
                view = replica.state.view("stream")
                found |= {key[1:].partition(b"\0")[0].decode(): "" for key, _ in view.scan(b"o", b"p")}
                found |= {key[1:].decode(): CONSUMERS for key, _ in view.scan(b"g", b"h")}
        return {"groups": [{"group_id": name, "protocol_type": kind} for name, kind in found.items()]}

    async def describe(self, name: str, _: Any) -> Told:
        group = self._group(name)
        there = group.generation or group.members or await self._broker.stream.offsets(name)
        return group.told() if there else {"group_state": "Dead"}

    async def forget(self, name: str, _: Any) -> None:
        """The group and all that it has read."""
        read = [(row.topic, row.partition) for row in await self._broker.stream.offsets(name)]
        if not (read or self._group(name).generation):
            raise Refused(UNKNOWN_GROUP)
        await self._forget(name, read, StreamOp(kind=StreamOp.GROUP, name=name))

    async def forget_offsets(self, asked: Any, _: Caller) -> None:
        await self._forget(asked.group_id, [each[:2] for each in parts(asked)])

    async def _forget(self, name: str, read: list[tuple[str, int]], *more: StreamOp) -> None:
        """Not while there are members, who may have subscribed to what is to go."""
        if self._group(name).members:
            raise Refused(NOT_EMPTY)
        del self._groups[name]
        ops = [StreamOp(kind=StreamOp.OFFSET, name=name, topic=each[0], partition=each[1], offset=-1) for each in read]
        await self._write(name, *ops, *more)

    def close(self) -> None:
        """Whoever waits looks for another coordinator."""
        self._timer.cancel()
        for group in self._groups.values():
            group.close(NOT_COORDINATOR)
        self._groups = {}


def offsets(asked: Any) -> list[StreamOp]:
    """As a request commits them, or a transaction's."""
    told = []
    for topic, partition, each in parts(asked):
        remark = (each.committed_metadata or "").encode()
        row = StreamOp(topic=topic, partition=partition, offset=each.committed_offset, data=remark)
        row.kind, row.name = StreamOp.OFFSET, asked.group_id
        row.producer, row.epoch = getattr(asked, "producer_id", 0), getattr(asked, "producer_epoch", 0)
        told.append(row)
    return told
