"""What a story shows and claims, on histories that are written here."""

import html
import io
import re
from pathlib import Path

import pytest

from tenfold.chaos.base.report.page import Page, render
from tenfold.chaos.designs.models.page import WORDINGS
from tenfold.chaos.designs.workload.accesses import find_accesses
from tenfold.chaos.designs.workload.checker import check_history
from tenfold.chaos.designs.workload.values import show_value
from tenfold.chaos.nemesis.faults.clients import FAULTS_OF_CLIENTS
from tenfold.chaos.selftest.history import PROGRAM, AssertionFacts, Recorder, RequestFacts, make_header, parse_history
from tenfold.client.queue.operations import Message
from tests.chaos.base.report.reports import write_both


class Script:
    """Writes a history, in which each request takes a second."""

    def __init__(self):
        self.now_s = 0
        self._file = io.BytesIO()
        self.recorder = Recorder(self._file, make_header(1, {}, {}), lambda: self.now_s * 10**9, buffered=False)
        self.recorder.record(PROGRAM, "ok", "load")

    def call(self, client, line, name, result=None, outcome="ok", **arguments):
        text = f"{name}({', '.join(map(show_value, arguments.values()))})"
        start = RequestFacts(1, name, f"a.py:{line}", [], text, find_accesses(name, arguments))
        self.recorder.record(PROGRAM, "invoke", "request", client=client, request=start)
        self.now_s += 1
        end = RequestFacts(1, result=show_value(result), accesses=find_accesses(name, arguments, result))
        if outcome:
            self.recorder.record(PROGRAM, outcome, "request", client=client, request=end)

    def fault(self, client, kind, phase, note=""):
        self.recorder.record_fault(phase, f"{kind}-client", client=client, node=f"client-{client}", note=note)

    def end_step(self, client):
        self.recorder.record(PROGRAM, "ok", "step", client=client)

    def fail(self, message, client=0, **fields):
        self.recorder.record(
            PROGRAM, "fail", "assertion", client=client, note=f"a.py:9: assertion failed: {message}", **fields
        )
        self.history = parse_history(self._file.getvalue().split(b"\n"))
        self.check = check_history(self.history, Path("history"))
        return "\n".join(next(iter(self.check.witnesses())).story)


def test_a_story_has_the_named_key_with_its_fault_and_not_the_last_faults():
    script = Script()
    script.call(1, 1, "kv.put", 1, key="seat/1", ttl=10, if_version=0)
    script.fault(1, "pause", "invoke")
    script.now_s = 20
    script.call(2, 1, "kv.put", 2, key="seat/1", ttl=10, if_version=0)
    script.call(2, 2, "kv.put", 3, key="seat/1")
    script.fault(1, "pause", "ok")
    script.call(1, 2, "kv.put", 4, key="seat/1")
    for seat in range(10, 16):
        script.call(3, 1, "kv.put", 5, key=f"seat/{seat}")
        script.fault(3, "kill", "invoke")
        script.fault(3, "kill", "ok")
    assert script.fail("twice: ['seat/1']").splitlines() == [
        "At 1.000 s, client 1 at a.py:1: kv.put('seat/1', 10, 0) returns 1.",
        "At 1.000 s, client 1 is paused for 21.0 s.",
        "At 11.000 s, the TTL of 10 s on the key seat/1 has run out.",
        "At 21.000 s, client 2 at a.py:1: kv.put('seat/1', 10, 0) returns 2.",
        "At 22.000 s, client 1 resumes.",
        "At 22.000 s, client 2 at a.py:2: kv.put('seat/1') returns 3.",
        "At 23.000 s, client 1 at a.py:2: kv.put('seat/1') returns 4.",
        "At 29.000 s, check at a.py:9: the assertion fails: twice: ['seat/1'].",
        "This shows 4 of 10 requests and 1 of 7 faults until then.",
    ]


