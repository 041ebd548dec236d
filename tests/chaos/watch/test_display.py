"""The figures of a watcher, from the meter to the terminal."""

from io import StringIO

import msgspec
from rich.console import Console

from tenfold.chaos.selftest.checkers.outage_causes import Explainer
from tenfold.chaos.watch.display import draw_figures, format_line
from tenfold.chaos.watch.figures import TITLES, Figures, LockFigures, ServiceFigures, StalledShard
from tenfold.chaos.watch.journal import Journal, ObservedFault

LOCK = LockFigures('lock "demo": free', "", 0, False, 0.0, 3.0, "")


class Requests:
    """Feeds a meter that has warmed up."""

    def __init__(self):
        self.now_s = 0.0
        self.journal = Journal(lambda: round(self.now_s * 1e9))
        self.meter = self.journal.meter
        self.meter.end_warm_up()

    def begin(self, at_s, shard):
        self.now_s = at_s
        request = self.journal.begin("kv", "put", "key", shard)
        self.meter.begin(request)
        return request

    def end(self, at_s, request, outcome="ok"):
        self.now_s = at_s
        self.journal.end(request, outcome)
        self.meter.end(request)

    def outage(self, at_s):
        self.now_s = at_s
        return self.meter.take_ended_outage(Explainer(self.journal.to_history(())).explain)[0]


def test_a_request_is_shown_while_it_waits_and_an_outage_spans_its_failures():
    requests = Requests()
    first = requests.begin(1.0, shard=7)
    requests.now_s = 1.4
    row = requests.meter.figures_of("kv", 0)
    assert (row.waiting, row.waiting_shards, row.slowest_s) == (1, [7], 0.4)
    requests.end(6.0, first, "info")
    second = requests.begin(6.5, shard=7)
    assert requests.meter.stalled_shards(lambda shard: "why") == [StalledShard(7, 5.5, 1, 1, "why")]
    assert requests.outage(6.9) == ""
    requests.end(7.0, second)
    expected = "Writes and reads stopped for 6.0 s in shard 7, and have resumed. 1 request ended in an error."
    expected += " Cause: unexplained; no fault explains it."
    assert (requests.outage(8.0), requests.outage(9.0)) == (expected, "")


def test_a_short_outage_is_reported_only_for_a_fault_even_if_that_is_noticed_later():
    requests = Requests()
    requests.end(1.4, requests.begin(1.0, shard=2))
    assert requests.outage(5.0) == ""
    requests.end(10.3, requests.begin(10.0, shard=3))
    requests.end(10.41, requests.begin(10.4, shard=4))
    requests.journal.note_replicas({3: ["n1"]})
    requests.journal.faults.append(ObservedFault("down", "restart", "n1", "", 10 * 10**9, 10_410_000_000))
    requests.meter.expect_outage()
    assert requests.outage(13.0) == (
        "Writes and reads stopped for 300 ms in shard 3, and have resumed. None failed. "
        "Cause: no-majority, because n1 was down."
    )


def test_a_slow_request_is_no_outage_while_its_shard_answers_others():
    requests = Requests()
    slow = requests.begin(1.0, shard=2)
    requests.end(1.11, requests.begin(1.1, shard=2))
    requests.now_s = 3.0
    assert requests.meter.figures_of("kv", 0).waiting == 1 and not requests.meter.stalled_shards(str)
    requests.end(4.0, slow)
    assert requests.outage(9.0) == "" and requests.meter.longest_outage_s == 0.11


def test_a_stall_of_the_watcher_itself_is_overload():
    requests = Requests()
    requests.end(3.0, requests.begin(1.0, shard=2))
    requests.journal.note_own_stall(since_ns=1_100_000_000)
    assert requests.outage(9.0).endswith("Cause: overload, because the host was busy.")


def test_the_table_of_a_long_bad_day_fits_80_columns_whole():
    rows = [
        ServiceFigures(title, 123.0, 12_345, 12_345, 12, range(1, 13), 12.3, 12_345_678, 1234, 32)
        for title in TITLES.values()
    ]
    rows[0] = msgspec.structs.replace(rows[0], waiting=2, waiting_shards=[7, 11])
    stalled = [StalledShard(shard, 3.0, 1, 0, "no majority: [bold]n3 is down") for shard in (7, 11)]
    figures = Figures(0.0, rows, stalled, 31, LOCK, "", [])
    screen = StringIO()
    Console(file=screen, width=80).print(draw_figures(figures))
    lines = [" ".join(line.split()) for line in screen.getvalue().splitlines()]
    assert lines[1:4] == [
        "service ok/s failed unknown waiting slowest acknowledged lost",
        "keys 123 12,345 12,345 2, shards 7, 11 12.3 s 12,345,678 1,234",
        "locks 123 12,345 12,345 12, in 12 shards 12.3 s 12,345,678 1,234",
    ]
    assert lines[-2:] == [
        "shards 7, 11: stalled for 3.0 s; no majority: [bold]n3 is down",
        "192 acknowledged writes unreadable for now, and not known to be lost",
    ]
    assert "waiting 62" in format_line(figures) and "n3 is down" in format_line(figures)
