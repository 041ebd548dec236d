"""A log whose checksums are valid but whose content is not, as a bug would write it, quarantines its replicas."""

import pytest

from tenfold.node.storage.record import Frame, FrameKind, RecordKind, pack_frame, pack_record
from tests.node.storage.storage_world import VOTERS, OneLog, added, drive


@pytest.fixture
def storage():
    """A log with entries 1 to 3 of shard 1, and an empty shard 2."""
    storage = OneLog()
    storage.log.begin(2, 21, VOTERS, fresh=True)
    storage.append(added(1))
    return storage


def append_frame(log, *, frame_kind=FrameKind.ROUND, kind=0, replica=11, index=4, skipped_records=0, padding=b""):
    """Write a frame with one empty record of shard 1, without the log's checks. The defaults make it valid."""
    sequence = log._sequence + skipped_records
    body = b"".join(pack_record(sequence, 1, kind, replica, index, 1, b"")) + padding
    frame = Frame(frame_kind, log._round, log._size, sequence, 1, len(body))
    log._file.append([pack_frame(frame, log._salt), body])


def quarantined_for(storage, reason):
    """Return the quarantined shards. Check their reason, and that a second start finds the same ones."""
    reasons = {number: shard.quarantine for number, shard in storage.start().items() if shard.quarantine}
    assert all(reason in text for text in reasons.values()), reasons
    assert {number for number, shard in storage.start("boot-2").items() if shard.quarantine} == reasons.keys()
    return set(reasons)


@pytest.mark.parametrize(
    ("defect", "reason", "shards"),
    [
        ({}, "", set()),
        ({"index": 5}, "5", {1}),
        ({"replica": 12, "index": 1}, "no beginning", {1}),
        ({"skipped_records": 1}, "expected", {1, 2}),
        ({"padding": b"xx"}, "2 bytes too many", {1, 2}),
        ({"kind": 200}, "unknown kind 200", {1, 2}),
        ({"kind": RecordKind.HARD_STATE}, "entry 4", {1, 2}),
        ({"frame_kind": FrameKind.CHECKPOINT, "kind": RecordKind.CHECKPOINT}, "its checkpoint", {1, 2}),
    ],
    ids=[
        "valid",
        "index gap",
        "unknown replica",
        "sequence gap",
        "padding",
        "unknown kind",
        "short hard state",
        "short checkpoint",
    ],
)
def test_an_invalid_frame_quarantines_the_shards_that_it_may_affect(storage, defect, reason, shards):
    append_frame(storage.log, **defect)
    assert quarantined_for(storage, reason) == shards


def test_a_missing_round_quarantines_every_shard(storage):
    storage.log._round += 1
    storage.append(added(4))
    storage.append(added(7))
    assert quarantined_for(storage, "before a later round") == {1, 2}


def test_records_that_are_missing_before_a_checkpoint_quarantine_every_shard(storage):
    storage.log._sequence += 1
    drive(storage.log._roll())
    assert quarantined_for(storage, "expected") == {1, 2}


def test_a_checkpoint_with_a_vote_that_the_log_lacks_quarantines_its_shard(storage):
    storage.log._shards[1].vote = 12
    drive(storage.log._roll())
    assert quarantined_for(storage, "vote is 0 in the log and 12 in a checkpoint") == {1}


def test_a_checkpoint_with_a_replica_that_never_began_quarantines_its_shard(storage):
    storage.log._shards[1].replica = 12
    drive(storage.log._roll())
    assert quarantined_for(storage, "a replica that earlier segments do not know") == {1}
