"""The journeys of blobs: open files, transfers of several blocks or parts, and listings of several pages."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from tenfold.chaos.selftest.scenarios.call import Call
from tenfold.chaos.selftest.scenarios.journey import SHORT_DEADLINE_S, STEP_S, Journey
from tenfold.chaos.selftest.scenarios.scenario import Scenario, WholeRun, journeys, long_calls
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.blob import files
from tenfold.client.blob.file_objects import Reader, Writer
from tenfold.client.blob.sources import IO_BYTES
from tenfold.client.client import Client
from tenfold.cluster.formats.chunks import BLOCK_BYTES
from tenfold.proto.gen.blob_pb2 import BlobAnswer, BlobQuery

OBJECT_BYTES = 2 * BLOCK_BYTES + 1234
LISTED_KEYS = 6
PAGE_ENTRIES = 3
RESET_SHARE = 0.5
MESSAGES_BEFORE_RESET = range(2, 9)

OpenFile = AbstractAsyncContextManager[Reader | Writer]


async def read_replicas(journey: Journey) -> None:
    await journey.steady.blob.create(journey.prefix)
    await _keep_downloading(journey)


async def read_encrypted_fragments(journey: Journey) -> None:
    await journey.steady.blob.create(journey.prefix, encrypted=True, coding="2+1")
    await _keep_downloading(journey)


async def _keep_downloading(journey: Journey) -> None:
    """Read one object as a whole, in blocks, and in ranges."""
    blobs = journey.client.blob
    bucket = journey.prefix
    content = journey.rng.randbytes(OBJECT_BYTES)
    await journey.steady.blob.put(bucket, "video", content)
    open_file = Call(blobs.open, bucket, "video")
    await journey.begin()

    async def read_blocks(opening: OpenFile) -> bytes:
        async with opening as file:
            assert isinstance(file, Reader)
            blocks = [await file.read(journey.rng.randrange(1, BLOCK_BYTES))]
            async for block in file.blocks():
                if len(blocks) == 1:
                    await journey.until_disruption()
                blocks.append(block)
            return b"".join(blocks)

    async def read_on_after_errors(opening: OpenFile) -> bytes:
        async with opening as file:
            assert isinstance(file, Reader)
            head = await file.peek(journey.rng.randrange(BLOCK_BYTES))
            file.seek(len(head))
            await journey.until_disruption()
            while True:
                with journey.attempting(open_file):
                    return head + await file.read()
                await asyncio.sleep(STEP_S)

    await run_together(
        [
            journey.keep_reading(open_file, read_blocks, content),
            journey.keep_reading(open_file, read_on_after_errors, content),
            journey.keep_asking(Call(blobs.get, bucket, "video"), lambda data: data, content),
        ]
    )


async def download_to_file(journey: Journey) -> None:
    """Let a disruption begin when a part of the file has been written. After an error, the next call resumes."""
    bucket = journey.prefix
    content = journey.rng.randbytes(IO_BYTES + OBJECT_BYTES)
    await journey.steady.blob.create(bucket)
    await journey.steady.blob.put(bucket, "image", content)
    has_waited = False
    await journey.begin()

    async def progress(done: int, total: int) -> None:
        nonlocal has_waited
        if done and not has_waited:
            has_waited = True
            await journey.until_disruption()

    async def take_file(download: Awaitable[object]) -> bytes:
        nonlocal has_waited
        await download
        has_waited = False
        await journey.pause()
        return _read_and_delete(path)

    with TemporaryDirectory() as folder:
        path = Path(folder, "image")
        call = Call(journey.client.blob.download_file, bucket, "image", str(path), progress=progress)
        await journey.keep_reading(call, take_file, content)


def _read_and_delete(path: Path) -> bytes:
    content = path.read_bytes()
    path.unlink()
    return content


def _create_file(path: Path, content: bytes) -> str:
    path.write_bytes(content)
    return str(path)


class _Upload(NamedTuple):
    call: Call[Any]
    run: Callable[[Any], Awaitable[object]] = lambda result: result
    is_retried: bool = True


async def upload_replicas(journey: Journey) -> None:
    await journey.steady.blob.create(journey.prefix)
    await _keep_uploading(journey)


async def upload_encrypted_fragments(journey: Journey) -> None:
    await journey.steady.blob.create(journey.prefix, encrypted=True, coding="2+1")
    await _keep_uploading(journey)


async def _keep_uploading(journey: Journey) -> None:
    """Upload from each kind of source in turn, so that a disruption falls into the transfer.

    Few faults cause a retry, because a majority of the files suffices. Uploads therefore also have their connections
    reset: each source's first at once, and later ones at random.
    """
    blobs = journey.client.blob
    bucket = journey.prefix
    content = journey.rng.randbytes(OBJECT_BYTES)
    await journey.steady.blob.put(bucket, "original", content)
    await journey.begin()

    async def write_file(opening: OpenFile) -> None:
        async with opening as file:
            assert isinstance(file, Writer)
            await file.write(content[:BLOCK_BYTES])
            await file.write(content[BLOCK_BYTES:])

    async def pieces() -> AsyncIterator[bytes]:
        yield content[:-1]
        await asyncio.sleep(0 if journey.is_over else STEP_S)
        yield content[-1:]

    def seekable_file() -> BytesIO:
        file = BytesIO(b"header" + content)
        file.seek(len(b"header"))
        return file

    uploads: list[Callable[[str], _Upload]] = [
        lambda key: _Upload(Call(blobs.open, bucket, key, "wb"), write_file),
        lambda key: _Upload(Call(blobs.put, bucket, key, pieces)),
        lambda key: _Upload(Call(blobs.put, bucket, key, pieces()), is_retried=False),
        lambda key: _Upload(Call(blobs.put, bucket, key, seekable_file(), if_absent=True)),
        lambda key: _Upload(Call(blobs.copy, bucket, "original", bucket, key)),
    ]
    journey.rng.shuffle(uploads)
    for number, create_upload in zip(journey.rounds(), itertools.cycle(uploads), strict=False):
        key = f"upload-{number}"
        upload = create_upload(key)
        is_first = number <= len(uploads)
        if not (is_first and upload.is_retried):
            await journey.until_disruption()
        is_reset = upload.is_retried and not journey.is_over and (is_first or journey.rng.random() < RESET_SHARE)
        with journey.link.resetting_after(journey.rng.choice(MESSAGES_BEFORE_RESET)) if is_reset else nullcontext():
            await _check_upload(journey, upload, key, content)


async def _check_upload(journey: Journey, upload: _Upload, key: str, content: bytes) -> bool:
    """Run an upload, and return whether it has stored the object. After an error, it may have stored nothing."""
    since_ns = journey.recent_ns()
    deadline_s = journey.draw_deadline_s()
    call = upload.call.within(deadline_s)
    has_succeeded = False
    with journey.attempting(call, deadline_s if upload.is_retried else 0.0):
        await upload.run(call())
        has_succeeded = True
    stored = await journey.answer(Call(journey.steady.blob.get, journey.prefix, key))
    if has_succeeded or stored is not None:
        journey.expect(call, stored, content, since_ns, "stored")
        await journey.answer(Call(journey.steady.blob.delete, journey.prefix, key))
    return stored is not None


async def upload_in_parts(journey: Journey) -> None:
    """Upload one file of two parts into a disconnection, and resume after an error. It is too large to repeat."""
    bucket = journey.prefix
    await journey.steady.blob.create(bucket)
    await journey.begin()
    while not journey.link.cuts_ns and not journey.is_over:
        await journey.pause()
    await journey.until_disruption()
    if journey.is_over:
        return
    pattern = journey.rng.randbytes(OBJECT_BYTES)
    content = pattern * (files.PART_BYTES // len(pattern) + 1)
    with TemporaryDirectory() as folder:
        path = _create_file(Path(folder, "backup"), content)
        upload = _Upload(Call(journey.client.blob.upload_file, path, bucket, "backup"))
        await journey.until_disruption()
        while not await _check_upload(journey, upload, "backup", content):
            await asyncio.sleep(2 * SHORT_DEADLINE_S)


async def list_objects(journey: Journey) -> None:
    """List keys, folders and versions that no longer change."""
    blobs = journey.client.blob
    bucket = journey.prefix
    await journey.steady.blob.create(bucket, versions=True)
    folders = [f"{number}/" for number in range(LISTED_KEYS)]
    keys = [f"{folder}photo" for folder in folders]
    for content in ("1", "22"):
        await asyncio.gather(*(journey.steady.blob.put(bucket, key, content) for key in keys))
    versions = [(key, size) for key in keys for size in (2, 1)]
    _use_short_pages(journey.client)
    await journey.begin()
    await run_together(
        [
            journey.keep_iterating(Call(blobs.scan, bucket, delimiter="/"), lambda entry: entry.key, folders),
            journey.keep_iterating(Call(blobs.scan, bucket, versions=True), lambda row: (row.key, row.size), versions),
            journey.keep_asking(Call(blobs.list, bucket), lambda entries: [entry.key for entry in entries], keys),
            journey.keep_asking(Call(blobs.stat, bucket, keys[0]), lambda entry: entry and entry.size, 2),
            journey.keep_asking(
                Call(blobs.buckets), lambda rows: [row.name for row in rows if row.name == bucket], [bucket]
            ),
        ]
    )


def _use_short_pages(client: Client) -> None:
    """Make the nodes return short pages, so that a small bucket has several."""
    blobs: Any = client.blob
    run_query = client.blob._store.run_query

    async def query_short_page(kind: BlobQuery.Kind.ValueType, /, bucket: str, **fields: Any) -> BlobAnswer:
        if kind == BlobQuery.LIST:
            fields["count"] = min(fields["count"], PAGE_ENTRIES)
        return await run_query(kind, bucket, **fields)

    blobs._store.run_query = query_short_page


LONG_CALLS = long_calls(
    "blob", "An interrupted transfer or listing neither skips nor repeats data.", bug="downloads-end-at-errors"
)
USES_FILES = "It transfers a local file."
JOURNEYS = (
    *journeys(LONG_CALLS, read_replicas, read_encrypted_fragments),
    Scenario(LONG_CALLS, download_to_file, trigger=WholeRun(), needs_processes=USES_FILES),
    *journeys(LONG_CALLS, upload_replicas, upload_encrypted_fragments),
    Scenario(LONG_CALLS, upload_in_parts, trigger=WholeRun(), needs_processes=USES_FILES),
    *journeys(LONG_CALLS, list_objects),
)
