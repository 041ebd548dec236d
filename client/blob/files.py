"""Resumable transfers between local files and objects.

Invariant: a resumed transfer never mixes two versions. An upload reuses only the parts whose digests match the file's
current content. A download reuses only a partial file that is named after the same version of the object.

A *record* is the stored form of an object, a `BlobObject`. Its *description*, which the messages call `about`, is its
headers, user metadata and tags. `made_ms` is its creation time.
"""

import asyncio
import fcntl
import math
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from decimal import Decimal
from functools import partial
from inspect import iscoroutine
from io import FileIO
from mimetypes import guess_type
from pathlib import Path
from stat import S_ISREG
from typing import IO

from xxhash import xxh3_64_hexdigest, xxh3_128

from tenfold.client.blob.bodies import split_into_blocks
from tenfold.client.blob.operations import BlobOperations
from tenfold.client.blob.sources import IO_BYTES
from tenfold.client.blob.state import (
    Object,
    Texts,
    build_description,
    from_pairs,
    object_from_record,
    object_from_result,
    s3_error_name,
    validate_key,
)
from tenfold.client.core.fencing import Fenced, parse_fences
from tenfold.client.core.pipes import read_pipe
from tenfold.client.core.tasks import Tasks, map_concurrently
from tenfold.client.core.user_threads import UserThreads
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.proto.gen.blob_pb2 import BlobAbout, BlobObject, BlobOp, BlobPart, BlobQuery
from tenfold.proto.gen.entry_pb2 import Fence

PART_BYTES = 16 * 1024 * 1024
PARTS_MAX = 10_000
"""The limit of S3. A very large file gets larger parts."""
CONCURRENT_PARTS = 4
UPLOADS_SEARCHED_MAX = 1000
"""How many incomplete uploads are searched for one to resume."""
COARSEST_TIME_NS = 2_000_000_000  # FAT stores times in steps of two seconds.
MTIME = "mtime"
"""The user metadata that holds a file's modification time in seconds since 1970. rclone uses the same."""
PARTIAL_SUFFIX = ".part"

Progress = Callable[[int, int], object]
"""Receives the bytes transferred so far and the total."""


def ignore_progress(done: int, total: int) -> None:
    """Ignore a progress report."""


class ProgressReporter:
    """Counts the bytes of a transfer, and calls the program's callback where it may use the client."""

    def __init__(self, callback: Progress, total_bytes: int, tasks: Tasks) -> None:
        self._callback = callback
        self._total_bytes = total_bytes
        self._tasks = tasks
        self._done_bytes = 0
        self._turn = asyncio.Lock()  # Parts finish concurrently, but their reports must not overlap.

    async def add(self, size: int) -> None:
        """Report that `size` more bytes are done. Raises what the callback raises."""
        if self._callback is ignore_progress:
            return
        async with self._turn:
            self._done_bytes += size
            result = await self._tasks.call_user(self._callback, self._done_bytes, self._total_bytes)
            if iscoroutine(result):
                with self._tasks.time_limits.suspended():
                    await result


class SourceFile(FileIO):
    """A file that is being uploaded. Its methods fail with CONDITION_FAILED if it has changed since it was opened.

    `stat` is the file's status when it was opened. `mtime` is its modification time as text, in seconds since 1970.
    """

    def __init__(self, path: str | Path, threads: UserThreads) -> None:
        super().__init__(os.fspath(path))
        self._threads = threads
        self.stat = os.fstat(self.fileno())
        self.mtime = format_mtime(self.stat)

    async def read_range(self, start: int, end: int) -> AsyncIterator[bytes]:
        """Yield the bytes from `start` up to but excluding `end`."""
        for offset in range(start, end, IO_BYTES):
            piece = await self._threads.run(os.pread, self.fileno(), min(IO_BYTES, end - offset), offset)
            self.check_unchanged()
            yield piece

    async def etag(self, start: int, end: int) -> str:
        """Return the ETag that this byte range gets when it is uploaded as a part."""
        digest = xxh3_128()
        async for piece in self.read_range(start, end):
            digest.update(piece)
        return digest.hexdigest()

    def check_unchanged(self) -> None:
        """Fail with CONDITION_FAILED if the size or modification time has changed since the file was opened."""
        current = os.fstat(self.fileno())
        if (current.st_size, current.st_mtime_ns) != (self.stat.st_size, self.stat.st_mtime_ns):
            raise TenfoldError(
                Code.CONDITION_FAILED, f"{self.name} changed during the upload and was not stored; upload it again"
            )


