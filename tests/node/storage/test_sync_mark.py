"""The sync mark exposes a log that has lost its end, and never condemns an intact one."""

import random

import pytest

from tenfold.cluster.ports import DiskFull
from tenfold.cluster.raft.messages import HardState
from tenfold.node.storage.identity import Identity
from tenfold.node.storage.log import ShardRound
from tenfold.node.storage.memory import MemoryFile
from tenfold.node.storage.sync_mark import LOG_MARK_PATH, SyncMark
from tests.node.storage.storage_world import CLUSTER, VOTERS, OneLog, added, flipped

LOST_END = "the log has lost its end"


def newest_segment(harness):
    return harness.medium.names[harness.segments[-1]].data


@pytest.mark.parametrize("boot", ["boot-1", "boot-2"])
@pytest.mark.parametrize("is_zeroed", [False, True])
def test_a_lost_vote_quarantines_wherever_the_log_ends(boot, is_zeroed):
    vote = ShardRound(1, 11, [], HardState(2, 12, 3), None)
    for share in (0.2, 0.5, 0.9, 1.0):
        harness = OneLog()
        harness.append(added(1))
        lost_bytes = int(harness.append(vote) * share)
        newest_segment(harness)[-lost_bytes:] = bytes(lost_bytes if is_zeroed else 0)
        reason = harness.start(boot)[1].quarantine
        assert reason if is_zeroed else LOST_END in reason
        harness.disk.remove(LOG_MARK_PATH)
        assert harness.start(boot)[1].quarantine, "the quarantine is in the log now"


def test_a_deleted_newest_segment_is_noticed():
    harness = OneLog()
    harness.append(added(harness.grow(2) + 1))
    harness.disk.remove(harness.segments[-1])
    assert LOST_END in harness.start()[1].quarantine


def test_a_round_that_recovery_adopted_is_covered():
    harness = OneLog()
    size = harness.log.append([added(1)])
    assert harness.start()[1].entries
    del newest_segment(harness)[-size:]
    assert LOST_END in harness.start()[1].quarantine


def test_a_rebuilt_replica_is_not_condemned_by_the_mark_from_before_the_loss():
    harness = OneLog()
    size = sum(harness.append(added(first)) for first in (1, 4, 7))
    old_mark = bytes(harness.medium.names[LOG_MARK_PATH].data)
    del newest_segment(harness)[-size:]
    harness.start()
    harness.log.begin(1, 21, VOTERS, fresh=True)
    harness.append(added(1, replica=21))
    harness.medium.names[LOG_MARK_PATH].data[:] = old_mark
    recovered = harness.start("boot-2")[1]
    assert (recovered.replica, recovered.quarantine, len(recovered.entries)) == (21, "", 3)


def test_a_damaged_missing_or_foreign_mark_quarantines_nothing():
    mark = bytes(OneLog().medium.names[LOG_MARK_PATH].data)
    for damaged in (b"", mark[:9], bytes(len(mark)), *(flipped(mark, bit) for bit in range(1, 8 * len(mark), 7))):
        harness = OneLog()
        harness.medium.names[LOG_MARK_PATH].data[:] = damaged
        assert not harness.start()[1].quarantine
    SyncMark(harness.disk, LOG_MARK_PATH, Identity(CLUSTER, "n2"), 1000)
    assert not harness.start()[1].quarantine
    harness.disk.remove(LOG_MARK_PATH)
    assert not harness.start()[1].quarantine


def test_the_mark_costs_no_sync_and_never_covers_an_unsynced_round():
    harness = OneLog()
    syncs = harness.medium.syncs
    harness.append(added(1))
    assert harness.medium.syncs == syncs + 1
    harness.log.append([added(4)])
    harness.medium.sync(harness.medium.names[LOG_MARK_PATH])  # The kernel may write it back at any time.
    harness.medium.sync_names("")
    harness.medium.crash(random.Random(1), keep=False)
    assert harness.start("boot-2")[1].entries == added(1).entries


def test_a_disk_that_is_too_full_for_the_mark_fails_no_write(monkeypatch):
    def refuse(file, data):
        raise DiskFull("no space left")

    harness = OneLog()
    monkeypatch.setattr(MemoryFile, "overwrite", refuse)
    harness.append(added(1))
    assert harness.start()[1].entries == added(1).entries
