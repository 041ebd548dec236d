"""Reads the data of every service as plain records, which two runs of a program can be compared by.

docs/internals/backup.md lists the records of each service.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any

import msgspec
from google.protobuf.message import Message

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.protocols import PROTOCOLS
from tenfold.cluster.service_specs import SERVICE_SPECS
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

if TYPE_CHECKING:  # Every node imports this module at its start, and must not load the client yet.
    from tenfold.client.client import Client

type JSON = Any
"""None, a bool, a number, a string, or a list or dict of these."""

TIMEOUT_S = 30.0

BROWSED_SERVICES = {
    **{service: f"protocols.{spec.folder}" for spec in PROTOCOLS.values() for service in spec.browsed},
    **{service: f"engines.{name}" for name, spec in SERVICE_SPECS.items() for service in spec.browsed},
}
"""The services that `browse` reads, each with the package of the node that has its records."""
BROWSED_MAX = 500
"""`browse` returns at most this many resources or records."""
BROWSED_CHARACTERS_MAX = 4096
BROWSE_TIMEOUT_S = 10.0
FIND_TIMEOUT_S = 20.0
"""`find_data` waits this long for an election or a failover."""
FIND_CALL_TIMEOUT_S = 10.0
FIND_RETRY_S = 0.2


class Contract(StrEnum):
    """What a service promises about a record."""

    EXACT = "exact"
    AT_LEAST_ONCE = "at-least-once"
    """The service itself may store or deliver a second copy."""
    EPHEMERAL = "ephemeral"
    """The record may vanish by itself, as a cache entry or a lease does."""


@dataclass(frozen=True, slots=True)
class Record:
    """One item, row, object, key or message, without the versions, ids and times that the server gave it."""

    service: str
    """The name that users know, such as "dynamodb"."""
    resource: str
    """The table, bucket, queue, topic, collection, index or database."""
    key: str
    """The identity that the user chose, or "" if there is none."""
    value: JSON
    contract: Contract = Contract.EXACT


async def dump(client: Client, *, with_generated: bool = False) -> list[Record]:
    """Return all records, sorted by service, resource and key. This needs admin rights.

    The messages of one queue or partition keep their order. Background work is finished first. The result is not a
    snapshot, so other clients must not write meanwhile. `with_generated` keeps the ids and times that Postgres, MongoDB
    and Elasticsearch have chosen, which differ from run to run.

    Raises InvalidArgument if a node has too much data, and DeadlineExceeded if some data stays out of reach.
    """
    decode = msgspec.json.Decoder(Record).decode
    retries = client._context.retries()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while (replies := await _try_to_read(client, with_generated)) is None:
                await retries.pause()
    except TimeoutError:
        reason = "a node hangs, a shard has no leader, Postgres has no primary, or clients are still writing"
        raise TenfoldError(Code.DEADLINE_EXCEEDED, f"the dump did not finish in {TIMEOUT_S:g} s: {reason}") from None
    records = [decode(record) for reply in replies for record in reply.records]
    return sorted(records, key=lambda record: (record.service, record.resource, record.key))


@dataclass(frozen=True, slots=True)
class Excerpt:
    """The beginning of a service's data. `missing_shards` had no leader that answered, so their data is left out."""

    counts: dict[str, int]
    """The number of matching records in each resource."""
    records: list[BrowsedRecord]
    missing_shards: list[int]


async def browse(client: Client, nodes: Iterable[str], request: BrowseRequest) -> Excerpt:
    """Ask `nodes` for a service's resources, or for the records of one. This needs admin rights, and changes nothing.

    Raises InvalidArgument if a node has too much data.
    """
    router = client._router

    async def call(node: str) -> BrowseReply:
        try:
            reply: BrowseReply = await router.channel(node).call("Dump", "Browse", request, timeout_s=BROWSE_TIMEOUT_S)
        except ChannelBroken, TimeoutError:
            return BrowseReply()
        return reply

    replies = await asyncio.gather(*map(call, sorted(router.placement.addresses.keys() & set(nodes))))
    counts = Counter[str]()
    records: list[BrowsedRecord] = []
    unread = set(range(1, router.shards + 1))
    for reply in replies:
        if unread.issuperset(reply.shards):  # A deposed leader may not know yet, and its records would appear twice.
            unread.difference_update(reply.shards)
            counts.update(reply.counts)
            records += reply.records
    records.sort(key=lambda record: record.key)
    return Excerpt(dict(sorted(counts.items())[:BROWSED_MAX]), records[:BROWSED_MAX], sorted(unread))