class PartialFiles:
    """The partial files that earlier downloads have left. Each directory is listed once, on first use."""

    def __init__(self) -> None:
        self._names_by_directory: dict[Path, list[str]] = {}

    def remove(self, directory: Path, prefix: str) -> None:
        """Delete the partial files in `directory` whose names start with `prefix`."""
        with suppress(PermissionError):  # A directory may be writable but not readable.
            if directory not in self._names_by_directory:
                names = os.listdir(directory)  # `glob` takes several times as long for each name
                self._names_by_directory[directory] = [name for name in names if name.endswith(PARTIAL_SUFFIX)]
            for name in self._names_by_directory[directory]:
                if name.startswith(prefix):
                    (directory / name).unlink(missing_ok=True)


class FileTransfers(BlobOperations):
    """The methods of `Blob` that upload and download files."""

    async def upload_file(
        self,
        path: str | Path,
        bucket: str,
        key: str,
        *,
        content_type: str = "",
        meta: Texts = None,
        if_changed: bool = False,
        if_fence: Fenced | None = None,
        progress: Progress = ignore_progress,
        deadline_s: float | None = None,
    ) -> Object:
        """Upload a file as an object and return the object's metadata.

        A large file is sent in parallel parts. After an interruption, repeating the call sends only the missing parts.
        With `if_changed`, the upload is skipped if the object has the file's size and modification time. `progress` is
        called with the bytes uploaded so far and the total. A pipe is uploaded in one pass, without resuming,
        `if_changed` or `progress`.

        If the file changes during the upload, the call fails with the code CONDITION_FAILED and stores no object.

        `content_type` defaults to a guess from the file's name. `meta` is user metadata, to which the file's
        modification time is added as "mtime". `if_fence` is as in `put`, also if the upload is skipped.
        """
        fences = parse_fences(if_fence, self.context.limits)
        content_type = content_type or guess_type(str(path))[0] or ""
        with self.context.each_request_within(deadline_s), SourceFile(path, self.context.tasks.file_threads) as source:
            validate_key(key)
            if not S_ISREG(source.stat.st_mode):  # a pipe
                return await self.upload_and_commit(
                    bucket, key, read_pipe(source), about=build_description(content_type, meta), fences=fences
                )
            meta_with_mtime = {MTIME: source.mtime, **(meta or {})}
            description = build_description(content_type, meta_with_mtime)
            mtime = meta_with_mtime[MTIME]
            if if_changed and (existing := await self._find_matching_object(source, bucket, key, mtime, fences)):
                return existing
            if source.stat.st_size <= PART_BYTES:
                return await self._upload_whole(source, bucket, key, description, progress, fences)
            return await self._upload_large_file(source, bucket, key, description, mtime, progress, fences)

    async def _find_matching_object(
        self, source: SourceFile, bucket: str, key: str, mtime: str, fences: Sequence[Fence]
    ) -> Object | None:
        """Return the object's metadata if it has the file's size and the modification time `mtime`, or else None."""
        if fences:  # An empty deletion checks and stores the tokens, so no former holder can change what is found.
            await self.execute(BlobOp.DELETE, bucket, fences=fences)
        record = await self._find_if_exists(bucket, key, brief=True)
        if record and matches_file(existing := object_from_record(record), source.stat.st_size, mtime):
            return existing
        return None

    async def _upload_whole(
        self,
        source: SourceFile,
        bucket: str,
        key: str,
        description: BlobAbout,
        progress: Progress,
        fences: Sequence[Fence],
    ) -> Object:
        """Send a file in a single upload, and report the progress once at the end."""
        size = source.stat.st_size
        created = await self.upload_and_commit(
            bucket, key, partial(source.read_range, 0, size), about=description, fences=fences
        )
        await ProgressReporter(progress, size, self.context.tasks).add(size)
        return created

    async def _upload_large_file(
        self,
        source: SourceFile,
        bucket: str,
        key: str,
        description: BlobAbout,
        mtime: str,
        progress: Progress,
        fences: Sequence[Fence],
    ) -> Object:
        """Send a file in parts, and start again if the multipart upload disappears meanwhile.

        In that case another client has probably resumed and completed it. An object that has the file's size and the
        modification time `mtime` is therefore accepted as the result.
        """
        while True:
            try:
                return await self._upload_in_parts(source, bucket, key, description, progress, fences)
            except TenfoldError as error:
                if s3_error_name(error) != "NoSuchUpload":
                    raise
            if existing := await self._find_matching_object(source, bucket, key, mtime, fences):
                return existing

    async def _upload_in_parts(
        self,
        source: SourceFile,
        bucket: str,
        key: str,
        description: BlobAbout,
        progress: Progress,
        fences: Sequence[Fence],
    ) -> Object:
        """Send a file as a multipart upload, skipping the parts that an earlier attempt has stored."""
        size = source.stat.st_size
        part_bytes = max(PART_BYTES, math.ceil(size / PARTS_MAX))
        upload_id, stored_parts = await self._resume_or_begin_upload(bucket, key, description)
        reporter = ProgressReporter(progress, size, self.context.tasks)

        async def upload_part(start: int) -> BlobPart:
            """Upload the part that begins at the offset `start`, unless an identical one is already stored."""
            number = start // part_bytes + 1
            end = min(size, start + part_bytes)
            stored = stored_parts.get(number)
            if stored is not None and (stored.size, stored.etag) == (end - start, await source.etag(start, end)):
                etag = stored.etag
            else:
                pieces = partial(source.read_range, start, end)
                part = await self.upload_and_commit(bucket, key, pieces, part={"number": number}, upload=upload_id)
                etag = part.etag
            await reporter.add(end - start)
            return BlobPart(number=number, etag=etag)

        parts = await map_concurrently(upload_part, range(0, size, part_bytes), CONCURRENT_PARTS)
        source.check_unchanged()
        result = await self.execute(
            BlobOp.COMPLETE_UPLOAD, bucket, key=key, upload=upload_id, parts=parts, fences=fences
        )
        return object_from_result(key, size, result)

    async def _resume_or_begin_upload(
        self, bucket: str, key: str, description: BlobAbout
    ) -> tuple[str, dict[int, BlobPart]]:
        """Return the ID of an incomplete multipart upload with this key and description, and its parts by number.

        If there is none, a new upload is started, which has no parts yet.
        """
        unfinished = await self.run_query(BlobQuery.UPLOADS, bucket, prefix=key, count=UPLOADS_SEARCHED_MAX)
        for upload in unfinished.uploads:
            if upload.key == key and upload.about == description:
                answer = await self.run_query(BlobQuery.PARTS, bucket, key=key, upload=upload.id, count=PARTS_MAX)
                return upload.id, {part.number: part for part in answer.parts}
        result = await self.execute(BlobOp.BEGIN_UPLOAD, bucket, key=key, about=description)
        return result.upload, {}

    async def download_file(
        self,
        bucket: str,
        key: str,
        path: str | Path,
        *,
        version: str = "",
        if_changed: bool = False,
        progress: Progress = ignore_progress,
        deadline_s: float | None = None,
    ) -> Object:
        """Download an object to a file and return the object's metadata.

        The file appears only when it is complete, and gets the modification time of the uploaded file. After an
        interruption, repeating the call resumes the download if the object is unchanged. With `if_changed`, the
        download is skipped if the file already has the right size and modification time. `progress` is called with the
        bytes downloaded so far and the total.

        Raises NotFound if the object does not exist. Fails with the code CONDITION_FAILED if another download is
        writing to `path`.
        """
        with self.context.each_request_within(deadline_s):
            return await self.download(
                bucket, key, path, PartialFiles(), version=version, if_changed=if_changed, progress=progress
            )

    async def download(
        self,
        bucket: str,
        key: str,
        path: str | Path,
        partial_files: PartialFiles,
        *,
        version: str = "",
        if_changed: bool,
        progress: Progress,
    ) -> Object:
        """Do what `download_file` does. Many downloads can share `partial_files`, and so one listing of a directory."""
        with self.context.tasks.until_closed():
            record = await self.find(bucket, key, version=version)
            if not (if_changed and _is_up_to_date(Path(path), record)):
                await self._write_to_file(record, path, partial_files, progress)
        return object_from_record(record)

    async def _write_to_file(
        self, record: BlobObject, path: str | Path, partial_files: PartialFiles, progress: Progress
    ) -> None:
        """Write an object to `path`, continuing after what an earlier attempt has written."""
        reporter = ProgressReporter(progress, record.size, self.context.tasks)
        with _open_download_target(Path(path), record, partial_files) as file:
            offset = file.tell() if file.seekable() else 0
            await reporter.add(offset)
            async for piece in split_into_blocks(self._read_with_retries(record, offset), IO_BYTES):
                await self.context.tasks.file_threads.run(_write_piece, file, piece, path)
                await reporter.add(len(piece))


