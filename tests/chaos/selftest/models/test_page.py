"""The story and the page of a lock holder that was paused beyond its lease."""

import json
import re

from tenfold.chaos.base.report.page import Heading
from tenfold.chaos.selftest.models.builtin import Counter
from tenfold.chaos.selftest.models.check import check_model
from tenfold.chaos.selftest.models.operation import Operation
from tenfold.chaos.selftest.models.page import Fault, Lease, Run, assertion_story, story, write_history_page

S = 10**9


def paused_holder():
    """Client 3 loses a lease long before, which has no part in the violation."""
    operations = [
        Operation("add", "invoices", 1, 1, "ok", 1, 0, 3, 10 * S, 16 * S),
        Operation("add", "invoices", 1, 1, "ok", 2, 1, 2, 11 * S, 15 * S),
    ]
    faults = [Fault("pause", S, 5 * S, 3), Fault("pause", 12 * S, 15 * S + S // 2, 1), Fault("kill n2", S, 12 * S)]
    leases = [
        Lease(3, "invoices", 0, 2 * S, expired=True),
        Lease(1, "invoices", 11 * S, 13 * S, expired=True),
        Lease(2, "invoices", 14 * S, 15 * S, expired=False),
    ]
    return Run(operations, check_model(Counter(), operations).violations, faults, leases)


def test_the_story_has_the_pause_the_end_of_the_lease_and_both_operations():
    run = paused_holder()
    assert story(run, run.violations[0]) == [
        "At 11.000 s, client 1 acquires the lock invoices.",
        "At 12.000 s, client 1 is paused for 3.5 s.",
        "At 13.000 s, the lease of client 1 on invoices runs out.",
        "At 14.000 s, client 2 acquires the lock invoices.",
        "At 15.000 s, add(1) by client 2 returns 1.",
        "At 15.500 s, client 1 resumes.",
        "At 16.000 s, add(1) by client 1 returns 1.",
    ]
    assert assertion_story(run, 20 * S)[-8:-1] == story(run, run.violations[0])


def test_the_story_of_an_assertion_has_the_last_faults_before_it():
    faults = [Fault("kill n2", S, 3 * S), Fault("kill", 2 * S, 3 * S, 1, "before the request at a.py:7")]
    assert assertion_story(Run([], faults=[*faults, Fault("pause", 5 * S, 6 * S, 2)]), 4 * S) == [
        "At 1.000 s, a fault hits the cluster for 2.0 s: kill n2.",
        "At 2.000 s, client 1 is killed before the request at a.py:7.",
        "At 4.000 s, the assertion fails.",
    ]
    many = [Fault("kill n2", number * S, number * S) for number in range(7)]
    assert assertion_story(Run([], faults=many), 9 * S)[0] == "This leaves out 2 earlier faults."


def test_the_chart_shows_the_lease_ending_within_the_pause(tmp_path):
    write_history_page(tmp_path / "page.html", Heading("", "Violation", "bad", "", [], []), paused_holder())
    [data] = re.findall('id="data">(.*)</script>', (tmp_path / "page.html").read_text())
    proof, whole_history = json.loads(data)["charts"]
    bars = {lane["label"]: lane["spans"][0] for lane in proof["lanes"]}
    assert list(bars) == ["client 1", "client 1 lease", "client 1 fault", "client 2", "client 2 lease"]
    pause, lease = bars["client 1 fault"], bars["client 1 lease"]
    assert pause["start"] < lease["end"] == proof["marks"][0]["time"] < bars["client 2 lease"]["start"] < pause["end"]
    assert bars["client 1"]["emphasis"] and [band["label"] for band in proof["bands"]] == ["kill n2"]
    assert (whole_history["start"], whole_history["end"]) == (10, 16)
