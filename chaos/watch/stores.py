"""The services as places in which a lane writes numbered items, reads them back, and removes them.

Each store has names that begin with the watcher's own prefix. Every method may raise TenfoldError.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import NamedTuple, Protocol

from tenfold.chaos.selftest.workloads.generic.register import keys_in_shard
from tenfold.client.cache.settings import Settings, key_prefix
from tenfold.client.client import Client
from tenfold.client.kv.results import Delete
from tenfold.cluster.errors import Code, NotFound, TenfoldError
from tenfold.cluster.ring.ring import shard_of
from tenfold.proto.gen.stream_pb2 import StreamOp

DURABLE_DATABASE = 0
MEMORY_DATABASE = 14
"""By default it is in memory, like 15, which the manual's examples use and configure."""
WARM_UP_KEYS = 64
"""So many keys are nearly certain to reach every node."""
PEEKED_MAX = 100
VISIBILITY_S = 1.0
DEADLINE_S = 5.0
"""The deadline that the watcher's client should have. It outlasts an election, and bounds the wait at the end."""
LARGE_BLOB_EVERY = 16
LARGE_BLOB_BYTES = 40_000
"""Such an object is stored in files of its own, and a small one with its bucket's metadata."""


class Item(NamedTuple):
    """One write. `name` is unique in the whole run, and is also the value that is written."""

    name: str
    shard: int


class Unsuitable(Exception):
    """The user's settings do not allow a store to be checked. The message is a sentence for the user."""


class Store(Protocol):
    def items(self) -> Iterator[Item]:
        """Yield the items to write, without end. It may be called once `open` has succeeded."""
        ...

    async def open(self) -> None:
        """Create the bucket or the like, unless it exists. May raise Unsuitable, as may `read` and `remove`."""
        ...

    async def write(self, item: Item) -> None: ...

    async def read(self, item: Item) -> str | None:
        """Return the stored value, or None if the item is certainly absent. May raise NotFound instead."""
        ...

    async def remove(self, items: Sequence[Item]) -> None:
        """Remove the oldest items, which have all been read."""
        ...


def _decode(value: bytes | None) -> str | None:
    return None if value is None else value.decode("latin-1").rstrip()


def _numbered_items(container: str, shard: int) -> Iterator[Item]:
    return (Item(f"{container}/{number}", shard) for number in count(1))


def _is_at_most(body: bytes | None, last: Item) -> bool:
    """Return whether this is the value of `last` or of an earlier item."""
    number = (body or b"").rpartition(b"/")[2]
    return number.isdigit() and int(number) <= int(last.name.rpartition("/")[2])


class KeyStore:
    """Keys of one shard."""

    def __init__(self, client: Client, prefix: str, shard: int, shards: int) -> None:
        self._client = client
        self._shard = shard
        self._keys = keys_in_shard(shard, shards, prefix)

    def items(self) -> Iterator[Item]:
        return (Item(key, self._shard) for key in self._keys)

    async def open(self) -> None:
        pass

    async def write(self, item: Item) -> None:
        await self._client.kv.put(item.name, item.name)

    async def read(self, item: Item) -> str | None:
        entry = await self._client.kv.get(item.name)
        return _decode(entry.value) if entry else None

    async def remove(self, items: Sequence[Item]) -> None:
        await delete_keys(self._client, [item.name.encode() for item in items])


async def delete_keys(client: Client, keys: Sequence[bytes]) -> None:
    await client.kv.batch([Delete(key) for key in keys])


class QueueStore:
    """Messages of one queue. A read is a peek, because an empty receive does not prove that a message is absent."""

    def __init__(self, client: Client, queue: str, shard: int) -> None:
        self._client = client.queue
        self._queue = queue
        self._shard = shard
        self._bodies: list[bytes] = []  # as last seen, in the order of delivery

    def items(self) -> Iterator[Item]:
        return _numbered_items(self._queue, self._shard)

    async def open(self) -> None:
        await self._client.create(self._queue, exist_ok=True)

    async def write(self, item: Item) -> None:
        await self._client.send(self._queue, item.name)

    async def read(self, item: Item) -> str | None:
        page = await self._client.peek(self._queue, count=PEEKED_MAX)
        self._bodies = [message.body for message in page.messages]
        if item.name.encode() in self._bodies:
            return item.name
        if page.cursor is not None:  # A message can move between two pages, so only a single one proves an absence.
            raise TenfoldError(Code.UNAVAILABLE, f"{self._queue} has more messages than the watcher has sent")
        return None

    async def remove(self, items: Sequence[Item]) -> None:
        """Receive and acknowledge. A newer message that comes along returns, and a missed one is taken next time."""
        positions = [position for position, body in enumerate(self._bodies, 1) if _is_at_most(body, items[-1])]
        if positions:
            messages = await self._client.receive(self._queue, count=positions[-1], visibility=VISIBILITY_S)
            await self._client.ack_all(message for message in messages if _is_at_most(message.body, items[-1]))


