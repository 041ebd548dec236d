"""The checkers of the key-value workload, fed with hand-written events."""

import asyncio

from tenfold.chaos.selftest.history import Operation
from tenfold.chaos.selftest.services.kv.side_checks import StaleRead, check_stale_reads
from tenfold.chaos.selftest.services.kv.watcher import Watcher
from tenfold.client.kv.watch import Change, WatchEvent
from tenfold.cluster.errors import Code, TenfoldError


def write(version, value, key="k"):
    """Return a put that was acknowledged after one second."""
    return Operation(1, "put", key, "ok", 0, 1, invoked_ns=0, completed_ns=10**9, value=value, version=version)


def put_event(version, value=""):
    position = None
    return WatchEvent(Change.PUT, b"k", (value or f"v{version}").encode(), version, position)


def test_a_watcher_may_miss_only_compacted_changes():
    """The watcher has seen version 10, and history is compacted up to 20. So 15 may be missing, but not 5 or 25.

    The entry at 10 may have changed more keys, and those changes may be missing too.
    """
    watcher, writes = Watcher(1), [write(version, f"v{version}") for version in (5, 15, 25, 40)]
    watcher.record(put_event(10))
    assert watcher.record_compaction({"floors": {1: 20}, "oldest_token": "later"}) == "later"
    assert watcher.check([writes[1], write(10, "of the same entry", key="j")]) == []
    assert len(watcher.check(writes)) == 3
    watcher.record(put_event(30))
    watcher.record_compaction({"floors": {1: 40}, "oldest_token": "later"})
    assert len(watcher.check(writes)) == 2, "40 may be missing by now, and 25 still may not"


def test_a_watcher_detects_duplicate_reordered_and_wrong_events():
    watcher = Watcher(1)
    for version in (10, 12, 11, 12):
        watcher.record(put_event(version))
    assert [line.rpartition(" of k ")[2] for line in watcher.violations] == ["after 12", "twice"]
    assert watcher.check([write(10, "other"), write(13, "")]) == [
        "version 10 of k was a put of 'other', but the watch reported a put of 'v10'",
        "version 13 of k was a delete, but the watch reported nothing",
    ]
    watcher.record(put_event(13, "v12"))
    assert "one write took effect twice" in watcher.check([write(12, "v12")])[0]


def test_two_deletes_of_a_key_are_not_one_write_but_each_must_be_reported():
    watcher = Watcher(1)
    for version in (14, 19):
        watcher.record(WatchEvent(Change.DELETE, b"k", b"", version, None))
    assert watcher.check([write(14, ""), write(19, "")]) == []
    assert len(watcher.check([write(14, ""), write(16, ""), write(19, "")])) == 1


def test_a_stale_read_that_is_older_than_it_says_is_found():
    seen = [StaleRead(2.0, "k", 6, 950), StaleRead(2.0, "k", 7, 0)]
    assert check_stale_reads(seen, [write(7, "v")]) == []
    assert len(check_stale_reads([*seen, StaleRead(2.0, "k", 6, 500)], [write(7, "v")])) == 1


class FailingWatch:
    """A watch that makes progress and then fails unexpectedly."""

    token = "start"

    async def start(self): ...

    async def stop(self): ...

    def __aiter__(self):
        self.token = "progress"
        raise TenfoldError(Code.INVALID_ARGUMENT, "unexpected")


async def test_a_watch_resumes_after_its_last_event_when_it_fails_unexpectedly():
    tokens = asyncio.Queue()

    class Kv:
        def watch(self, prefix, token):
            tokens.put_nowait(token)
            return FailingWatch()

    watcher = Watcher(1)
    watching = asyncio.create_task(watcher.run(Kv()))
    assert [await tokens.get(), await tokens.get()] == [None, "progress"]
    watching.cancel()
    assert "the watch ended" in watcher.violations[0]
