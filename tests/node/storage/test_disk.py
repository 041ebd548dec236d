"""The real disk: gathered writes, what a full or failing disk does, where syncs run, and one process per directory."""

import asyncio
import ctypes
import errno
import os
import resource
import signal
import subprocess
import sys
import time
from unittest.mock import Mock

import pytest

from tenfold.cluster.local.sync_journal import SyncJournal, read_durable_sizes
from tenfold.cluster.ports import DiskFull, StorageFailed
from tenfold.node.storage.disk import (
    JOIN_BYTES_MAX,
    PIECES_MAX,
    DirectoryInUse,
    RealDisk,
    Syncer,
    boot_id,
    sync_file_system,
)
from tests.cluster.wire.forked_child import error_in_forked_child


@pytest.fixture
def disk(tmp_path):
    disk = RealDisk(tmp_path)
    yield disk
    disk.close()


async def test_pieces_are_written_in_order_whatever_their_number_and_size(disk):
    small = [b"%d," % n for n in range(3 * PIECES_MAX + 7)]
    large = [os.urandom(1500) for _ in range(2 * PIECES_MAX)]
    assert sum(map(len, large)) > JOIN_BYTES_MAX
    file = disk.create("a")
    assert file.append(small) == len(b"".join(small))
    file.append(large)
    await file.sync()
    whole = b"".join(small + large)
    assert file.size() == len(whole) and file.read(0, len(whole) + 10) == whole
    assert file.read(5, 7) == whole[5:12] and file.read(len(whole), 5) == b""
    file.close()
    again = disk.open("a", writable=True)
    again.append([b"end"])
    assert again.read(len(whole), 10) == b"end"
    again.truncate(4)
    assert again.append([b"x"]) == 5 and again.read(0, 10) == whole[:4] + b"x"
    with pytest.raises(AssertionError):
        again.truncate(6)


async def test_short_writes_are_continued(disk, monkeypatch):
    pwritev = os.pwritev
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwritev", lambda fd, pieces, at: pwritev(fd, [b"".join(pieces)[:3]], at))
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: pwrite(fd, data[:2], at))
    file = disk.create("a")
    file.append([b"hello", b" ", b"world"])
    assert file.append([b"!"]) == 12 and file.read(0, 20) == b"hello world!"


async def test_directory_operations(disk, tmp_path):
    disk.make_directory("x/y")
    disk.create("x/y/b").close()
    disk.create("x/y/a").close()
    assert disk.list("x/y") == ["a", "b"] and disk.list("nowhere") == [] and disk.exists("x/y/a")
    with pytest.raises(FileExistsError):
        disk.create("x/y/a")
    with pytest.raises(FileNotFoundError):
        disk.open("x/y/c")
    disk.rename("x/y/a", "x/y/c")
    disk.remove("x/y/b")
    disk.sync_directory("x/y")
    assert disk.list("x/y") == ["c"]
    with pytest.raises(AssertionError, match="inside"):
        disk.open("../secret")
    with pytest.raises(StorageFailed, match="remove"):
        disk.remove("x/y/b")


def test_a_full_disk_leaves_the_file_as_it_was(tmp_path):
    """The size limit of a process gives the same short write and then an error as a full disk does."""

    def fill():
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        file = RealDisk(tmp_path).create("a")
        file.append([b"x" * 100])
        resource.setrlimit(resource.RLIMIT_FSIZE, (5000, resource.RLIM_INFINITY))
        with pytest.raises(DiskFull, match=str(tmp_path / "a")):
            file.append([b"y" * 9000])
        assert file.size() == os.path.getsize(tmp_path / "a") == 100
        assert file.append([b"z" * 10]) == 110
        asyncio.run(file.sync())
        assert file.read(95, 100) == b"x" * 5 + b"z" * 10
        raise EOFError("all is as it was")

    assert error_in_forked_child(fill) == "all is as it was"


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
async def test_a_failed_sync_poisons_the_file(disk, monkeypatch, number):
    """This includes ENOSPC. After a failed sync the file's contents are unknown, so the error is never DiskFull."""
    file = disk.create("a")
    file.append([b"x"])

    def fails(descriptor):
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patched:
        patched.setattr(os, "fdatasync", fails)
        with pytest.raises(StorageFailed) as failure:
            await file.sync()
        assert not isinstance(failure.value, DiskFull)
    for call in (lambda: file.append([b"y"]), lambda: file.read(0, 1), file.size, lambda: file.truncate(0)):
        with pytest.raises(StorageFailed, match="sync failed"):
            call()
    with pytest.raises(StorageFailed, match="sync failed"):
        await file.sync()
    file.close()


async def test_syncs_run_on_the_thread_when_the_disk_is_slow_and_fail_there_too(disk, monkeypatch):
    file = disk.create("a")
    disk.syncer.inline = False
    file.append([b"x"])
    async with asyncio.timeout(10):
        await file.sync()
    assert disk.syncer.counts == {"inline": 0, "thread": 1} and disk.last_sync_s > 0

    def fails(descriptor):
        raise OSError(errno.EIO, "broken")

    monkeypatch.setattr(os, "fdatasync", fails)
    disk.syncer.inline = False
    async with asyncio.timeout(10):
        with pytest.raises(StorageFailed, match="broken"):
            await file.sync()