def _write_piece(file: IO[bytes], piece: bytes, path: str | Path) -> None:
    try:
        file.write(piece)
        file.flush()
    except OSError as error:  # add the path to an error such as a full disk
        raise OSError(error.errno, error.strerror, str(path)) from None


def format_mtime(stat: os.stat_result) -> str:
    """Return a file's modification time as text, in seconds since 1970."""
    mtime_s = Decimal(stat.st_mtime_ns).scaleb(-9)  # a float would lose the nanoseconds
    return f"{mtime_s.normalize():f}"


def matches_file(existing: Object, size: int, mtime: str) -> bool:
    """Return whether an object was uploaded from a file with this size and modification time."""
    return existing.size == size and (existing.meta or {}).get(MTIME) == mtime


def _mtime_ns(record: BlobObject) -> int:
    """Return the modification time of the file that was uploaded, or else the creation time of the object."""
    try:
        return int(Decimal(from_pairs(record.about.meta)[MTIME]).scaleb(9))
    except KeyError, ArithmeticError, ValueError:
        return record.made_ms * 1_000_000


def _is_up_to_date(path: Path, record: BlobObject) -> bool:
    """Return whether the file exists with the object's size and modification time.

    A file system with coarser times has rounded the object's time down when the download set it.
    """
    if not path.exists():
        return False
    stat = path.stat()
    if stat.st_size != record.size:
        return False
    mtime_ns = _mtime_ns(record)
    return stat.st_mtime_ns == mtime_ns or (
        0 < mtime_ns - stat.st_mtime_ns < COARSEST_TIME_NS
        and stat.st_mtime_ns == _as_stored_ns(path.resolve().parent, mtime_ns)
    )


