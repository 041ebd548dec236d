"""Keep the data of a benchmark on a disk. Many systems have /tmp in memory, where an fsync costs nothing."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")
LASTING_FOLDER = "/var/tmp"
"""Its files outlast a reboot, so it is on a disk."""


def name_file_system(folder: str | None = None) -> str:
    """Return the type of a folder's file system, such as "ext4". By default, that is the temporary folder."""
    path = Path(folder or tempfile.gettempdir()).resolve()
    types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    return next((types[parent] for parent in (path, *path.parents) if parent in types), "unknown")


@contextmanager
def temporary_files_on_disk() -> Iterator[None]:
    """Move the temporary folder of this process and its children to a disk for the block, if it is in memory."""
    if name_file_system() not in MEMORY_FILE_SYSTEMS or not os.access(LASTING_FOLDER, os.W_OK):
        yield
        return
    folder = tempfile.gettempdir()
    tempfile.tempdir = os.environ["TMPDIR"] = LASTING_FOLDER
    try:
        yield
    finally:
        tempfile.tempdir = os.environ["TMPDIR"] = folder


def describe_data_in_memory() -> str:
    """Return a warning if the temporary folder is in memory, or "" if it is on a disk."""
    if (file_system := name_file_system()) not in MEMORY_FILE_SYSTEMS:
        return ""
    return f"Warning: the data was on a {file_system}, where an fsync costs nothing. Set TMPDIR to a folder on a disk."
