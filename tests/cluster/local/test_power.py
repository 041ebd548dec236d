"""What a simulated power cut keeps and discards of the files that the real disk and folder have written."""

import time
from contextlib import closing
from random import Random

import pytest

from tenfold import InvalidArgument, LocalCluster
from tenfold.cluster.local.power import cut_power, discard_unsynced, prepare_for_power_cuts
from tenfold.cluster.local.sync_journal import WRITEBACK_S, SyncJournal, read_durable_sizes
from tenfold.cluster.protocols import PowerCutMode, ProtocolSettings, update_settings
from tenfold.node.storage.disk import RealDisk, RealFile
from tenfold.node.storage.folder import RealFolder


@pytest.fixture
def disk(tmp_path):
    with closing(RealDisk(tmp_path)) as disk:
        disk.journal = SyncJournal(tmp_path)
        disk.journal.begin()
        yield disk


async def write_segment(disk):
    """Write a file that is renamed while it is open, as the log does."""
    with closing(disk.create("temporary")) as file:
        file.append([b"head "])
        await file.sync()
        disk.rename("temporary", "segment")
        file.append([b"synced "])
        await file.sync()
        file.append([b"pending"])
    return disk.root / "segment"


async def test_a_cut_discards_exactly_the_unsynced_bytes_and_changes_the_boot_mark(disk):
    path = await write_segment(disk)
    mark = disk.journal.boot_mark()
    assert discard_unsynced(disk.root, time.monotonic()) == len(b"pending")
    assert path.read_bytes() == b"head synced "
    assert disk.journal.boot_mark() != mark


async def test_a_restart_of_the_process_makes_no_unsynced_bytes_durable(disk):
    path = await write_segment(disk)
    folder = RealFolder(disk.root / "chunks", disk.journal)
    folder.append("synced later", b"abc")
    for _ in range(2):
        SyncJournal(disk.root).begin()
    folder.sync("synced later")
    assert discard_unsynced(disk.root, time.monotonic()) == len(b"pending")
    assert path.read_bytes() == b"head synced "


async def test_a_tearing_cut_keeps_a_prefix_of_the_unsynced_bytes_and_sometimes_zeros(disk):
    tails = set()
    for seed in range(12):
        path = await write_segment(disk)
        discard_unsynced(disk.root, time.monotonic(), Random(seed))
        assert path.read_bytes().startswith(b"head synced ")
        tails.add(path.read_bytes().removeprefix(b"head synced "))
    assert all(b"pendin".startswith(tail.rstrip(b"\0")) for tail in tails)
    assert {tail.endswith(b"\0") for tail in tails if tail.startswith(b"p")} == {True, False}


async def test_a_skipped_sync_takes_effect_only_after_the_writeback_time(disk):
    disk.journal.skips_log_syncs = True
    before_s = time.monotonic()
    path = await write_segment(disk)
    assert sum(disk.syncer.counts.values()) == 1
    assert read_durable_sizes(disk.root, before_s + WRITEBACK_S / 2) == {path: len(b"head ")}
    assert read_durable_sizes(disk.root, time.monotonic() + WRITEBACK_S) == {path: len(b"head synced ")}


def test_a_blob_file_that_was_renamed_without_a_sync_loses_its_content(disk):
    folder = RealFolder(disk.root / "chunks", SyncJournal.find(disk.root))
    for name in ("synced", "unsynced"):
        folder.append("temporary", b"first ")
        folder.append("temporary", b"second")
        if name == "synced":
            folder.sync("temporary")
        folder.rename("temporary", name)
    discard_unsynced(disk.root, time.monotonic())
    assert [folder.read(name, 0, 100) for name in folder.names()] == [b"first second", b""]


async def test_a_kill_between_the_record_of_a_rename_and_the_rename_spares_the_old_file(disk):
    path = await write_segment(disk)
    disk.create("next").close()
    disk.journal.record_rename(disk.root / "next", path)
    discard_unsynced(disk.root, time.monotonic())
    assert path.read_bytes() == b"head synced "


def test_a_disk_without_a_journal_records_nothing(tmp_path):
    with closing(RealDisk(tmp_path)) as disk, closing(disk.create("segment")) as file:
        assert type(file) is RealFile
    assert SyncJournal.find(tmp_path) is None


async def test_an_existing_cluster_can_neither_be_prepared_for_power_cuts_nor_cut(tmp_path):
    cluster = LocalCluster(dir=tmp_path)
    await cluster.create()
    with pytest.raises(InvalidArgument, match="only a new one"):
        prepare_for_power_cuts(cluster.launcher, sync=False)
    with pytest.raises(InvalidArgument, match="power needs a temporary cluster"):
        await cut_power(cluster.launcher, ["n1"])


def test_a_later_start_syncs_again():
    assert not update_settings(ProtocolSettings(power_cuts=PowerCutMode.NO_SYNC), None, None).power_cuts
