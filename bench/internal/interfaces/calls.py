"""The calls of each core service. A generator prepares the data for a call, and then yields its name and its ways."""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from functools import partial
from itertools import batched, count
from shutil import rmtree
from typing import Any

from tenfold.bench.harness.cluster import FILL_BATCH
from tenfold.bench.internal.interfaces.callers import COMMAND, Callers, Ways, drain, resolve
from tenfold.client.kv.results import Increment, Put
from tenfold.proto.gen.api_pb2 import UploadRequest

SMALL = b"x" * 100
VALUE_BYTES = {"100 B": 100, "200 kB": 200_000}
BLOB_BYTES = {"4 KiB": 4 << 10, "33 KiB": 33 << 10, "8 MiB": 8 << 20}
ITEMS_PER_FILE = 25
"""There is one small file, or one message of a queue, for this many keys or records."""
UPLOAD_PART_BYTES = 1 << 20
PAGE_SIZE = 1000
IDLE_S = 30
BUCKET = "bench"

type Calls = AsyncIterator[tuple[str, Ways]]


def _sized(callers: Callers, sizes: dict[str, int]) -> Iterator[tuple[str, bytes]]:
    """Yield a label and a value of each size. The value is also in the file that commands read."""
    for label, size in sizes.items():
        value = os.urandom(size // 2).hex().encode()
        callers.value_file.write_bytes(value)
        yield label, value


async def keys(via: Callers, items: int) -> Calls:
    def put(value: bytes) -> Ways:
        grpc = partial(via.rpc, "Keys/Put", key="one", value=value)
        return via.ways(lambda client: client.kv.put("one", value), "kv put one -", grpc=grpc)

    def scan(limit: int) -> Ways:
        pages = partial(via.rpc_pages, "Keys/Scan", "entries", prefix="key/", page_size=min(limit, PAGE_SIZE))
        return via.ways(
            lambda client: drain(client.kv.scan(prefix="key/", limit=limit), limit),
            f"kv scan --prefix key/ --limit {limit}",
            grpc=lambda: drain(pages(), limit),
        )

    async def watch(client: Any) -> None:
        changes = client.kv.watch(prefix="key/")
        await resolve(changes.start())
        await resolve(client.kv.batch(batches[0]))
        await drain(changes, len(batches[0]))
        await resolve(changes.stop())

    async def put_and_delete(client: Any) -> None:
        await resolve(client.kv.batch(batches[0]))
        await resolve(client.kv.delete_prefix("key/"))

    for label, value in _sized(via, VALUE_BYTES):
        yield f"put {label}", put(value)
        get = partial(via.rpc, "Keys/Get", key="one")
        yield f"get {label}", via.ways(lambda client: client.kv.get("one"), "kv get one", grpc=get)
    operations = [Increment("{tag}count", 1), Put("{tag}value", SMALL)]
    yield "transaction in one shard", via.ways(lambda client: client.kv.transaction([], then=operations))
    batches = list(batched((Put(f"key/{number}", SMALL) for number in range(items)), FILL_BATCH, strict=False))
    for batch in batches:
        via.client.kv.batch(batch)
    yield f"batch of {len(batches[0])} puts", via.ways(lambda client: client.kv.batch(batches[0]))
    yield f"watch {len(batches[0])} puts", via.ways(watch)
    yield "scan 10", scan(10)
    yield f"scan {items:,}", scan(items)
    via.client.kv.delete_prefix("key/")
    yield f"put {len(batches[0])} and delete their prefix", via.ways(put_and_delete)


async def locks(via: Callers, _items: int) -> Calls:
    async def cycle(client: Any) -> None:
        await resolve(client.lock.release(await resolve(client.lock.acquire("free", ttl=IDLE_S))))

    def grpc() -> None:
        via.rpc("Locks/Release", via.rpc("Locks/Acquire", name="free"))

    yield "acquire and release", via.ways(cycle, "lock run free -- true", grpc=grpc)


async def queues(via: Callers, items: int) -> Calls:
    async def cycle(body: bytes, client: Any) -> None:
        await resolve(client.queue.send("jobs", body))
        await resolve(client.queue.ack(await resolve(client.queue.receive("jobs"))))

    def grpc(body: bytes) -> None:
        via.rpc("Queues/Send", queue="jobs", body=body)
        (message,) = via.rpc("Queues/Receive", queue="jobs").messages
        via.rpc("Queues/Acknowledge", queue="jobs", receipt=message.receipt)

    async def send_and_consume(client: Any) -> None:
        await resolve(client.queue.send_many("jobs", [SMALL] * messages))
        consumer = client.queue.consume("jobs", idle=IDLE_S)
        await drain(consumer, messages, are_deliveries=True)
        await resolve(consumer.close())

    via.client.queue.create("jobs")
    for label, body in _sized(via, VALUE_BYTES):
        command = "queue send jobs -; queue receive jobs --ack"
        yield f"send, receive and ack {label}", via.ways(partial(cycle, body), command, grpc=partial(grpc, body))
    messages = items // ITEMS_PER_FILE
    yield f"send and consume {messages:,}", via.ways(send_and_consume)


async def streams(via: Callers, items: int) -> Calls:
    def produce(value: bytes) -> Ways:
        return via.ways(
            lambda client: client.stream.produce("one", value),
            "stream produce one -",
            grpc=partial(via.rpc, "Streams/Produce", topic="one", value=value),
            protocol=partial(via.kafka_produce, "one", value),
        )

    def fetch() -> Iterator[object]:
        offset = 0
        while (page := via.rpc("Streams/Fetch", topic="many", offset=offset)).records:
            yield from page.records
            offset = page.next_offset

    async def consume(client: Any) -> None:
        consumer = client.stream.consume("many", group=f"group-{next(groups)}", idle=IDLE_S)
        await drain(consumer, items, are_deliveries=True)
        await resolve(consumer.close())

    groups = count()
    for topic in "one", "many":
        via.client.stream.create(topic, partitions=1)
    for label, value in _sized(via, VALUE_BYTES):
        yield f"produce {label}", produce(value)
    for batch in batched(range(items), PAGE_SIZE, strict=False):
        await asyncio.gather(*(via.async_client.stream.produce("many", SMALL) for _ in batch))
    follow = via.ways(
        lambda client: drain(client.stream.follow("many", start="earliest", idle=IDLE_S), items),
        f"stream consume many --count {items}",
        grpc=lambda: drain(fetch(), items),
        protocol=lambda: drain(via.kafka_records("many", items), items),
    )
    yield f"follow {items:,}", follow
    yield f"consume {items:,} in a group", via.ways(consume)


async def blobs(via: Callers, items: int) -> Calls:
    def put(data: bytes) -> Ways:
        parts = [UploadRequest(start=UploadRequest.Start(bucket=BUCKET, key="one", size=len(data)))]
        parts += [
            UploadRequest(data=data[at : at + UPLOAD_PART_BYTES]) for at in range(0, len(data), UPLOAD_PART_BYTES)
        ]
        return via.ways(
            lambda client: client.blob.put(BUCKET, "one", data),
            f"blob cp ./value {BUCKET}/one",
            grpc=lambda: via.rpc("Blobs/Upload", iter(parts)),
            protocol=partial(via.s3.put_object, Bucket=BUCKET, Key="one", Body=data),
        )

    def download() -> None:
        via.run(f"blob cp -r s3://{BUCKET}/0/ ./copies")
        rmtree(via.folder / "copies")

    via.client.blob.create(BUCKET)
    get = via.ways(
        lambda client: client.blob.get(BUCKET, "one"),
        f"blob cp s3://{BUCKET}/one -",
        grpc=lambda: list(via.rpc("Blobs/Download", bucket=BUCKET, key="one")),
        protocol=lambda: via.s3.get_object(Bucket=BUCKET, Key="one")["Body"].read(),
    )
    for label, data in _sized(via, BLOB_BYTES):
        yield f"put {label}", put(data)
        yield f"get {label}", get
    files, uploads = items // ITEMS_PER_FILE, count()
    (via.folder / "files").mkdir()
    for number in range(files):
        (via.folder / f"files/{number}").write_bytes(SMALL)
    yield f"upload {files:,} files", {COMMAND: lambda: via.run(f"blob cp -r ./files {BUCKET}/{next(uploads)}/")}
    yield f"download {files:,} files", {COMMAND: download}
    rpc_pages = partial(via.rpc_pages, "Blobs/ListObjects", "objects", bucket=BUCKET, prefix="0/", page_size=PAGE_SIZE)
    s3_pages = partial(via.s3.get_paginator("list_objects_v2").paginate, Bucket=BUCKET, Prefix="0/")
    listing = via.ways(
        lambda client: drain(client.blob.scan(BUCKET, "0/"), files),
        f"blob ls {BUCKET}/0/",
        grpc=lambda: drain(rpc_pages(), files),
        protocol=lambda: drain(s3_pages().search("Contents"), files),
    )
    yield f"list {files:,}", listing


async def cache(via: Callers, _items: int) -> Calls:
    def put(value: bytes) -> Ways:
        return via.ways(
            lambda client: client.cache.put("one", value),
            "cache put one -",
            grpc=partial(via.rpc, "Cache/Put", key="one", value=value),
            protocol=partial(via.redis.set, "one", value),
        )

    get = via.ways(
        lambda client: client.cache.get("one"),
        "cache get one",
        grpc=partial(via.rpc, "Cache/Get", key="one"),
        protocol=partial(via.redis.get, "one"),
    )
    for label, value in _sized(via, VALUE_BYTES):
        yield f"put {label}", put(value)
        yield f"get {label}", get


SERVICES = {service.__name__: service for service in (keys, locks, queues, streams, blobs, cache)}
