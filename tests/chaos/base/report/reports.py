"""Small runs to write reports of, and a reader of the reports."""

import json
import re
from dataclasses import replace
from html.parser import HTMLParser

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.selftest.checkers.fault_periods import find_reported_faults
from tenfold.chaos.selftest.checkers.register import check_registers
from tenfold.chaos.selftest.history import NEMESIS, Event, History, make_header
from tenfold.chaos.selftest.report.experiment_page import write_reports
from tenfold.cluster.telemetry.samples import NodeSample, NodeState, Sample, ShardSample, Traffic
from tests.chaos.selftest.checkers.register_histories import parse_story

HOSTILE = "</script></pre><!--<img/src=x/onerror=alert(1)>&amp;"
STALE_READ = "0-1 put a 1 | 2-3 get a 1 | 4-5 put b 2 | 6-7 get b 2 | 8-9 get a 1 | 10-11 put c 3 | 12-13 get c 3 final"
START_S = 1_000_000.0


class ReportReader(HTMLParser):
    """The visible text of a report, the names of its elements, and the data of its charts."""

    def __init__(self, path):
        super().__init__()
        self.path = path
        self.tags = []
        self.text = ""
        self.source = path.read_text(encoding="utf-8")
        self.feed(self.source)
        self.data = json.loads(re.search(r'id="data">(.*?)</script>', self.source)[1])

    def handle_starttag(self, tag, attributes):
        self.tags.append(tag)

    def handle_data(self, data):
        if self.tags and self.tags[-1] not in ("title", "style", "script"):
            self.text += data


def step(name, node, start_s, end_s=None):
    """Return the two events of one step of a fault."""
    times_s = {"invoke": start_s, "ok": start_s if end_s is None else end_s}
    return [Event(0, round(time_s * 1e9), NEMESIS, kind, name, node=node) for kind, time_s in times_s.items()]


def register_history(story, key="k"):
    """Return the history of a story in which every step takes a second, with a kill in the middle."""
    operations = parse_story(story)
    for operation in operations:
        operation.key = key
        operation.shard = 1
        operation.invoked_ns *= 10**6
        operation.completed_ns = operation.completed_ns and operation.completed_ns * 10**6
    faults = [*step("kill", "n1", 5.5), *step("restart", "n1", 6, 7.5)]
    header = make_header(
        7, {"loads": ["kv"], "faults": ["kill", "partition"], "nodes": 3}, {"nodes": ["n1", "n2", "n3"]}
    )
    return History(header, operations, faults, 14 * 10**9)


def sample(offset_s, leader, term=1, events=()):
    traffic = Traffic("sqs", "", 10, 1, 10.0, 1.0, 0.001, 0.01)
    node = NodeSample("n1", "", NodeState.UP)
    return Sample(START_S + offset_s, 1, (node,), (ShardSample(1, leader, term, 0, ()),), (traffic,), (), events)


SAMPLES = [sample(0, "n1"), sample(2, ""), sample(3.5, "n2", term=2), sample(9, "n2", term=2)]


def write_experiment(directory, history, zero_s=0.0):
    timeline = ClusterTimeline(START_S)
    for cluster_sample in SAMPLES:
        timeline.add(cluster_sample)
    check = replace(
        check_registers(history, directory / "history.jsonl"), faults=find_reported_faults(history), zero_s=zero_s
    )
    return write_both(directory, history, check, timeline)


def write_both(directory, history, check, timeline=None):
    """Write report.md and report.html, and return a reader of the latter."""
    write_reports(directory, history, check, timeline or ClusterTimeline(), print)
    return ReportReader(directory / "report.html")
