"""The in-memory log's running totals agree with adding up the entries."""

import random

import pytest

from tenfold.cluster.raft.log import RaftLog, entry_bytes
from tenfold.cluster.raft.messages import Entry


def check_range(log, draw):
    lo = draw(log.base_index + 1, log.last_index + 1)
    hi = draw(lo, log.last_index + 1)
    entries = [log.entry_at(index) for index in range(lo, hi)]
    assert log.size_of(lo, hi) == sum(map(entry_bytes, entries))
    bytes_max, count_max = draw(30, 140), draw(1, 5)
    while len(entries) > 1 and (len(entries) > count_max or sum(map(entry_bytes, entries)) > bytes_max):
        entries.pop()
    assert log.slice(lo, hi, bytes_max, count_max) == entries


def test_sizes_and_slices_stay_right_through_every_change():
    draw = random.Random(1).randint

    def entries_from(first):
        return [Entry(index, 1, 0, bytes(draw(0, 3))) for index in range(first, first + draw(1, 6))]

    log = RaftLog(4, 1, entries_from(5))
    for step in range(1, 200):
        log.append(entries_from(log.last_index + 1))
        if step % 3 == 0:
            log.replace(entries_from(draw(log.base_index + 1, log.last_index)))
        if step % 4 == 0:
            log.handed_index = log.persisted_index = log.last_index
            log.compact_to(draw(log.base_index, log.last_index))
        if step % 50 == 0:
            log.reset(log.last_index + 3, 1)
        log.check_invariants()
        for _ in range(5):
            check_range(log, draw)


@pytest.mark.parametrize("second", [Entry(3, 2, 0, b""), Entry(2, 1, 0, b"")], ids=["gap", "earlier term"])
def test_a_malformed_log_is_refused(second):
    with pytest.raises(AssertionError):
        RaftLog(0, 0, [Entry(1, 2, 0, b""), second])
