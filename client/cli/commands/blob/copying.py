"""Parses object locations (BUCKET/KEY or s3://BUCKET/KEY), and plans and runs the copies of `blob cp`.

`Blob` is the client of Tenfold's S3-compatible object store. Throughout this module, `source` and `target` as strings
are the command's FROM and TO arguments, and `recursive` is its --recursive flag. A recursive upload or download skips
the destinations that are already up to date.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import typer

from tenfold.client.blob import Blob
from tenfold.client.blob.files import PartialFiles, format_mtime, matches_file
from tenfold.client.blob.state import Object
from tenfold.client.blob.store import BUCKET_NAME
from tenfold.client.cli.output import Exit, fail
from tenfold.client.cli.progress import Progress
from tenfold.client.core.tasks import map_concurrently
from tenfold.cluster.errors import Code, NotFound, TenfoldError
from tenfold.cluster.formats.chunks import INLINE_BYTES_MAX

SCHEME = "s3://"
CONCURRENT_COPIES = 8
CONCURRENT_SMALL_COPIES = 128
"""Small objects are stored in the log, so those that are copied at once share commits."""
LISTED_OBJECTS_PER_FILE_MAX = 4
"""If the target folder has more objects than this for each file, looking up the files is cheaper than listing it."""


class ObjectPath(NamedTuple):
    """The location of an object or of a key prefix. With an empty key, it is a whole bucket.

    Typer shows this class's name in the help.
    """

    bucket: str
    key: str

    def __str__(self) -> str:
        return f"{self.bucket}/{self.key}"

    @property
    def folder(self) -> str:
        """The key as a folder prefix: empty, or ending in a slash."""
        return f"{self.key}/" if self.key and not self.key.endswith("/") else self.key

    def destination(self, name: str, recursive: bool) -> ObjectPath:
        """Return where a file or object called `name` goes when it is copied to this location.

        If this location is a bucket or a folder, or the copy is recursive, `name` is appended to it. Otherwise this
        location is the destination itself.
        """
        is_folder = recursive or not self.key or self.key.endswith("/")
        return ObjectPath(self.bucket, self.folder + name) if is_folder else self


def parse_object_path(argument: str, param_hint: str | None = None) -> ObjectPath:
    """Parse BUCKET/KEY or s3://BUCKET/KEY. The key may be empty.

    Raises typer.BadParameter if the bucket's name is invalid. `param_hint` names the argument in that error.
    """
    bucket, _, key = argument.removeprefix(SCHEME).partition("/")
    if not BUCKET_NAME.fullmatch(bucket):
        problem = "must be BUCKET/KEY, where the bucket's name has 3 to 63 characters: a-z, 0-9, hyphens and dots"
        raise typer.BadParameter(f"{argument!r} {problem}", param_hint=param_hint)
    return ObjectPath(bucket, key)


class Copy(NamedTuple):
    """One planned upload, download or copy.

    `run(progress=callback)` performs it. It calls `callback(bytes_done, bytes_total)` at least once, unless it skips
    a destination that is up to date.
    """

    object_bytes: int
    run: Callable[..., Awaitable[object]]
    is_within_cluster: bool = False

    @property
    def size_bytes(self) -> int:
        """The bytes that pass through this process."""
        return 0 if self.is_within_cluster else self.object_bytes


async def plan_copies(blob: Blob, source: str, target: str, recursive: bool) -> list[Copy]:
    """Return the copies for `cp SOURCE TARGET`. The source is a local path if that exists, and otherwise an object.

    Raises BadParameter if the source can be read as either. Nothing is copied yet, but planning a recursive download
    creates its local directories.
    """
    if not _is_local_path(source):
        return await _plan_object_copies(blob, source, target, recursive)
    if not await _starts_with_bucket(blob, source):
        return await _plan_uploads(blob, source, target, recursive)
    if target.startswith((".", "/")):  # No bucket's name does, so this cannot be an upload.
        return await _plan_object_copies(blob, source, target, recursive)
    readings = f"write ./{source} to upload the local one, or {SCHEME}{source} to copy from the bucket"
    raise typer.BadParameter(f"{source} is both a local path and a place in a bucket; {readings}", param_hint="FROM")


async def _starts_with_bucket(blob: Blob, argument: str) -> bool:
    """Return whether the argument's first part names a bucket that exists, and in which the caller has any right."""
    bucket, _, _ = argument.partition("/")
    if not BUCKET_NAME.fullmatch(bucket):
        return False
    try:
        await blob.settings(bucket)
    except TenfoldError as error:
        if isinstance(error, NotFound) or error.code is Code.PERMISSION_DENIED:
            return False
        raise
    return True


def _is_local_path(argument: str) -> bool:
    """Return whether the argument names an existing file or directory. One that starts with s3:// never does."""
    return not argument.startswith(SCHEME) and Path(argument).exists()


async def _plan_uploads(blob: Blob, source: str, target: str, recursive: bool) -> list[Copy]:
    """Plan the upload of the local file `source`, or of every file under it if it is a directory."""
    path = Path(source)
    files = _find_files(source, recursive)
    location = parse_object_path(target, "TO")
    listed = None
    if len(files) > 1:
        limit = LISTED_OBJECTS_PER_FILE_MAX * len(files)
        listed = await blob._store.list_with_metadata(location.bucket, location.folder, limit)
    needs_lookup = recursive and listed is None
    copies = []
    for file in files:
        name = file.name if file == path else file.relative_to(path).as_posix()
        destination = location.destination(name, recursive)
        stat = file.stat()
        existing = listed.get(destination.key) if listed else None
        if existing and matches_file(existing, stat.st_size, format_mtime(stat)):
            copies.append(Copy(stat.st_size, _skip))
        else:
            copies.append(Copy(stat.st_size, partial(blob.upload_file, file, *destination, if_changed=needs_lookup)))
    return copies


