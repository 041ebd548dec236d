"""Planted bugs in the client's handling of a fault during a long call, which the journeys find."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import suppress
from typing import Any

from tenfold.chaos.selftest.bugs.patch import collect_bugs, plant
from tenfold.client.blob.operations import BlobOperations
from tenfold.client.cache import Cache
from tenfold.client.core.long_poll import poll_leader
from tenfold.client.kv.results import Key, KvItem
from tenfold.client.kv.scan import Scan
from tenfold.client.lock.acquire import _Acquisition
from tenfold.client.queue.in_flight import InFlightMessages
from tenfold.client.queue.operations import Message
from tenfold.client.stream.reader import ReadMethods
from tenfold.cluster.errors import TenfoldError
from tenfold.proto.gen.blob_pb2 import BlobObject
from tenfold.proto.gen.stream_pb2 import StreamAnswer, StreamQuery

ORIGINAL_RETRY_DEADLINE = _Acquisition._retry_deadline
ORIGINAL_QUERY_PARTITION = ReadMethods.query_partition
ORIGINAL_GET = Cache.get


@plant(Scan, "_items", simulated=False)
async def scans_end_at_errors(scan: Scan) -> AsyncGenerator[KvItem, None]:
    """A scan takes a page that it cannot fetch for the end of its range."""
    with suppress(TenfoldError):
        while chunk := await scan._take(1):
            yield chunk[0]


@plant(_Acquisition, "_retry_deadline", simulated=False, workload="lock")
def waiters_give_up(acquisition: _Acquisition, error: TenfoldError) -> float:
    """A wait for a lock ends as soon as one of its requests has failed."""
    return min(ORIGINAL_RETRY_DEADLINE(acquisition, error), acquisition._started_at)


@plant(InFlightMessages, "receive", simulated=False, workload="queue")
async def consumers_end_in_outages(in_flight: InFlightMessages, count: int, wait_until: float) -> Sequence[Message]:
    """A consumer takes a receive that has failed for a queue that has become idle."""
    messages: Sequence[Message] = []
    with suppress(TenfoldError):
        while not messages:
            messages = await in_flight._source.receive(
                in_flight._queue,
                count=count,
                wait=1,
                visibility=in_flight._visibility_s,
                deadline_s=in_flight._deadline_s,
            )
    in_flight._held |= dict.fromkeys(messages, False)
    return messages


@plant(ReadMethods, "query_partition", simulated=False, workload="stream")
async def failed_polls_skip_records(stream: ReadMethods, query: StreamQuery, wait_s: float = 0.0) -> StreamAnswer:
    """A reader whose long poll has failed continues at the end of the partition."""
    has_failed = False
    if wait_s > 0:
        query.wait_ms = max(1, int(wait_s * 1000))
        shard = stream.shard_of(query.topic, query.partition)
        has_failed = await poll_leader(stream._context, shard, "stream", query.SerializeToString(), wait_s) is None
        query.wait_ms = 0
    answer = await ORIGINAL_QUERY_PARTITION(stream, query)
    if has_failed:
        answer.data = b""
        answer.next = answer.end
    return answer


@plant(BlobOperations, "_read_with_retries", simulated=False, workload="blob")
async def downloads_end_at_errors(
    blobs: BlobOperations, record: BlobObject, start: int = 0, end: int | None = None
) -> AsyncIterator[bytes]:
    """A download takes a block that no node sends for the end of the object."""
    with suppress(TenfoldError):
        async for block in blobs.read_blocks(record, start, end):
            yield block


@plant(Cache, "get", simulated=False, workload="cache")
async def outages_read_as_misses(cache: Cache, key: Key, **options: Any) -> bytes | None:
    """A key counts as missing while its shard cannot be reached."""
    with suppress(TenfoldError):
        return await ORIGINAL_GET(cache, key, **options)
    return None


BUGS = collect_bugs(vars())
