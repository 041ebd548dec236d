"""The log: retention, its invariants, and its behaviour on a full or failing disk."""

import random
from copy import deepcopy
from unittest.mock import Mock

import pytest

from tenfold.cluster.limits import Limits
from tenfold.cluster.ports import DiskFull, StorageFailed
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import Entry, HardState, SnapshotPoint
from tenfold.cluster.types import EntryKind
from tenfold.node.storage.identity import ForeignFile
from tenfold.node.storage.log import Log, ShardRound
from tenfold.node.storage.memory import MemoryDisk
from tests.node.storage.storage_world import CLUSTER, JOINT, VOTERS, OneLog, added, drive


def test_every_kind_and_field_is_kept():
    """This includes two consecutive additions to one shard in the same round."""
    harness = OneLog()
    big = 2**63
    entry = [Entry(n + 1, n + 1, kind, bytes([kind]) * n) for n, kind in enumerate(EntryKind)]
    harness.append(ShardRound(1, 11, entry, HardState(big, 13, 4), None))
    harness.log.begin(1023, big, Configuration((big, 1)), fresh=False)
    last = Entry(big + 1, big, 0, b"")
    harness.append(
        ShardRound(1023, big, [], None, SnapshotPoint(big, big - 1, JOINT)),
        ShardRound(1023, big, [last], HardState(big, 0, big + 1), None),
    )
    for _ in range(3):
        recovered = harness.start()
        assert recovered[1].entries == entry and recovered[1].hard_state == HardState(big, 13, 4)
        assert recovered[1].configuration == VOTERS and recovered[1].replica == 11
        other = recovered[1023]
        assert (other.base_index, other.base_term, other.replica, other.configuration) == (big, big - 1, big, JOINT)
        assert other.hard_state == HardState(big, 0, big + 1) and other.entries == [last]


def test_the_bytes_are_counted():
    harness = OneLog()
    before_total = harness.log.total_bytes
    before_disk = harness.log.disk_bytes
    written = harness.append(added(1))
    assert harness.log.total_bytes - before_total == harness.log.disk_bytes - before_disk == written > 3 * 40
    assert harness.log.append([]) == 0 and harness.log.append([ShardRound(1, 11, [], None, None)]) == 0
    assert harness.segment_bytes == harness.log.disk_bytes


def test_a_round_waits_for_the_sync_of_the_one_before():
    harness = OneLog()
    harness.log.append([added(1, 1)])
    with pytest.raises(AssertionError, match="not synced"):
        harness.log.append([added(2, 1)])


@pytest.mark.parametrize(
    "bad, invariant",
    [
        (added(4, replica=12), "replica"),
        (added(5), "missing"),
        (added(2, term=2), "committed"),
        (added(4, term=0), "of term 0"),
        (ShardRound(1, 11, [*added(4, 1).entries, *added(6, 1).entries], None, None), "gaps"),
        (ShardRound(1, 11, [], HardState(1, 11, 2), None), "goes back"),
        (ShardRound(1, 11, [], HardState(2, 11, 1), None), "goes back"),
        (ShardRound(1, 11, [], HardState(2, 12, 2), None), "vote"),
        (ShardRound(1, 11, [], HardState(2, 11, 4), None), "above the last"),
        (ShardRound(1, 11, [], None, SnapshotPoint(1, 1, VOTERS)), "below commit"),
    ],
)
def test_round_that_violates_a_raft_invariant_is_rejected(bad, invariant):
    harness = OneLog()
    harness.append(ShardRound(1, 11, added(1).entries, HardState(2, 11, 2), None))
    size = harness.segment_bytes
    with pytest.raises(AssertionError, match=invariant):
        harness.log.append([bad])
    assert harness.segment_bytes == size


def test_entries_at_or_below_the_given_index_are_discarded_and_the_base_moves():
    harness = OneLog()
    harness.append(added(1, 50), added(51, 50, term=2))
    for discard, base, term in ((0, 0, 0), (30, 30, 1), (70, 70, 2), (100, 100, 2)):
        recovered = harness.start(discard={1: (11, discard)})[1]
        assert (recovered.base_index, recovered.base_term) == (base, term)
        assert [entry.index for entry in recovered.entries] == list(range(base + 1, 101))


def test_segment_is_released_when_its_entries_are_durably_applied():
    """An uncommitted tail that was replaced by a shorter one pins nothing."""
    harness = OneLog()
    harness.log.begin(2, 21, VOTERS, fresh=False)
    harness.append(ShardRound(2, 21, added(1, 10).entries, HardState(1, 0, 0), None))
    harness.append(added(3, 1, shard=2, replica=21, term=2))
    last = harness.grow(5)
    for state in ({}, {1: (11, 0), 2: (21, 3)}, {1: (11, last), 2: (21, 2)}):
        assert harness.log.release(state) == 0
    assert harness.log.release({1: (11, last), 2: (21, 3)}) == 4
    assert len(harness.segments) == 1 and harness.log.disk_bytes == harness.segment_bytes
    recovered = harness.start()
    assert recovered[1].hard_state == HardState(1, 0, last) and not recovered[1].quarantine
    assert recovered[1].base_index + len(recovered[1].entries) == last
    assert (recovered[2].base_index, recovered[2].base_term, recovered[2].entries) == (3, 2, [])