@pytest.mark.parametrize(
    ("meanwhile", "last_read", "has_run_out"),
    [
        ({"name": "kv.get", "result": b"v"}, None, True),
        ({"name": "kv.put", "outcome": "fail"}, None, True),
        ({"name": "kv.increment", "result": 2}, None, True),
        ({"name": "kv.increment", "result": 2, "ttl": 12}, None, False),
        ({"name": "kv.delete", "result": True}, None, False),
        ({"name": "kv.delete", "outcome": "info"}, None, False),
        ({"name": "kv.get", "result": None}, None, False),
        ({"name": "kv.get", "result": b"v"}, b"still there", False),
    ],
)
def test_a_ttl_runs_out_only_if_nothing_else_explains_or_contradicts_it(meanwhile, last_read, has_run_out):
    script = Script()
    script.call(1, 1, "kv.put", 1, key="k", ttl=10)
    script.call(2, 2, key="k", **meanwhile)
    script.now_s = 20
    script.call(1, 3, "kv.get", last_read, key="k")
    assert ("TTL of 10 s" in script.fail("gone", client=1)) == has_run_out


@pytest.mark.parametrize(
    ("place", "is_certain"), [("before the request at a.py:2", True), ("at a random moment", False)]
)
def test_only_a_kill_before_a_request_shows_that_it_was_not_sent(place, is_certain):
    script = Script()
    script.call(1, 1, "kv.put", 1, key="k", ttl=10)
    script.call(1, 2, "kv.delete", outcome=None, key="k")
    script.fault(1, "kill", "invoke", place)
    script.now_s = 20
    script.call(2, 3, "kv.get", None, key="k")
    story = script.fail("gone", client=2)
    assert "is killed" in story and ("never sent" in story) == ("has run out" in story) == is_certain


@pytest.mark.parametrize("is_released", [False, True])
def test_a_released_message_has_not_timed_out(is_released):
    script, message = Script(), Message("jobs", 7, 0, 1, b"job-a")
    script.call(1, 1, "queue.receive", message, queue="jobs", visibility=5)
    if is_released:
        script.call(1, 2, "queue.release", True, message=message)
    script.now_s = 20
    script.call(2, 1, "queue.receive", message._replace(delivery_count=2), queue="jobs", visibility=5)
    assert ("visibility timeout of 5 s on message 7 of jobs has run out" in script.fail("job-a")) != is_released


def test_a_wrong_total_leads_to_the_race_among_many_steps():
    script = Script()
    for clients in [[3]] * 20 + [[1, 2]] + [[3]] * 20:
        for client in clients:
            script.call(client, 1, "kv.get", b"n", key="total")
        for client in clients:
            script.call(client, 2, "kv.put", 1, key="total")
            script.end_step(client)
    script.call(0, 8, "kv.get", b"41", key="total")
    story = script.fail("too low")
    assert re.findall(r"client ([12]) at a.py:(\d)", story) == [("1", "1"), ("2", "1"), ("1", "2"), ("2", "2")]
    assert "20 other writes" in story and "No fault was recorded" in story


def test_a_fault_after_the_named_operation_is_left_out():
    script = Script()
    script.recorder.record(1, "invoke", "read", key="k", client=1)
    script.call(1, 1, "kv.get", b"stale", key="k")
    script.recorder.record(1, "ok", "read", key="k", client=1)
    script.call(2, 2, "kv.put", 1, key="k")
    script.fault(2, "kill", "invoke")
    story = script.fail("too old", assertion=AssertionFacts(operations=[(1, 0)]))
    assert "b'stale'" in story and "is killed" not in story


def write_others(script):
    for number in range(20):
        script.call(3, 2, "kv.put", 1, key=f"other/{number}")
        script.end_step(3)


def test_a_busy_id_has_its_last_writes_and_each_of_its_stages():
    script = Script()
    for line, value in [(1, "created"), *[(2, "touched")] * 15, (3, "shipped"), (3, "placed")]:
        script.call(1, line, "kv.put", 1, key="order-7", value=value)
        script.end_step(1)
    write_others(script)
    story = script.fail("order-7 went back")
    assert all(value in story for value in ("created", "shipped", "placed")) and story.count("touched") < 5


