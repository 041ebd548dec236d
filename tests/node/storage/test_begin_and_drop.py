"""Beginning and dropping replicas in the log, and how quarantine affects that."""

import random
from copy import deepcopy

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.raft.messages import HardState
from tenfold.node.storage.record import FRAME_BYTES
from tests.node.storage.storage_world import JOINT, VOTERS, DyingDisk, OneLog, PowerCut, added, drive, open_log


def test_dropped_replica_is_forgotten_and_another_begins_empty():
    harness = OneLog()
    harness.append(added(1))
    harness.log.drop(1)
    harness.append()
    assert harness.log.dropped == {1: 11}
    with pytest.raises(AssertionError, match="not here"):
        harness.log.append([added(4)])
    for _ in range(2):
        assert harness.start() == {} and harness.log.dropped == {1: 11}
    assert harness.log.begin(1, 15, JOINT, fresh=True) == ""
    harness.append(added(1, 2, replica=15))
    for _ in range(2):
        recovered = harness.start()[1]
        assert (recovered.replica, recovered.configuration, recovered.quarantine) == (15, JOINT, "")
        assert [entry.payload[:1] for entry in recovered.entries] == [b"\x0f"] * 2
        assert recovered.hard_state == HardState(1, 0, 2) and harness.log.dropped == {1: 11}


def test_previous_replica_neither_pins_nor_releases_a_segment():
    """Its state, with a much higher applied index, may still be in the engine when a flush ends."""
    harness = OneLog()
    harness.log.begin(2, 21, VOTERS, fresh=False)
    harness.append(added(1, shard=2, replica=21))
    harness.grow(4)
    state = {2: (21, 3)}
    assert harness.log.release(state) == 0
    harness.log.drop(1)
    harness.log.begin(1, 12, VOTERS, fresh=True)
    harness.append(added(1, replica=12))
    assert harness.log.release(state) == 3
    last = harness.grow(4, 4, replica=12)
    assert harness.log.release({**state, 1: (11, 1000)}) == 0
    recovered = harness.start(discard={1: (11, 50)})[1]
    assert (recovered.base_index, len(recovered.entries)) == (0, last)
    assert harness.start(discard={1: (12, 5)})[1].base_index == 5
    assert harness.log.release({**state, 1: (12, last)}) > 3


def test_the_same_id_never_begins_twice():
    harness = OneLog()
    for _ in range(2):
        with pytest.raises(AssertionError, match="has begun"):
            harness.log.begin(1, 11, VOTERS, fresh=True)
        with pytest.raises(AssertionError, match="dropped first"):
            harness.log.begin(1, 12, VOTERS, fresh=True)
        harness.start()
    harness.log.drop(1)
    assert "was here before" in harness.log.begin(1, 11, VOTERS, fresh=True), "in the very same round"
    harness.append()
    assert "was here before" in harness.start()[1].quarantine
    assert harness.log.begin(1, 14, VOTERS, fresh=True) == ""
    harness.log.drop(1)
    harness.append()
    harness.log.begin(2, 11, VOTERS, fresh=True)
    harness.append()
    assert harness.start().keys() == {2} and harness.log.dropped == {1: 14}
    assert harness.log.release({}) > 0 and len(harness.segments) == 1, "only a checkpoint remembers it now"
    assert harness.start().keys() == {2} and harness.log.dropped == {1: 14}
    assert "was here before" in harness.log.begin(1, 12, VOTERS, fresh=True), "ids only grow: an old map asks for this"


def test_quarantine_lasts_until_the_replica_is_replaced():
    harness = OneLog()
    harness.append(added(1))
    for reason in ("its state in 'schön' is damaged", "another reason"):
        harness.log.quarantine(1, reason)
    with pytest.raises(AssertionError, match="quarantined"):
        harness.log.append([added(4)])
    harness.append()
    for _ in range(2):
        assert harness.start()[1].quarantine == "its state in 'schön' is damaged" and harness.disk.list("damaged")
    assert harness.log.begin(1, 15, VOTERS, fresh=True) == ""
    harness.append(added(1, replica=15))
    for _ in range(2):
        recovered = harness.start()[1]
        assert (recovered.replica, recovered.quarantine, len(recovered.entries), harness.log.dropped) == (
            15,
            "",
            3,
            {1: 11},
        )
    assert harness.disk.list("damaged") == [], "the copies are no longer needed"