class StreamStore:
    """Records of a topic with one partition. A read searches it, because a write without a reply has no offset."""

    def __init__(self, client: Client, topic: str, shard: int) -> None:
        self._client = client.stream
        self._topic = topic
        self._shard = shard

    def items(self) -> Iterator[Item]:
        return _numbered_items(self._topic, self._shard)

    async def open(self) -> None:
        await self._client.create(self._topic, exist_ok=True)

    async def write(self, item: Item) -> None:
        await self._client.produce(self._topic, item.name, partition=0)

    async def _list_records(self) -> list[tuple[int, bytes | None]]:
        records: list[tuple[int, bytes | None]] = []
        offset = 0
        while True:
            page, next_offset = await self._client.read_page(self._topic, 0, offset)
            records += [(record.offset, record.value) for record in page]
            if next_offset == offset:
                return records
            offset = next_offset

    async def read(self, item: Item) -> str | None:
        page, _ = await self._client.read_page(self._topic, 0, 0)
        value = item.name.encode()
        if any(record.value == value for record in page):
            return item.name
        return item.name if any(stored == value for _, stored in await self._list_records()) else None

    async def remove(self, items: Sequence[Item]) -> None:
        """Trim the partition up to its first record that is still needed."""
        page, end = await self._client.read_page(self._topic, 0, 0)
        offset = next((record.offset for record in page if not _is_at_most(record.value, items[-1])), end)
        await self._client._topics.run(self._shard, StreamOp(kind=StreamOp.TRIM, topic=self._topic, offset=offset))


class BlobStore:
    """Objects of one bucket. The client's default deadline does not limit a transfer, so each call names it."""

    def __init__(self, client: Client, bucket: str, shard: int) -> None:
        self._client = client.blob
        self._bucket = bucket
        self._shard = shard
        self._writes = count()

    def items(self) -> Iterator[Item]:
        return _numbered_items(self._bucket, self._shard)

    async def open(self) -> None:
        await self._client.create(self._bucket, exist_ok=True)

    async def write(self, item: Item) -> None:
        is_large = next(self._writes) % LARGE_BLOB_EVERY == 0
        data = item.name.ljust(LARGE_BLOB_BYTES if is_large else 0)
        await self._client.put(self._bucket, item.name, data, deadline_s=DEADLINE_S)

    async def read(self, item: Item) -> str | None:
        return _decode(await self._client.get(self._bucket, item.name, deadline_s=DEADLINE_S))

    async def remove(self, items: Sequence[Item]) -> None:
        await self._client.delete(self._bucket, [item.name for item in items])


class CacheStore:
    """Keys of one database of the cache, as long as it has its default settings."""

    def __init__(self, client: Client, prefix: str, database: int, shards: int) -> None:
        self._client = client.cache
        self._prefix = prefix
        self._database = database
        self._shards = shards
        self._hashed_prefix = b""

    def items(self) -> Iterator[Item]:
        for number in count(1):
            name = f"{self._prefix}/db{self._database}/{number}"
            yield Item(name, shard_of(self._hashed_prefix + name.encode(), self._shards))

    async def open(self) -> None:
        self._hashed_prefix = key_prefix(self._database, await self._require_suitable_settings())
        keys = [f"{self._prefix}/{number}" for number in range(WARM_UP_KEYS)]
        with suppress(TenfoldError):  # Each node starts the cache with its first request.
            await self._client.get_many(keys, db=self._database)

    async def _require_suitable_settings(self) -> Settings:
        """With a TTL, a missing key would be no loss. With a memory limit, a write could evict the user's keys."""
        settings = (await self._client.settings())[self._database]
        if self._database == DURABLE_DATABASE:
            problem = "is not durable" if settings.write != "durable" else "has a TTL" if settings.ttl_ms else ""
        else:
            problem = "is not in memory" if settings.write != "none" else "has a limit" if settings.bytes_max else ""
        if problem:
            raise Unsuitable(f"Database {self._database} of the cache {problem}, so the clients leave it out.")
        return settings

    async def write(self, item: Item) -> None:
        await self._client.put(item.name, item.name, db=self._database)

    async def read(self, item: Item) -> str | None:
        value = await self._client.get(item.name, db=self._database)
        if value is None and self._database == DURABLE_DATABASE:
            await self._require_suitable_settings()
        return _decode(value)

    async def remove(self, items: Sequence[Item]) -> None:
        deletes = (self._client.delete(item.name, db=self._database) for item in items)
        for outcome in await asyncio.gather(*deletes, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
        await self._require_suitable_settings()


async def read_if_exists(store: Store, item: Item) -> str | None:
    """Read an item. It is absent if its whole queue, topic or bucket is."""
    with suppress(NotFound):
        return await store.read(item)
    return None