@pytest.mark.parametrize(
    "refusal",
    [
        {"name": "kv.put", "outcome": "fail", "key": "order-7"},
        {"name": "cache.run", "db": 0, "words": ("SET", "order-7", "paid", "NX")},
    ],
)
def test_refused_writes_are_shown_and_do_not_crowd_out_the_others(refusal):
    script = Script()
    script.call(1, 1, "kv.put", 1, key="order-7")
    for _ in range(30):
        script.call(2, 5, **refusal)
        script.end_step(2)
    write_others(script)
    story = script.fail("order-7 is unpaid")
    assert "a.py:1" in story and story.count("a.py:5") == 2


def test_a_redelivery_is_shown_although_the_assertion_does_not_name_its_message():
    script, message = Script(), Message("jobs", 7, 0, 1, b"job-a")
    script.call(1, 1, "queue.receive", message, queue="jobs")
    script.call(1, 2, "kv.put", 1, key="order-7")
    script.call(2, 1, "queue.receive", message._replace(delivery_count=2), queue="jobs")
    write_others(script)
    (line,) = [line for line in script.fail("order-7 is wrong").splitlines() if "(a redelivery)" in line]
    assert "client 2" in line


def test_the_rarest_value_of_a_named_operation_is_followed_into_check():
    script = Script()
    script.recorder.record(1, "invoke", "other", key="", client=1)
    script.call(1, 1, "queue.send", 7, queue="jobs", body="other pay-7")
    script.recorder.record(1, "ok", "other", key="", client=1)
    write_others(script)
    script.call(0, 5, "kv.put", outcome="fail", key="pay-7")
    for number in range(5):
        script.call(0, 10 + number, "kv.get", None, key="report")
    assert "a.py:5" in script.fail("other pay-7", assertion=AssertionFacts(operations=[(1, 0)]))


def test_the_page_marks_the_named_value_and_no_longer_one():
    script = Script()
    script.call(1, 1, "kv.put", 1, key="seat/1", value="<b>seat/10")
    script.fail("twice: seat/1")
    page = render(script.check.sections(Page(1, [])))
    assert re.findall("<mark>(.*?)</mark>", page) == ["seat/1"] * 2 and "<b>seat" not in page


def test_the_page_has_the_story_and_the_code_as_text():
    script, markup = Script(), "<img src=x>"
    script.recorder.record(PROGRAM, "info", "source", key="a.py", value=f"code = {markup}")
    script.call(1, 1, "kv.get", markup, key=markup)
    story = script.fail(markup, client=1)
    page = render(script.check.sections(Page(1, [])))
    assert "<img" not in page and html.escape(f"code = {markup}") in page
    assert all(html.escape(sentence) in page for sentence in story.splitlines())


def test_the_heading_of_a_real_run_names_the_assertion_and_does_not_blame_the_cluster(tmp_path):
    script = Script()
    script.call(1, 1, "kv.get", None, key="k")
    script.fail("gone", client=1)
    write_both(tmp_path, script.history, script.check)
    page = (tmp_path / "report.html").read_text()
    assert "An assertion failed at a.py:9" in page and "0 of nodes, 0 of clients" in page
    assert "A guarantee was broken" not in page and "Acknowledged writes" not in page


@pytest.mark.parametrize("service", ["kv", "cache"])
def test_only_an_unanswered_write_to_the_cache_may_be_applied_again(service):
    script = Script()
    script.call(1, 1, f"{service}.put", outcome="info", key="k", db=0)
    assert ("apply it again" in script.fail("stale", client=1)) == (service == "cache")


def test_every_fault_of_a_client_has_its_words():
    assert set(WORDINGS) >= set(FAULTS_OF_CLIENTS.values())


def test_any_value_is_one_short_line_without_an_address():
    class Broken:
        def __repr__(self):
            raise RuntimeError

    cycle = []
    cycle.append(cycle)
    assert (
        show_value([object(), Broken(), "\x1b\n", {"b", "a"}]) == r"[<object object>, <Broken>, '\x1b\n', {'a', 'b'}]"
    )
    assert all(len(show_value(value)) <= 400 for value in (cycle, 10**9999, b"x" * 10**6, dict.fromkeys(range(9999))))