def test_sync_stays_inline_on_a_fast_disk_with_busy_cores():
    syncer = Syncer()

    def inline_after(*seconds):
        for duration in seconds:
            syncer.observe(syncer.inline, duration)
        return syncer.inline

    assert inline_after(*[0.0003, 0.004, 0.012] * 10), "most have waited for a core"
    assert not inline_after(*[0.002] * 7), "the disk is slow"
    assert not inline_after(0.0003, 0.0003) and inline_after(0.0003)
    assert not inline_after(Syncer.STALL_S), "one stall is enough"
    assert not inline_after(*[0.0003] * (Syncer.AFTER_STALL - 1)) and inline_after(0.0003)


def test_directory_is_locked_by_one_process(tmp_path):
    disk = RealDisk(tmp_path)
    program = (
        "import sys; from pathlib import Path; from tenfold.node.storage.disk import RealDisk; "
        "RealDisk(Path(sys.argv[1]))"
    )
    run = [sys.executable, "-c", program, str(tmp_path)]
    second_process = subprocess.run(run, capture_output=True, text=True, timeout=60)
    assert (
        second_process.returncode == 1
        and "DirectoryInUse" in second_process.stderr
        and str(tmp_path) in second_process.stderr
    )
    with pytest.raises(DirectoryInUse):
        RealDisk(tmp_path)
    disk.close()
    RealDisk(tmp_path).close()


def failing(number):
    return Mock(side_effect=OSError(number, os.strerror(number)))


@pytest.mark.parametrize(("number", "error_type"), [(errno.EIO, StorageFailed), (errno.ENOSPC, DiskFull)])
@pytest.mark.parametrize(
    ("system_call", "operation"),
    [
        ("pwrite", lambda disk, file: file.overwrite(b"x")),
        ("pread", lambda disk, file: file.read(0, 1)),
        ("open", lambda disk, file: disk.create("b")),
        ("open", lambda disk, file: RealDisk(disk.root / "b")),
        ("mkdir", lambda disk, file: disk.make_directory("b")),
        ("rename", lambda disk, file: disk.rename("a", "b")),
    ],
)
def test_a_failed_system_call_is_a_storage_error_with_the_path(
    disk, monkeypatch, system_call, operation, number, error_type
):
    file = disk.create("a")
    with monkeypatch.context() as patched, pytest.raises(StorageFailed, match=str(disk.root)) as failure:
        patched.setattr(os, system_call, failing(number))
        operation(disk, file)
    assert failure.type is error_type
    file.close()


@pytest.mark.parametrize(
    ("operation", "problem"),
    [(lambda file: file.append([b"x"]), "could not be undone"), (lambda file: file.truncate(0), "truncate failed")],
)
def test_a_failed_truncation_poisons_the_file(disk, monkeypatch, operation, problem):
    """The end of the file is unknown, so a retry must not succeed."""
    file = disk.create("a")
    with monkeypatch.context() as patched, pytest.raises(StorageFailed):
        patched.setattr(os, "pwritev", failing(errno.ENOSPC))
        patched.setattr(os, "ftruncate", failing(errno.EIO))
        operation(file)
    with pytest.raises(StorageFailed, match=problem):
        file.append([b"y"])
    file.close()


async def test_the_journal_follows_a_file_to_its_new_name(disk):
    disk.journal = SyncJournal(disk.root)
    disk.journal.begin()
    file = disk.create("old")
    file.append([b"synced"])
    await file.sync()
    file.append([b"pending"])
    file.close()
    disk.rename("old", "new")
    assert read_durable_sizes(disk.root, time.monotonic()) == {disk.root / "new": len(b"synced")}


async def test_a_sync_that_the_journal_cannot_record_poisons_the_file(disk):
    disk.journal = Mock(skips_log_syncs=False, record_sync=failing(errno.ENOSPC))
    file = disk.create("a")
    with pytest.raises(StorageFailed, match="recording a sync failed"):
        await file.sync()
    with pytest.raises(StorageFailed, match="recording a sync failed"):
        file.append([b"x"])
    file.close()


def test_a_new_directory_is_synced_into_its_parent(disk, monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    disk.make_directory("outer/inner")
    assert synced == [parent.stat().st_ino for parent in (disk.root, disk.root / "outer")]


def test_a_failed_directory_sync_is_never_a_full_disk(disk, monkeypatch):
    """Callers retry after DiskFull, and a second sync could report success for lost changes."""
    monkeypatch.setattr(os, "fsync", failing(errno.ENOSPC))
    with pytest.raises(StorageFailed, match="sync directory") as failure:
        disk.sync_directory("")
    assert failure.type is StorageFailed


def test_a_failed_file_system_sync_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(ctypes, "CDLL", Mock(return_value=Mock(syncfs=lambda descriptor: -1)))
    monkeypatch.setattr(ctypes, "get_errno", lambda: errno.EIO)
    with pytest.raises(StorageFailed, match=os.strerror(errno.EIO)):
        sync_file_system(tmp_path)


def test_an_unreadable_boot_id_is_empty(tmp_path, monkeypatch):
    monkeypatch.setattr("tenfold.node.storage.disk.BOOT_ID", tmp_path / "missing")
    assert boot_id() == ""
