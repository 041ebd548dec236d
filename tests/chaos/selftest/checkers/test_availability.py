"""Outages: from the last ok before a kill to the first ok of a later call."""

import pytest

from tenfold.chaos.selftest.checkers.availability import find_outages
from tenfold.chaos.selftest.history import Event, Operation

MS = 1_000_000


@pytest.mark.parametrize(
    ("calls", "kills", "lengths"),
    [
        ([(0, 90), (95, 1500), (1500, 1600)], [100, 4000], [1510, 8400]),  # to the end, where it never came back
        ([(80, 98), (101, 103), (5000, 5001)], [100, 4000], [5, 4898]),
        ([(0, 90), (99, 101), (102, 1800), (103, 1700)], [100], [1610]),  # an answer on its way does not end it
        ([(0, 90), (110, 120, "fail"), (111, 130, "info"), (112, 900)], [100], [810]),  # only ok is service
        ([(110, 120, "fail")], [100], [9900]),  # it was down for the whole run
        ([(4000, 4500), (4500, 4600)], [4100], [600]),  # the set-up before the first request does not count
        ([(0, 90)], [], []),
    ],
)
def test_an_outage_is_measured_for_each_kill(calls, kills, lengths):
    operations = [
        Operation(1, "put", "k", [*outcome, "ok"][0], start, end, start * MS, end * MS, shard=1)
        for start, end, *outcome in calls
    ]
    faults = [Event(0, at * MS, "nemesis", "ok", "kill", node="n1") for at in kills]
    faults += [Event(0, 100 * MS, "nemesis", type, "kill", node="n1") for type in ("invoke", "fail")]
    outages = find_outages(operations, faults, 10_000 * MS)
    assert [(outage.shard, outage.milliseconds) for outage in outages] == [(1, length) for length in lengths]


def test_a_shard_that_only_the_final_reads_used_has_no_outage():
    read = Operation(1, "get", "k", "ok", 0, 1, 900 * MS, 901 * MS, shard=1, final=True)
    assert find_outages([read], [Event(0, MS, "nemesis", "ok", "kill", node="n1")], 1000 * MS) == []