def _as_stored_ns(directory: Path, mtime_ns: int) -> int:
    """Return the modification time that a file in `directory` has after it was set to `mtime_ns`."""
    with tempfile.TemporaryFile(dir=directory) as file:
        os.utime(file.fileno(), ns=(mtime_ns, mtime_ns))
        return os.fstat(file.fileno()).st_mtime_ns


@contextmanager
def _open_download_target(path: Path, record: BlobObject, partial_files: PartialFiles) -> Iterator[IO[bytes]]:
    """Open the file to which a download writes: `path` itself for a device or a pipe, and otherwise a partial file."""
    if path.exists() and not path.is_file():  # a device or a pipe; opening a directory raises an error
        with path.open("wb") as file:
            yield file
        return
    with _open_partial_file(path.resolve(), record, partial_files) as file:
        yield file


@contextmanager
def _open_partial_file(path: Path, record: BlobObject, partial_files: PartialFiles) -> Iterator[IO[bytes]]:
    """Open and lock a hidden partial file beside `path` for appending, and rename it to `path` if the block succeeds.

    The file then has the object's modification time and the permissions of the file that it replaces. Success also
    removes the partial files of other versions. Fails with CONDITION_FAILED if the partial file is in use.
    """
    # The partial file is named `.HASH_OF_FILE_NAME-HASH_OF_VERSION.part`.
    prefix = f".{_short_hash(path.name)}-"
    version = f"{record.version} {record.made_ms} {record.etag}"
    partial_path = path.with_name(f"{prefix}{_short_hash(version)}{PARTIAL_SUFFIX}")
    with partial_path.open("ab") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise TenfoldError(
                Code.CONDITION_FAILED, f"another download is writing to {path}; wait for it to finish"
            ) from None
        yield file
        if path.exists():
            shutil.copymode(path, partial_path)
        with suppress(OverflowError, OSError):  # the metadata may contain a time that no file can have
            os.utime(partial_path, ns=(_mtime_ns(record), _mtime_ns(record)))
        partial_path.replace(path)
        partial_files.remove(path.parent, prefix)


def _short_hash(text: str) -> str:
    return xxh3_64_hexdigest(os.fsencode(text))