async def find_data(client: Client) -> list[str]:
    """Return some of the kinds of users' data in the cluster, such as "buckets". The list is empty only if it has none.

    Unlike `dump`, this also finds an empty table or queue, takes no longer for more data, and changes nothing. It needs
    admin rights. Raises TenfoldError unless it finds data or every node, shard and service has answered.
    """
    obstacle = "a node does not answer"
    try:
        async with asyncio.timeout(FIND_TIMEOUT_S):
            while True:
                kinds, obstacle = await _try_to_find_data(client)
                if kinds or not obstacle:
                    return kinds
                await asyncio.sleep(FIND_RETRY_S)
    except TimeoutError:
        raise TenfoldError(Code.UNAVAILABLE, obstacle) from None


async def _try_to_find_data(client: Client) -> tuple[list[str], str]:
    """Ask every node once. Return what they have found, and why that may be incomplete, or "" if it is complete."""
    router = client._router
    obstacles = []

    async def call(node: str) -> FindDataReply:
        try:
            channel = router.channel(node)
            reply: FindDataReply = await channel.call(
                "Dump", "FindData", FindDataRequest(), timeout_s=FIND_CALL_TIMEOUT_S
            )
            return reply
        except ChannelBroken, TimeoutError:
            obstacles.append(f"{node} does not answer")
        except TenfoldError as error:
            if error.code in (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED):
                raise
            obstacles.append(f"{node} cannot answer: {error.message}")
        return FindDataReply()

    replies = await asyncio.gather(*map(call, sorted(router.placement.addresses)))
    if unread := set(range(1, router.shards + 1)).difference(*(reply.shards for reply in replies)):
        obstacles.append(f"shard {min(unread)} has no leader")
    examined = {name for reply in replies for name in reply.examined}
    for reply in replies:
        obstacles += [f"{name} cannot answer: {why}" for name, why in reply.unexamined.items() if name not in examined]
    return sorted({kind for reply in replies for kind in reply.kinds}), obstacles[0] if obstacles else ""


async def _try_to_read(client: Client, with_generated: bool) -> list[DumpReadReply] | None:
    """Return the nodes' records, or None if there was background work or if any data is missing."""
    settled: list[DumpSettleReply] = await _call_all_nodes(client, "Settle", DumpSettleRequest())
    if not _cover_each_shard_once(client, settled):
        return None
    protocols = {name for reply in settled for name in reply.protocols}
    request = DumpReadRequest(protocols=protocols, with_generated=with_generated)
    replies: list[DumpReadReply] = await _call_all_nodes(client, "Read", request)
    has_all_protocols = protocols == {name for reply in replies for name in reply.protocols}
    return replies if has_all_protocols and _cover_each_shard_once(client, replies) else None


def _cover_each_shard_once(client: Client, replies: Iterable[DumpSettleReply | DumpReadReply]) -> bool:
    shards = sorted(shard for reply in replies for shard in reply.shards)
    return shards == list(range(1, client._router.shards + 1))


async def _call_all_nodes(client: Client, method: str, request: Message) -> list[Any]:
    """Return the replies of the nodes that are up."""
    router = client._router

    async def call(node: str) -> object:
        try:
            return await router.channel(node).call("Dump", method, request, timeout_s=TIMEOUT_S)
        except ChannelBroken:
            return None

    replies = await asyncio.gather(*map(call, sorted(router.placement.addresses)))
    return [reply for reply in replies if reply is not None]
