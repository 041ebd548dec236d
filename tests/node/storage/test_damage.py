"""Damage to a log with several rounds and segments: corruption is detected, and a torn tail is discarded."""

import random
from copy import deepcopy

import pytest

from tenfold.cluster.raft.messages import Entry, HardState
from tenfold.node.storage.log import ShardRound
from tenfold.node.storage.memory import CrashableDisk
from tenfold.node.storage.record import FRAME_BYTES, FRAME_MAGIC, RECORD_BYTES, FrameKind, RecordKind
from tenfold.node.storage.segment import HEAD_BYTES
from tenfold.node.storage.sync_mark import LOG_MARK_PATH
from tests.node.storage.storage_world import (
    VOTERS,
    OneLog,
    added,
    after_round,
    begun,
    difference,
    drive,
    next_round,
    open_log,
    places_of,
)

ROUNDS = 24


class Written:
    """A log of `ROUNDS` rounds in several segments, with its model before and after the last round and its layout.

    The sync mark is one round behind, as if the last sync had been interrupted.
    """

    def __init__(self):
        self.medium = CrashableDisk()
        choose = random.Random(1)
        log, _ = drive(open_log(self.medium.attach()))
        self.model = begun(log)
        log.append([])
        drive(log.sync())
        for number in range(ROUNDS):
            rounds = next_round(self.model, choose)
            if number == ROUNDS - 1:
                rounds = [
                    ShardRound(s, 11, [Entry(m.last + 1, m.hard.term, 0, b"last")], None, None)
                    for s, m in self.model.items()
                ]
            self.before_last = self.model
            self.model = after_round(self.model, rounds)
            mark = bytes(self.medium.names[LOG_MARK_PATH].data)
            log.append(rounds)
            drive(log.sync())
        self.medium.attach().open(LOG_MARK_PATH, writable=True).overwrite(mark)
        self.paths = [f"log/{name}" for name in self.medium.attach().list("log")]
        self.places = [position for path in self.paths for position in places_of(self.medium.attach(), path)]
        number = max(position.number for position in self.places)
        self.last = [
            position for position in self.places if position.number == number and position.kind == FrameKind.ROUND
        ]

    def flipped(self, path, bit):
        medium = deepcopy(self.medium)
        medium.flip(path, bit)
        return medium

    def cut(self, size, zeros=0):
        """Truncate the last segment, optionally padding it with zeros."""
        medium = deepcopy(self.medium)
        file = medium.attach().open(self.paths[-1], writable=True)
        file.truncate(size)
        file.append([bytes(zeros)])
        return medium


@pytest.fixture(scope="module")
def written():
    return Written()


def recovered(medium, boot):
    """Return what recovery finds, and check that a second recovery agrees."""
    _, shards = drive(open_log(medium.attach(), boot))
    assert shards == drive(open_log(medium.attach(), boot))[1]
    return shards


def quarantined(model, shards):
    """Return the quarantined shards, and check that the others are intact."""
    healthy = {shard: recovered_shard for shard, recovered_shard in shards.items() if not recovered_shard.quarantine}
    assert difference({shard: model[shard] for shard in healthy}, healthy) == "" and shards.keys() == model.keys()
    return shards.keys() - healthy.keys()


def test_undamaged_log_is_recovered(written):
    assert len(written.paths) >= 3
    for boot in ("boot-1", "boot-2"):
        assert difference(written.model, recovered(deepcopy(written.medium), boot)) == ""


def found_after(number):
    """Return a boot id, alternating between a process restart and a reboot."""
    return f"boot-{1 + number % 2}"


@pytest.mark.long
def test_a_damaged_payload_quarantines_its_shard_only(written):
    for number, position in enumerate(written.places):
        boot = found_after(number)
        if position.shard and position.length > RECORD_BYTES and not (position in written.last and boot == "boot-2"):
            medium = written.flipped(position.path, (position.offset + position.length - 1) * 8 + 3)
            assert quarantined(written.model, recovered(medium, boot)) == {position.shard}, position


