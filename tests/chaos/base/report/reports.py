"""Small runs to write reports of, and a reader of the reports."""

import json
import re
from dataclasses import replace
from html.parser import HTMLParser

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.selftest.checkers.register import check_registers
from tenfold.chaos.selftest.history import NEMESIS, Event, History, make_header
from tenfold.chaos.selftest.report.experiment_page import write_experiment_report
from tenfold.cluster.telemetry.samples import NodeSample, NodeState, Sample, ShardSample, Traffic
from tenfold.extensions.explorer.chaos_test.cluster_outage import Silence
from tenfold.extensions.explorer.chaos_test.page import write_user_test_report
from tenfold.extensions.explorer.chaos_test.page_data import InjectedFault, RequestHit, UserTest
from tenfold.extensions.explorer.runtime.process_run import ProcessRun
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
    header = make_header(7, {"loads": ["kv"], "faults": ["kill", "cut"], "nodes": 3}, {"nodes": ["n1", "n2", "n3"]})
    return History(header, operations, faults, 14 * 10**9)


def sample(offset_s, leader, term=1, events=()):
    traffic = Traffic("sqs", "", 10, 1, 10.0, 1.0, 0.001, 0.01)
    node = NodeSample("n1", "", NodeState.UP)
    return Sample(START_S + offset_s, 1, (node,), (ShardSample(1, leader, term, 0, ()),), (traffic,), (), events)


SAMPLES = [sample(0, "n1"), sample(2, ""), sample(3.5, "n2", term=2), sample(9, "n2", term=2)]


def write_experiment(directory, history):
    timeline = ClusterTimeline(START_S)
    for cluster_sample in SAMPLES:
        timeline.add(cluster_sample)
    path = directory / "report.html"
    write_experiment_report(path, history, check_registers(history, directory / "history.jsonl"), timeline)
    return ReportReader(path)


def write_user_test(directory, text="", **changes):
    """Write the report of a test in which a lost reply doubled a charge. `text` goes wherever users' text can."""
    hits = [
        RequestHit(START_S + n / 10, "dynamodb", "UpdateItem", f"accounts{text}", "n1", f"order-{n} {text}")
        for n in range(20)
    ]
    test = UserTest(
        name=f"payments{text}",
        verdict="failed",
        reason=f"The check exited with code 1.{text}",
        seed=7,
        started_s=START_S,
        ended_s=START_S + 10,
        repeat_command=f"tenfold chaos test payments.yaml --seed 7 {text}",
        failed_step="check",
        silences=[Silence(1, START_S + 2, START_S + 3.5)],
        faults=[
            InjectedFault("kill", "n1", START_S + 1.9, START_S + 4, on_nodes=True),
            InjectedFault("kill", f"worker.1{text}", START_S + 5, START_S + 5, on_process=True),
            InjectedFault("lose-reply", "dynamodb", START_S, START_S + 6, f"first 25{text}", hit_count=25, hits=hits),
        ],
        processes=[
            ProcessRun(f"worker.1{text}", f"python work.py {text}", START_S, START_S + 5, "killed", output="working\n"),
            ProcessRun(f"worker.1{text}", "python work.py", START_S + 5, START_S + 6, "exited", -11),
            ProcessRun("check", "python check.py", START_S + 8, START_S + 9, "exited", 1, f"order-17 twice {text}\n"),
        ],
        samples=SAMPLES,
        notes=[text] if text else [],
        settings=[("env", text)],
        experiment=text,
    )
    path = directory / "report.html"
    write_user_test_report(path, replace(test, **changes))
    return ReportReader(path)