def _find_files(source: str, recursive: bool) -> list[Path]:
    """Return the file `source`, or every file under it if it is a directory."""
    path = Path(source)
    if not path.is_dir():
        return [path]
    if not recursive:
        raise typer.BadParameter(f"{source} is a directory; pass --recursive to copy its contents", param_hint="FROM")
    return sorted(entry for entry in path.rglob("*") if entry.is_file())


async def _skip(*, progress: Callable[[int, int], object]) -> None:
    """Leave a destination that is up to date as it is."""


async def _plan_object_copies(blob: Blob, source: str, target: str, recursive: bool) -> list[Copy]:
    """Plan copies within the cluster if `target` starts with s3://, and otherwise downloads.

    `source` is one object, or with `recursive` a folder. The command fails if no object is found there.
    """
    try:
        origin = parse_object_path(source)
    except typer.BadParameter:  # It is neither an existing path nor an object's location, so probably a mistyped path.
        fail(Exit.FAILED, f"no such file: {source}")
    objects = await _list_folder(blob, origin) if recursive else await _list_one_object(blob, origin)
    if not objects:
        fail(Exit.FAILED, f"no such file: {source}, and no object {origin.key!r} in bucket {origin.bucket!r}")
    partial_files = PartialFiles()
    copies = []
    for entry in objects:
        _, _, base_name = entry.key.rpartition("/")
        name = entry.key.removeprefix(origin.folder) if recursive else base_name
        if target.startswith(SCHEME):
            destination = parse_object_path(target, "TO").destination(name, recursive)
            copy = partial(_copy_object, blob, ObjectPath(origin.bucket, entry.key), destination)
            copies.append(Copy(entry.size or 0, copy, is_within_cluster=True))
        else:
            file = _prepare_download_path(target, name, recursive)
            download = partial(
                blob._store.download, origin.bucket, entry.key, file, partial_files, if_changed=recursive
            )
            copies.append(Copy(entry.size or 0, download))
    return copies


async def _list_folder(blob: Blob, location: ObjectPath) -> list[Object]:
    """Return all objects under a folder, except those whose key ends in a slash, which only mark a folder."""
    return [entry async for entry in blob.scan(location.bucket, location.folder) if not entry.key.endswith("/")]


async def _list_one_object(blob: Blob, location: ObjectPath) -> list[Object]:
    """Return a list with the object at `location`, or an empty list if there is none."""
    metadata = await blob.stat(*location) if location.key else None
    return [] if metadata is None else [metadata]


async def _copy_object(
    blob: Blob, source: ObjectPath, destination: ObjectPath, *, progress: Callable[[int, int], object]
) -> None:
    """Copy an object within the cluster, and report its completion to `progress`."""
    await blob.copy(*source, *destination)
    progress(0, 0)  # Counts the object as copied rather than skipped.


def _prepare_download_path(target: str, name: str, recursive: bool) -> Path:
    """Return the local path for the object `name`. A recursive download also creates the path's directories.

    The path is `target/name` if `target` stands for a directory, and otherwise `target` itself. The command fails if
    the appended name has a part such as `..`, which could lead out of the target directory. It also fails if the
    download is not recursive and the path's directory does not exist.
    """
    path = Path(target)
    if recursive or target.endswith("/") or path.is_dir():
        if any(part in ("", ".", "..") for part in name.split("/")):
            fail(Exit.FAILED, f"the key {name!r} is not a valid file name under {target}")
        path = path / name
    if recursive:
        path.parent.mkdir(parents=True, exist_ok=True)
    elif not path.parent.is_dir():
        hint = "" if path.is_absolute() else f"; to copy to a bucket, write {SCHEME}{target}"
        fail(Exit.FAILED, f"no such directory: {path.parent}{hint}")
    return path


async def run_copies(copies: Sequence[Copy]) -> list[int]:
    """Run the copies concurrently with a progress bar. Return the sizes of those that were not skipped."""
    from rich.filesize import decimal  # Imported late to keep start-up fast.

    total_bytes = sum(copy.size_bytes for copy in copies)
    copied_bytes = 0
    bytes_by_index: dict[int, int] = {}  # Has an entry for each copy that has reported progress.

    async def run_copy(index: int) -> None:
        """Run the copy at `index`, and report its progress to the shared progress bar."""

        def on_progress(bytes_done: int, _bytes_total: int) -> None:
            """Add this copy's newly transferred bytes to the total, and update the progress bar."""
            nonlocal copied_bytes
            copied_bytes += bytes_done - bytes_by_index.get(index, 0)
            bytes_by_index[index] = bytes_done
            progress.update(copied_bytes, total_bytes, f"{decimal(copied_bytes)} of {decimal(total_bytes)}")

        await copies[index].run(progress=on_progress)

    small = [index for index, copy in enumerate(copies) if copy.object_bytes <= INLINE_BYTES_MAX]
    large = [index for index, copy in enumerate(copies) if copy.object_bytes > INLINE_BYTES_MAX]
    with Progress("copy", quiet_if_fast=True) as progress:
        await map_concurrently(run_copy, small, CONCURRENT_SMALL_COPIES)
        await map_concurrently(run_copy, large, CONCURRENT_COPIES)
    return [copies[index].size_bytes for index in bytes_by_index]