@pytest.mark.long
def test_a_damaged_header_quarantines_every_shard_that_had_begun(written):
    """The exception is the checkpoint before any replica began, which hides nothing."""
    for number, position in enumerate(written.places):
        boot = found_after(number)
        if not (position in written.last and boot == "boot-2"):
            byte = (0, FRAME_BYTES // 2, min(position.length, FRAME_BYTES) - 2)[number % 3]
            medium = written.flipped(position.path, (position.offset + byte) * 8)
            shards = quarantined(written.model, recovered(medium, boot))
            assert shards == (written.model.keys() if number else set()), (position, byte)
            assert drive(open_log(medium.attach(), boot))[0].suspect


@pytest.mark.parametrize("number", [0, 1, 2])
def test_damaged_segment_header_quarantines_every_shard(written, number):
    for byte in range(0, HEAD_BYTES, 11):
        shards = recovered(written.flipped(written.paths[number], byte * 8 + 1), "boot-2")
        assert shards and all(shard.quarantine for shard in shards.values()), byte


def test_a_damaged_header_of_the_only_segment_makes_the_log_suspect():
    storage = OneLog()
    storage.medium.flip(storage.segments[0], 8 * (HEAD_BYTES - 1))
    storage.disk.remove(LOG_MARK_PATH)
    assert storage.start() == {} and "its header is damaged" in storage.log.suspect


@pytest.mark.parametrize("keeps_checkpoint", [True, False])
def test_a_segment_that_ends_early_quarantines_every_shard(written, keeps_checkpoint):
    frames = [position for position in written.places if position.path == written.paths[1] and not position.shard]
    medium = deepcopy(written.medium)
    medium.attach().open(written.paths[1]).truncate(frames[-1 if keeps_checkpoint else 0].offset)
    reason = "ends before round" if keeps_checkpoint else "its checkpoint is damaged"
    assert [reason in shard.quarantine for shard in recovered(medium, "boot-2").values()] == [True] * 3


@pytest.mark.parametrize("proof", ["the sync mark", "a later write"])
def test_damage_in_a_last_round_that_was_synced_is_no_torn_tail(proof):
    storage = OneLog()
    storage.log.begin(2, 21, VOTERS, fresh=True)
    storage.append(added(1))
    last_byte = storage.segment_bytes - 1
    if proof == "a later write":
        storage.disk.remove(LOG_MARK_PATH)
        storage.disk.open(storage.segments[0]).append([FRAME_MAGIC])
    storage.medium.flip(storage.segments[0], 8 * last_byte)
    assert {number: bool(shard.quarantine) for number, shard in storage.start("boot-2").items()} == {1: True, 2: False}


@pytest.mark.parametrize(("later_bytes", "is_torn"), [(FRAME_BYTES - 1, True), (FRAME_BYTES, False)])
def test_the_header_of_a_later_round_proves_that_a_round_with_a_damaged_header_was_synced(later_bytes, is_torn):
    """A power cut tears the later round, and loses the sync mark's last update. The damaged round has a vote."""
    storage = OneLog()
    path, vote_offset = storage.segments[0], storage.segment_bytes
    later_offset = vote_offset + storage.append(ShardRound(1, 11, [], HardState(1, 12), None))
    storage.log.append([ShardRound(1, 11, added(1).entries, None, None)])
    storage.disk.open(path).truncate(later_offset + later_bytes)
    storage.disk.remove(LOG_MARK_PATH)
    storage.medium.flip(path, 8 * vote_offset)
    for boot in ("boot-2", "boot-3"):
        assert (not storage.start(boot)[1].quarantine) is is_torn


def test_a_tail_that_an_earlier_start_has_discarded_is_not_judged_again():
    """An earlier release took a damaged round and the start of the next for one torn write."""
    storage = OneLog()
    path, size = storage.segments[0], storage.segment_bytes
    for first in (1, 4):
        storage.append(added(first))
    file = storage.disk.open(path)
    tail = file.read(size + 1, file.size() - size - 2)
    file.truncate(size + 1)
    storage.disk.remove(LOG_MARK_PATH)
    storage.start("boot-2")
    file.append([tail])
    storage.medium.flip(path, 8 * size)
    assert not storage.start("boot-2")[1].quarantine


@pytest.mark.parametrize(
    ("boot", "garbage_bytes", "is_torn"),
    [("boot-1", FRAME_BYTES - 1, True), ("boot-1", FRAME_BYTES, False), ("", FRAME_BYTES, True)],
)
def test_without_a_reboot_only_the_start_of_a_valid_frame_is_a_torn_tail(boot, garbage_bytes, is_torn):
    """A host without a boot id may always have rebooted."""
    storage = OneLog()
    storage.start(boot)
    storage.disk.open(storage.segments[-1]).append([b"x" * garbage_bytes])
    assert (not storage.start(boot)[1].quarantine) is is_torn


def test_damage_in_the_last_round_after_a_reboot_is_a_torn_tail(written):
    for position in written.last:
        for byte in range(0, position.length, 5):
            medium = written.flipped(position.path, (position.offset + byte) * 8 + 6)
            assert difference(written.before_last, recovered(medium, "boot-2")) == "", (position, byte)


@pytest.mark.long
@pytest.mark.parametrize("boot, zeros", [("boot-1", 0), ("boot-2", 0), ("boot-2", 4096)])
def test_incomplete_last_round_is_discarded(written, boot, zeros):
    """This holds with or without a reboot. After power loss the file may have its size but not its data."""
    size = written.medium.attach().open(written.paths[-1]).size()
    for cut in range(written.last[0].offset, size, 3):
        medium = written.cut(cut, size - cut + zeros if zeros else 0)
        assert difference(written.before_last, recovered(medium, boot)) == "", cut
    assert difference(written.model, recovered(written.cut(size, 100_000), boot)) == ""


def test_a_missing_first_segment_shows_as_a_base_above_the_state(written):
    """It looks like a released segment, so the base reports where the intact log starts."""
    medium = deepcopy(written.medium)
    medium.attach().remove(written.paths[0])
    for shard, recovered_shard in recovered(medium, "boot-1").items():
        model = written.model[shard]
        assert not recovered_shard.quarantine and recovered_shard.hard_state == model.hard
        assert (
            recovered_shard.base_index > 0
            and model.terms.get(recovered_shard.base_index, recovered_shard.base_term) == recovered_shard.base_term
        )
        assert recovered_shard.entries == [
            model.entries[index] for index in sorted(model.entries) if index > recovered_shard.base_index
        ]


def test_a_quarantine_outlives_the_segment_that_was_damaged(written):
    """The segment is copied aside once, not at every start. Recovery also works without the list of copies."""
    position = next(p for p in written.places if p.shard == 2 and p.length > RECORD_BYTES and p.kind == FrameKind.ROUND)
    medium = written.flipped(position.path, (position.offset + position.length - 1) * 8)
    damaged = bytes(medium.names[position.path].data)
    log, shards = drive(open_log(medium.attach(), "boot-2"))
    reason = shards[2].quarantine
    copies = medium.attach().list("damaged")
    assert position.path in reason
    assert log.release({1: (11, 10**9), 3: (11, 10**9)}) == len(written.paths)
    assert bytes(medium.names[position.path.replace("log/", "damaged/")].data) == damaged
    for boot in ("boot-3", "boot-4"):
        _, shards = drive(open_log(medium.attach(), boot))
        assert shards[2].quarantine == reason and not shards[1].quarantine and medium.attach().list("damaged") == copies
        medium.flip(next(f"damaged/{name}" for name in copies if not name.endswith(".log")), 1300)


def test_log_bytes_stored_as_a_value_are_never_taken_for_rounds(written):
    """A user keeps a copy of this very log in an entry; then the tail is torn inside it."""
    medium = deepcopy(written.medium)
    log, _ = drive(open_log(medium.attach(), "boot-1"))
    model = written.model
    active = f"log/{medium.attach().list('log')[-1]}"
    copy = bytes(medium.names[active].data)
    hard = model[1].hard
    log.append(
        [
            ShardRound(
                1,
                11,
                [Entry(model[1].last + 1, hard.term, 0, copy * 3)],
                HardState(hard.term, hard.vote, hard.commit),
                None,
            )
        ]
    )
    medium.flip(active, 8 * (len(medium.names[active].data) - len(copy) * 2 - 400))
    medium.names[active].durable = medium.names[active].data
    assert difference(model, drive(open_log(medium.attach(), "boot-2"))[1]) == ""


def test_the_search_for_the_next_round_passes_a_value_that_looks_like_one():
    storage = OneLog()
    storage.append(ShardRound(1, 11, [Entry(1, 1, 0, FRAME_MAGIC)], HardState(1), None))
    frame = [position for position in places_of(storage.disk, storage.segments[-1]) if not position.shard][-1]
    storage.log.begin(2, 21, VOTERS, fresh=True)
    storage.append()
    storage.medium.flip(frame.path, 8 * frame.offset)
    shards = storage.start("boot-2")
    assert "before a later round" in shards[1].quarantine and not shards[2].quarantine


def test_a_log_stays_suspect_if_the_record_of_that_is_damaged(written):
    medium = written.flipped(written.paths[1], 8)
    log, _ = drive(open_log(medium.attach()))
    log.release({})
    (name,) = medium.attach().list("log")
    (mark,) = [span for span in places_of(medium.attach(), f"log/{name}") if span.record == RecordKind.SUSPECT]
    medium.flip(mark.path, 8 * (mark.offset + RECORD_BYTES))
    log, _ = drive(open_log(medium.attach()))
    assert "a mark is damaged" in log.begin(4, 41, VOTERS, fresh=False)


def test_the_segments_are_copied_aside_again_if_the_list_of_copies_is_unreadable(written):
    medium = written.flipped(written.paths[1], 8)
    drive(open_log(medium.attach()))
    copy = written.paths[0].replace("log/", "damaged/")
    medium.attach().remove(copy)
    for path in medium.names:
        if path.startswith("damaged/replicas"):
            medium.flip(path, 8 * (len(medium.names[path].data) - 1))
    drive(open_log(medium.attach()))
    assert medium.names[copy].durable == medium.names[written.paths[0]].data
