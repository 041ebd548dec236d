"""The `Dump` RPC service, which collects the records of the engines and protocols. See docs/internals/backup.md."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from functools import cached_property
from types import ModuleType

import msgspec

from tenfold.client.dump import BROWSED_CHARACTERS_MAX, BROWSED_MAX, BROWSED_SERVICES, Record
from tenfold.cluster import extensions
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.extensions import Part
from tenfold.cluster.protocols import PROTOCOLS
from tenfold.cluster.types import META_SHARD
from tenfold.node.engines.reset.contents import find_data_in_shard, find_data_outside_shards
from tenfold.node.engines.two_phase_commit.recovery import finish_now
from tenfold.node.late_imports import load_module
from tenfold.node.protocols.endpoints.registry import Endpoints, has_data_directory
from tenfold.node.replication.replica import Replica
from tenfold.proto.gen.dump_pb2 import (
    BrowsedRecord,
    BrowseReply,
    BrowseRequest,
    DumpReadReply,
    DumpReadRequest,
    DumpSettleReply,
    DumpSettleRequest,
    FindDataReply,
    FindDataRequest,
)

RECORDS_PER_TURN = 200
"""A dump yields to the event loop after this many records."""


class DumpService:
    """One handler per RPC of proto/dump.proto. A reply without shards makes the client try again."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._modules: dict[str, ModuleType] = {}

    async def _load(self, name: str) -> ModuleType:
        """A search dumps many times a second, and each import is a round trip to another thread."""
        if name not in self._modules:
            self._modules[name] = await load_module(name)
        return self._modules[name]

    @cached_property
    def _protocols(self) -> list[str]:
        return protocols_with_dump()

    @cached_property
    def _engines(self) -> list[str]:
        return list(extensions.having(Part.ENGINE, "dump.py"))

    async def settle(self, request: DumpSettleRequest, context: object) -> DumpSettleReply:
        """Finish the background work of the shards that this node leads, and return those that had none."""
        reply = DumpSettleReply(protocols=filter(self._endpoints.is_in_use, self._protocols))
        for replica in self._led_replicas():
            if not await finish_now(replica, self._endpoints.client):
                reply.shards.append(replica.shard)
        return reply

    async def read(self, request: DumpReadRequest, context: object) -> DumpReadReply:
        """Return the records of the shards that this node leads. Raises InvalidArgument if they exceed a limit."""
        await self._load("tenfold.node.engines.dump_source")
        from tenfold.node.engines import dump_source

        source = dump_source.DumpSource(self._endpoints, self._led_replicas(), with_generated=request.with_generated)
        reply = DumpReadReply(shards=[replica.shard for replica in source.replicas])
        size = 0

        async def collect(package: str) -> None:
            nonlocal size
            module = await self._load(f"{package}.dump")
            async with aclosing(module.dump(source)) as records:
                async for record in records:
                    reply.records.append(encoded := msgspec.json.encode(record))
                    size += len(encoded)
                    if size > dump_source.RECORD_BYTES_MAX or len(reply.records) > dump_source.RECORDS_MAX:
                        raise dump_source.too_much_data()
                    if len(reply.records) % RECORDS_PER_TURN == 0:
                        await asyncio.sleep(0)

        for name in self._protocols:
            if name in request.protocols:
                await self._endpoints.start_and_wait(name)  # Its clients may have used only other nodes.
                with suppress(dump_source.StoredElsewhere):
                    await collect(extensions.package(Part.PROTOCOL, name))
                    reply.protocols.append(name)
        for name in self._engines:
            await collect(extensions.package(Part.ENGINE, name))
        return reply if source.replicas == self._led_replicas() else DumpReadReply()

    async def browse(self, request: BrowseRequest, context: object) -> BrowseReply:
        """Count one service's records in the shards that this node leads, and return the first ones of a resource.

        The caller must know that some node uses the service's protocol, because this starts it here too. Raises
        InvalidArgument for an unknown service, and if the records exceed a limit.
        """
        if request.service not in BROWSED_SERVICES:
            raise invalid("service", f"is unknown; choose from {', '.join(BROWSED_SERVICES)}")
        replicas = self._led_replicas()
        counts = Counter[str]()
        records: list[Record] = []
        has_resource = request.HasField("resource")
        async for record in self._read_service(request.service, replicas):
            if not has_resource and record.resource.startswith(request.prefix):
                counts[record.resource] += 1
            elif has_resource and record.resource == request.resource and record.key.startswith(request.prefix):
                counts[record.resource] += 1
                records.append(record)
                if len(records) > 2 * BROWSED_MAX:
                    records = _first_by_key(records)
        return BrowseReply(
            shards=[replica.shard for replica in replicas],
            counts=dict(sorted(counts.items())[:BROWSED_MAX]),
            records=map(_shorten, _first_by_key(records)),
        )

    async def find_data(self, request: FindDataRequest, context: object) -> FindDataReply:
        """Return the kinds of users' data that this node holds as a leader. Raises UNAVAILABLE if it cannot tell."""
        endpoints = self._endpoints
        if not endpoints.is_open:
            raise TenfoldError(Code.UNAVAILABLE, "it is still starting")
        for name in filter(endpoints.is_in_use, PROTOCOLS):
            with suppress(RuntimeError):  # If the protocol has files here, it is reported below.
                await endpoints.start_and_wait(name)  # It may still be starting, and has no hook until then.
        replicas = self._led_replicas()
        reply = await find_data_outside_shards(endpoints.reset_hooks)
        for name in PROTOCOLS:
            if has_data_directory(name) and not endpoints.is_in_use(name):
                reply.unexamined[name] = "it has files on a node, but does not run there"
        for replica in replicas:
            if replica in self._led_replicas():
                reply.kinds.extend(find_data_in_shard(replica))
                reply.shards.append(replica.shard)
            await asyncio.sleep(0)
        return reply

    async def _read_service(self, service: str, replicas: list[Replica]) -> AsyncIterator[Record]:
        """Yield the records of one of the BROWSED_SERVICES, and let other tasks run meanwhile."""
        await load_module("tenfold.node.engines.dump_source")
        from tenfold.node.engines import dump_source

        kind, _, name = BROWSED_SERVICES[service].partition(".")
        if kind == "protocols":
            await self._endpoints.start_and_wait(name)
        part = Part.PROTOCOL if kind == "protocols" else Part.ENGINE
        module = await load_module(f"{extensions.package(part, name)}.dump")
        count = 0
        async with aclosing(module.dump(dump_source.DumpSource(self._endpoints, replicas))) as records:
            async for record in records:
                count += 1
                if count > dump_source.RECORDS_MAX:
                    raise dump_source.too_much_data()
                if count % RECORDS_PER_TURN == 0:
                    await asyncio.sleep(0)
                if record.service == service:
                    yield record

    def _led_replicas(self) -> list[Replica]:
        """Return the data shards that this node leads, and in which it has applied the entries of earlier leaders."""
        replicas = self._endpoints.node.shards.led_replicas() if self._endpoints.is_open else []
        return [replica for replica in replicas if replica.shard != META_SHARD and replica.clock.running]


def _first_by_key(records: list[Record]) -> list[Record]:
    return sorted(records, key=lambda record: record.key)[:BROWSED_MAX]


def _shorten(record: Record) -> BrowsedRecord:
    value = msgspec.json.format(msgspec.json.encode(record.value), indent=0).decode()
    return BrowsedRecord(key=record.key[:BROWSED_CHARACTERS_MAX], value=value[:BROWSED_CHARACTERS_MAX])


def protocols_with_dump() -> list[str]:
    """Return the protocols that supply records of their own."""
    return list(extensions.having(Part.PROTOCOL, "dump.py"))