def test_close_writes_pending_records():
    harness = OneLog()
    harness.log.quarantine(1, "bad")
    drive(harness.log.close())
    assert harness.start()[1].quarantine == "bad"
    drive(harness.log.close())
    with pytest.raises(StorageFailed):
        harness.log.append([])


@pytest.mark.parametrize("is_synced", [True, False])
def test_close_makes_the_last_round_durable_and_writes_nothing_behind_an_unsynced_one(is_synced):
    harness = OneLog()
    harness.log.append([added(1)])
    if is_synced:
        drive(harness.log.sync())
    harness.log.begin(2, 21, VOTERS, fresh=True)
    drive(harness.log.close())
    harness.medium.crash(random.Random(1), keep=False)
    recovered = harness.start("boot-2")
    assert recovered[1].entries == added(1).entries and (2 in recovered) == is_synced


def test_no_file_stays_open(monkeypatch):
    files = []

    def record(method):
        def call(*arguments, **options):
            files.append(method(*arguments, **options))
            return files[-1]

        monkeypatch.setattr(MemoryDisk, method.__name__, call)

    record(MemoryDisk.open)
    record(MemoryDisk.create)
    harness = OneLog()
    harness.grow(2)
    drive(harness.log.close())
    harness.start()
    drive(harness.log.close())
    assert files
    for file in files:
        with pytest.raises(StorageFailed, match="closed"):
            file.size()


def test_a_power_cut_after_a_release_leaves_no_gap_between_segments():
    harness = OneLog()
    last = harness.grow(4)
    assert harness.log.release({1: (11, last)}) == 3
    released = harness.medium
    for seed in range(8):
        harness.medium = deepcopy(released)
        harness.medium.crash(random.Random(seed))
        assert not harness.start("boot-2")[1].quarantine


def test_a_full_disk_writes_nothing_and_the_round_may_be_tried_again():
    """Pending records are retried too, and a dropped replica remains until then."""
    harness = OneLog()
    harness.log.begin(2, 21, VOTERS, fresh=False)
    harness.append(added(1, 2), added(1, shard=2, replica=21))
    harness.medium.capacity = harness.medium.used_bytes() + 50
    harness.log.drop(2)
    for _ in range(3):
        with pytest.raises(DiskFull):
            harness.log.append([added(3, 2)])
    harness.medium.capacity = None
    harness.append(added(3, 2))
    recovered = harness.start()
    assert recovered.keys() == {1} and len(recovered[1].entries) == 4
    assert recovered[1].hard_state.commit == 4 and not recovered[1].quarantine


def test_a_disk_too_full_for_a_new_segment_lets_the_old_one_grow():
    harness = OneLog()
    harness.medium.capacity = harness.medium.used_bytes() + 2300
    harness.append(added(1, 1, size=2000))
    assert [name for name in harness.segments if name.endswith(".log")] == ["log/0000000000000001.log"]
    harness.medium.capacity = None
    harness.append(added(2, 1, size=1000))
    assert len(harness.segments) == 2 and len(harness.start()[1].entries) == 2


@pytest.mark.parametrize("nth", [1, 2])
def test_a_failed_sync_stops_the_log_for_good(nth):
    """The first sync of a rolling round is the round's, the second the new segment's."""
    harness = OneLog()
    harness.medium.fail_sync_in = nth
    harness.log.append([added(1, 1, size=3000)])
    for call in (
        lambda: drive(harness.log.sync()),
        lambda: harness.log.append([]),
        lambda: drive(harness.log.probe()),
        lambda: harness.log.release({1: (11, 9)}),
    ) * 2:
        with pytest.raises(StorageFailed):
            call()
    drive(harness.log.close())
    with pytest.raises(StorageFailed, match="EIO"):
        harness.log.append([])


def test_the_log_of_another_node_is_refused_and_left_alone():
    harness = OneLog()
    before = {name: bytes(inode.data) for name, inode in harness.medium.names.items()}
    with pytest.raises(ForeignFile, match="n2") as refusal:
        drive(Log.open(harness.disk, cluster_id=CLUSTER, node="n2", boot_id="b", limits=Limits()))
    assert harness.segments[0] in refusal.value.message
    assert {name: bytes(inode.data) for name, inode in harness.medium.names.items()} == before


def test_failed_directory_sync_of_a_new_segment_is_fatal():
    """The sync fails with ENOSPC after the rename. Continuing in the old segment would lose rounds."""
    harness = OneLog()
    sync_directory = harness.disk.sync_directory
    full = [True]

    def once_full(path):
        if full.pop():
            raise DiskFull("no space for the directory entry")
        sync_directory(path)

    harness.disk.sync_directory = once_full
    synced = 0
    with pytest.raises(StorageFailed) as failure:
        while full:
            harness.append(added(synced + 1, 1))
            synced += 1
    assert not isinstance(failure.value, DiskFull)
    with pytest.raises(StorageFailed):
        harness.log.append([added(synced + 2, 1)])
    harness.medium.incarnation += 1
    recovered = harness.start()[1]
    assert recovered.entries[-1].index >= synced and not recovered.quarantine


def test_a_failed_write_is_never_retried():
    storage = OneLog()
    storage.append(added(1))
    storage.log._file.append = Mock(side_effect=[StorageFailed("write: EIO"), 0])
    for _ in range(2):
        with pytest.raises(StorageFailed, match="write: EIO"):
            storage.append(added(4))
    assert storage.start()[1].entries == added(1).entries
