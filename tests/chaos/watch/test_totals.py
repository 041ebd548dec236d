"""The report of a watch covers the whole run, although the history has only its last minutes."""

import re
from unittest.mock import AsyncMock

import pytest

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.selftest.history import LockFacts, read_history
from tenfold.chaos.selftest.report.summary import build_heading, format_summary
from tenfold.chaos.watch.journal import Journal, ObservedFault
from tenfold.chaos.watch.stores import DEADLINE_S, BlobStore
from tenfold.chaos.watch.totals import HOLD, KILLED
from tenfold.chaos.watch.verdict import check_watch
from tenfold.cluster.telemetry.events import LEADER_ELECTED, create_event
from tests.chaos.base.report.reports import START_S, sample, write_both

SECOND_NS = 10**9
NODES = ["n1", "n2", "n3"]


class Watch:
    """A journal with a clock of its own, and one client."""

    def __init__(self):
        self.now_ns = 0
        self.journal = Journal(lambda: self.now_ns)
        self.journal.note_replicas({1: NODES})
        self.journal.meter.end_warm_up()

    def request(self, seconds):
        operation = self.journal.begin("kv", "open", "k", 1)
        self.journal.meter.begin(operation)
        self.now_ns += round(seconds * SECOND_NS)
        self.journal.end(operation, "ok")
        self.journal.meter.end(operation)
        self.journal.file(operation)

    def run_until(self, end_s):
        while self.now_ns < end_s * SECOND_NS:
            self.request(0.001)
            self.now_ns += 30 * SECOND_NS
            self.journal.drop_old()

    def lose_majority(self, step, undo_step, seconds):
        end_ns = self.now_ns + seconds * SECOND_NS
        self.journal.faults += [
            ObservedFault(step, undo_step, node, "", self.now_ns, self.now_ns, end_ns) for node in NODES[:2]
        ]
        self.request(seconds)

    def kill_holder(self):
        for token, error in enumerate([KILLED, None], 1):
            hold = self.journal.begin("lock", HOLD, "demo", 1, f"worker-{token}")
            hold.lock_reply, hold.error = LockFacts(token=token, until_ns=self.now_ns), error
            self.now_ns += SECOND_NS
            self.journal.end(hold, "ok")
            self.journal.file(hold)

    def check(self, directory):
        path = directory / "history.jsonl"
        self.journal.write(path, 1, {"nodes": NODES, "shards": 1, "election_timeout_s": 1.0}, [])
        self.history = read_history(path)
        return check_watch(self.history, path)


def test_the_totals_of_an_hour_include_what_the_history_has_dropped(tmp_path):
    watch = Watch()
    watch.kill_holder()
    watch.lose_majority("down", "restart", 15)
    watch.run_until(3500)
    watch.lose_majority("silent", "resume", 4)
    watch.run_until(3600)
    check = watch.check(tmp_path)
    assert all(event.time > 3000 * SECOND_NS for event in watch.history.faults)
    heading = build_heading(check)
    account, figures = dict(heading.account), dict(heading.figures)
    assert (account["faults of nodes"], account["faults of lock holders"]) == (["2 stops, 2 hangs"], ["1 kill"])
    assert account["lock expiry"] == ["1 lease ran out"]
    assert account["longest outage"][0] == "15.0 s" and check.result.max_unavailable_ms == 15_000
    assert account["longest outage"][1].startswith("at 2.0 s, shard 1 had no majority for 15.0 s")
    assert (figures["Faults of nodes"], figures["Outages"], check.result.faults) == ("4", "2", 4)
    page = write_both(tmp_path, watch.history, check)
    assert "hang n1" in str(page.data["bands"]) and not re.search("silent|unresponsive", page.text + str(page.data))


def test_a_killed_holder_is_a_fault_on_the_first_screen(tmp_path):
    watch = Watch()
    watch.kill_holder()
    screen = format_summary(watch.check(tmp_path))
    assert re.search("faults of lock holders +kill of worker-1 at 1.0 s\n", screen)
    assert "no fault was observed" not in screen


def test_elections_count_after_their_events_are_forgotten():
    timeline = ClusterTimeline(START_S)
    elected = create_event(START_S + 1, "n2", "election", LEADER_ELECTED, {"shard": "1", "term": "2"})
    timeline.add(sample(2, "n2", 2, (elected,)))
    timeline.forget_before(3300)
    assert (timeline.events, timeline.elections) == ([], 1)


@pytest.mark.virtual_time
async def test_a_transfer_of_a_blob_has_the_deadline_of_the_other_requests():
    client = AsyncMock()
    client.blob.get.return_value = None
    store = BlobStore(client, "bucket", 1)
    item = next(store.items())
    await store.write(item)
    await store.read(item)
    assert [call.kwargs.get("deadline_s") for call in client.blob.mock_calls] == [DEADLINE_S] * 2
