"""The `Folder` interface of cluster/ports.py on the real file system. It holds the object store's chunk files.

Every method may block, so callers run it on a thread. Failures raise OSError.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from tenfold.cluster.local.sync_journal import SyncJournal
from tenfold.node.storage.disk import fsync_directory


class RealFolder:
    """A flat directory of large files. The directory is created together with its first file."""

    def __init__(self, root: Path, journal: SyncJournal | None = None) -> None:
        self._root = root
        self._journal = journal

    def names(self) -> list[str]:
        """Return the sorted file names, or an empty list if the directory does not exist yet."""
        try:
            return sorted(os.listdir(self._root))
        except FileNotFoundError:  # No file has been written yet.
            return []

    def size(self, name: str) -> int:
        return os.stat(self._root / name).st_size

    def append(self, name: str, data: bytes) -> None:
        """Append to a file without syncing it. The file and the directory are created if necessary."""
        if not self._root.exists():
            self._root.mkdir(exist_ok=True)
            fsync_directory(self._root.parent)
        with open(self._root / name, "ab", buffering=0) as file:
            if self._journal is not None and file.tell() == 0:
                self._journal.record_creation(file.fileno(), self._root / name)
            unwritten = memoryview(data)
            while unwritten:  # An unbuffered write may take only a part.
                written_bytes = file.write(unwritten)
                unwritten = unwritten[written_bytes:]

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Read up to `size` bytes from `offset`."""
        with open(self._root / name, "rb", buffering=0) as file:
            return os.pread(file.fileno(), size, offset)

    def sync(self, name: str) -> None:
        """Make the file's contents durable."""
        with open(self._root / name, "rb", buffering=0) as file:
            os.fdatasync(file.fileno())
            if self._journal is not None:
                self._journal.record_sync(file.fileno(), os.fstat(file.fileno()).st_size)

    def rename(self, old: str, new: str) -> None:
        """Rename a file durably, replacing any file with the new name."""
        if self._journal is not None:
            self._journal.record_rename(self._root / old, self._root / new)
        try:
            os.rename(self._root / old, self._root / new)
        except IsADirectoryError:  # A damaged file system can turn a file into a directory.
            os.rename(self._root / new, self._root / f"{old}.directory")
            os.rename(self._root / old, self._root / new)
        fsync_directory(self._root)

    def remove(self, name: str) -> None:
        """Delete a file if it exists. The removal is not synced."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._root / name)

    def free(self) -> int:
        """Return the free space of the disk in bytes."""
        stats = os.statvfs(self._root if self._root.exists() else self._root.parent)
        return stats.f_bavail * stats.f_frsize
