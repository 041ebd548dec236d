"""Reading a service's state as of a moment ago, compared with copies that were taken at the time."""

import random
from types import SimpleNamespace

from tenfold.node.services.past_state import PastView
from tenfold.node.storage import undo_log
from tenfold.node.storage.undo_log import UndoLog
from tenfold.node.storage.view import ServiceView, StateBatch

KEYS = [b"k%d" % number for number in range(6)]


class History:
    """A view to which one log entry per second is applied, and its contents after each."""

    def __init__(self, keep_s):
        self.now = 0.0
        self.states = [{}]
        empty_engine = SimpleNamespace(get=lambda key: None, scan=lambda low, high, reverse: iter(()))
        self.view = ServiceView(empty_engine, StateBatch(), b"kv/", b"1/kv/")
        clock = SimpleNamespace(monotonic=lambda: self.now)
        self.log = self.view.undo_log = UndoLog(self.view, lambda: len(self.states), clock, keep_s)
        self._random = random.Random(1)

    def apply_entry(self):
        self.now = float(len(self.states))
        first, second, third = self._random.choices(KEYS, k=3)
        self.view.put(first, self._random.randbytes(4))
        self.now += 0.2  # Time passes within an entry, which must still be undone as a whole.
        self.view.put_all(b"k", iter([second[1:]]), [self._random.randbytes(4)])
        self.view.delete(third)
        self.states.append(dict(self.view.scan(b"", b"")))

    def past(self, age_s):
        return PastView(self.view, self.log.values_before(age_s))


def test_a_past_view_has_the_state_after_the_last_entry_that_is_old_enough():
    history = History(keep_s=5)
    for entry_count in range(1, 30):
        history.apply_entry()
        for age in range(min(5, entry_count + 1)):
            past, expected = history.past(age + 0.1), history.states[entry_count - age]
            assert [past.get(key) for key in KEYS] == [expected.get(key) for key in KEYS]
            assert list(past.scan(b"", b"")) == sorted(expected.items())
            in_range = [pair for pair in expected.items() if b"k1" <= pair[0] < b"k4"]
            assert list(past.scan(b"k1", b"k4", reverse=True)) == sorted(in_range, reverse=True)


def test_a_full_log_gives_a_newer_state_that_really_existed(monkeypatch):
    monkeypatch.setattr(undo_log, "BYTES_MAX", 1000)
    history = History(keep_s=3600)
    for _ in range(30):
        history.apply_entry()
    assert dict(history.past(3600).scan(b"", b"")) in history.states[-8:-1]


def test_an_installed_snapshot_is_not_mixed_with_older_values():
    history = History(keep_s=3600)
    history.apply_entry()
    history.view.move(b"2/")
    assert not history.log.values_before(3600)
