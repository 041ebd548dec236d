"""The checker of a watcher's lock, on built histories."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import LockFacts, read_history
from tenfold.chaos.watch.journal import Journal, ObservedFault
from tenfold.chaos.watch.lock_check import POLL, POLLS_OF_DEAD_HOLDER_MAX
from tenfold.chaos.watch.totals import HOLD, KILLED
from tenfold.chaos.watch.verdict import check_watch

SECOND_NS = 10**9


class Story:
    def __init__(self):
        self.now_ns = 0
        self.journal = Journal(lambda: self.now_ns)

    def hold(self, token, start_s, end_s, *, lease_end_s=None):
        """With `lease_end_s`, the holder is killed at `end_s`."""
        self.now_ns = round(start_s * SECOND_NS)
        hold = self.journal.begin("lock", HOLD, "demo", 1, f"worker-{token}")
        hold.lock_reply = LockFacts(token=token, until_ns=round((lease_end_s or end_s) * SECOND_NS))
        hold.error = KILLED if lease_end_s else None
        self.now_ns = round((end_s - 0.01) * SECOND_NS)
        self.journal.end(hold, "ok")
        self.journal.file(hold)

    def poll(self, token, outcome="ok"):
        self.now_ns += SECOND_NS // 4
        poll = self.journal.begin("lock", POLL, "demo", 1)
        poll.lock_reply = LockFacts(token=token)
        self.journal.end(poll, outcome)
        self.journal.file(poll)

    def results(self, folder: Path):
        path = folder / "history.jsonl"
        self.journal.write(path, 1, {}, [])
        rows = check_watch(read_history(path), path).guarantees
        return [row.result for row in rows if row.name.startswith("lock-")]  # exclusive, expires, never-early


@pytest.mark.parametrize(
    ("lease_end_s", "token", "start_s", "expected"),
    [
        (None, 2, 2.0, ["held", "not-exercised", "not-exercised"]),
        (None, 2, 1.999, ["violated", "not-exercised", "not-exercised"]),
        (None, 1, 2.0, ["violated", "not-exercised", "not-exercised"]),
        (4.0, 2, 4.0, ["held", "held", "held"]),
        (4.0, 2, 3.999, ["held", "held", "violated"]),
    ],
)
def test_a_handover_needs_the_end_of_the_hold_and_a_higher_token(tmp_path, lease_end_s, token, start_s, expected):
    story = Story()
    story.hold(1, 1.0, 2.0, lease_end_s=lease_end_s)
    story.hold(token, start_s, 5.0)
    assert story.results(tmp_path) == expected


@pytest.mark.parametrize(
    ("step", "end_s", "expected"), [("clock", 2.5, "held"), ("clock", 0.5, "violated"), ("latency", 2.5, "violated")]
)
def test_only_a_wrong_clock_at_that_time_excuses_a_short_lease(tmp_path, step, end_s, expected):
    story = Story()
    story.journal.faults.append(ObservedFault(step, "undo", "n1", "", 0, 1, round(end_s * SECOND_NS)))
    story.hold(1, 1.0, 2.0, lease_end_s=4.0)
    story.hold(2, 3.0, 5.0)
    assert story.results(tmp_path)[2] == expected


@pytest.mark.parametrize(("last_outcome", "expected"), [("ok", "violated"), ("fail", "not-exercised")])
def test_a_lease_is_endless_only_by_answered_polls(tmp_path, last_outcome, expected):
    story = Story()
    story.hold(1, 1.0, 2.0, lease_end_s=4.0)
    for _ in range(POLLS_OF_DEAD_HOLDER_MAX):
        story.poll(1)
    story.poll(1, last_outcome)
    assert story.results(tmp_path)[1] == expected