def test_drop_is_atomic_across_power_loss():
    seen = set()
    for steps in range(1, 12):
        for seed in range(10):
            harness = OneLog()
            harness.append(added(1))
            dying = DyingDisk(harness.medium.attach(), steps, after=bool(seed % 2))
            ended = False
            try:
                log, _ = drive(open_log(dying, "boot-1", DEFAULT))
                log.drop(1)
                log.begin(1, 12, VOTERS, fresh=True)
                log.append([added(1, 1, replica=12)])
                drive(log.sync())
                ended = True
            except PowerCut:
                pass
            harness.medium.crash(random.Random(seed))
            recovered = harness.start("boot-2")[1]
            assert not recovered.quarantine
            assert (recovered.replica, len(recovered.entries)) in ([(12, 1)] if ended else [(11, 3), (12, 1)])
            seen.add(recovered.replica)
    assert seen == {11, 12}


# -- a suspicion of the whole log --------------------------------------------------------------------------------------


def suspected():
    """Two replicas, then a damaged header in the first of two segments, found at a restart."""
    harness = OneLog()
    harness.log.begin(2, 21, VOTERS, fresh=False)
    harness.append(added(1))
    first = harness.segments[0]
    offset = harness.disk.open(first).size() + FRAME_BYTES + 3
    harness.append(added(1, 20, shard=2, replica=21, size=200))
    harness.append(added(4))
    harness.medium.flip(first, 8 * offset)
    recovered = harness.start()
    assert harness.log.suspect and {shard: entry.quarantine for shard, entry in recovered.items()} == dict.fromkeys(
        (1, 2), harness.log.suspect
    )
    return harness, harness.log.suspect


def test_fresh_replica_is_not_quarantined_by_earlier_damage():
    harness, suspect = suspected()
    assert harness.log.begin(3, 31, VOTERS, fresh=True) == ""
    assert harness.log.begin(4, 41, VOTERS, fresh=False) == suspect, "the map lists it and the log does not know it"
    assert harness.log.begin(1, 15, VOTERS, fresh=True) == "", "in the place of one that is suspect"
    harness.append(added(1, replica=15))
    last = harness.grow(6, shard=3, replica=31)
    for start in range(3):
        recovered = harness.start(f"boot-{start}")
        assert {shard: entry.replica for shard, entry in recovered.items() if not entry.quarantine} == {1: 15, 3: 31}
        assert {shard for shard, entry in recovered.items() if entry.quarantine == suspect} == {2, 4}
        assert (recovered[3].base_index + len(recovered[3].entries), len(recovered[1].entries)) == (last, 3)
        assert harness.log.suspect == suspect
    while harness.log.release({1: (15, 3), 3: (31, last)}):
        pass
    recovered = harness.start("boot-9")
    assert {shard for shard, entry in recovered.items() if not entry.quarantine} == {1, 3}, (
        "the damaged segment is gone"
    )
    assert harness.log.begin(5, 51, VOTERS, fresh=False) == suspect, "and still it may have known this one"


def test_later_damage_quarantines_replicas_that_were_fresh():
    harness, _ = suspected()
    harness.log.begin(3, 31, VOTERS, fresh=True)
    for first in (1, 4):
        harness.append(added(first, shard=3, replica=31))
    size = harness.disk.open(harness.segments[-1]).size()
    for back in (1, 400):
        copy = deepcopy(harness)
        copy.medium.flip(harness.segments[-1], 8 * (size - back))
        assert {shard for shard, entry in copy.start().items() if entry.quarantine} == {1, 2, 3}, back


def test_missing_segment_quarantines_only_earlier_replicas():
    harness = OneLog()
    for first in (1, 21):
        harness.append(added(first, 20, size=200))
    harness.log.begin(2, 21, VOTERS, fresh=True)
    harness.append(added(1, shard=2, replica=21))
    assert len(harness.segments) == 3
    harness.disk.remove(harness.segments[1])
    for _ in range(2):
        recovered = harness.start()
        assert "2 to 2 are missing" in recovered[1].quarantine and "missing" in harness.log.suspect
        assert not recovered[2].quarantine and len(recovered[2].entries) == 3


def test_a_replica_that_was_replaced_counts_as_dropped_without_a_restart():
    harness = OneLog()
    harness.log.quarantine(1, "damaged")
    harness.log.begin(1, 12, VOTERS, fresh=True)
    harness.append()
    assert harness.log.dropped == {1: 11}
