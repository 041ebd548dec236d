"""Experiment files with built-in workloads: their spellings, their mistakes, and whole runs in the simulator."""

import itertools
import json
import shlex
from pathlib import Path

import msgspec
import pytest

from tenfold import compose
from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.report.page import HTML_REPORT
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.schedules.timeline import TIMELINE_START
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.experiment_file import ExperimentFile
from tenfold.chaos.selftest.history import Recorder, make_header
from tenfold.chaos.selftest.report.experiment_page import repeat_command
from tenfold.client.cli.output import run_app
from tenfold.cluster.errors import invalid

REPOSITORY = Path(__file__).parents[3]
FAILOVER = """
cluster: {nodes: 3, shards: 1}
duration: 4s
timeline:
  - {at: 1s, for: 2s, fault: kill, target: "key:x"}
"""


@pytest.fixture
def run(capsys, tmp_path, monkeypatch):
    """Return a function that writes a.yaml, runs a command line, and returns its exit code and both outputs."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("TENFOLD_ADDRESS", raising=False)

    def run_line(line, text):
        Path("a.yaml").write_text(text)
        words = shlex.split(line)
        return run_app(compose(words), words, "tenfold"), *capsys.readouterr()

    return run_line


def test_the_words_of_the_command_line_are_accepted(tmp_path):
    text = """workloads: kv, lock
faults: [partition, "kill:leader"]
timeline:
  - {at: 1s, fault: partition, target: n1, from: n2}
  - {at: 2s, fault: latency, target: n1, to: [n3], for: 9s}
  - {at: 3s, fault: kill, target: n2}
  - {at: 6s, fault: heal}
  - {at: 4s, fault: restart, target: n2}
  - {at: 6s, fault: clock, target: n3}
"""
    (tmp_path / "a.yaml").write_text(text, encoding="utf-8-sig", newline="\r\n")
    file = ExperimentFile(tmp_path / "a.yaml", "tenfold chaos run")
    assert (file.workloads(str), file.faults) == (["kv", "lock"], ["partition"])
    timeline = file.timeline(["n1", "n2", "n3"], (), file.duration_s, seed=1)
    assert timeline[:4] == (
        Entry("partition", "n1", 1, 5, peers=("n2",)),
        Entry("latency", "n1", 2, 4, peers=("n3",)),
        Entry("kill", "n2", 3, 1),
        Entry("clock", "n3", 6),
    )
    assert {entry.label for entry in timeline[4:]} == {"kill:leader"}


def test_the_guide_shows_the_example_that_kills_a_holder_with_its_leader():
    example = REPOSITORY / "examples/holder_and_leader.yaml"
    file = ExperimentFile(example, "tenfold chaos run")
    holder, leader = file.timeline(["n1", "n2", "n3"], (), file.duration_s, seed=1)[-2:]
    assert (holder.kind, leader.kind, holder.target, holder.at_s) == ("kill-holder", "kill", leader.target, leader.at_s)
    assert example.read_text() in (REPOSITORY / "docs/guides/chaos.md").read_text()


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "ttl_ms"), [("--lock-ttl 3s", 3000), ("a.yaml", 700), ("a.yaml --lock-ttl 3s", 3000)]
)
def test_the_ttl_of_locks_reaches_the_options_and_selects_their_workload(run, monkeypatch, arguments, ttl_ms):
    seen = []

    async def refuse(options, *_):
        seen.append((options.workloads, options.lock_ttl_ms))
        raise invalid("test", "enough")

    monkeypatch.setattr(experiment, "run", refuse)
    run(f"chaos run {arguments}", "lock_ttl: 700ms")
    assert seen == [(("lock",), ttl_ms)]
    assert "applies only to the workload lock" in run(f"chaos run {arguments} --workload kv", "lock_ttl: 700ms")[2]


def test_fencing_cannot_be_turned_off_without_locks(run, monkeypatch):
    monkeypatch.setattr(experiment, "run", lambda *_: pytest.fail("the option was accepted"))
    assert "applies only to the workload lock" in run("chaos run --workload kv --no-fencing", "")[2]


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "text", "message"),
    [
        ("chaos run", "command: ls", "`tenfold chaos test a.yaml`"),
        ("chaos test", "workload: kv", "`tenfold chaos run a.yaml`"),
        ("chaos run", "workload: kvs", "'kvs' is not one of"),
        ("chaos run", "timeline: [{fault: kil}]", "did you mean kill?"),
        ("chaos run", "timeline: [{fault: kill, target: n4}]", "'n4' is not a target"),
        ("chaos run", "timeline: [{fault: rolling}]", "list only its name, under `faults`"),
        ("chaos run", "timeline: [{fault: heal, at: 1s}]", "follows no entry"),
        ("chaos run", "timeline: [{fault: partition, from: n1, peers: n2}]", "`from` means `peers`"),
        (
            "chaos run",
            "timeline: [{fault: kill, target: [n1, n2]}, {at: 1s, fault: restart, target: n1}]",
            "cannot end a part of kill:n1+n2",
        ),
        ("chaos run --duration 2s", "timeline: [{fault: kill, at: 3s}]", "not within the duration"),
        ("chaos run", "lock_ttl: 61s", "61s is not between 500ms and 60s"),
        ("chaos run --workload kv", "timeline: [{fault: kill-holder}]", "needs the workload lock"),
        ("chaos run", "timeline: [{fault: kill-holder, target: n1}]", "'n1' is not a target of kill-holder"),
        ("chaos run", "timeline: [{fault: pause-holder, lock_delay: 11s}]", "must be from 0 to 10 s"),
        ("chaos run", "timeline: [{fault: kill-holder, target: zone:a}]", "'a' is not a zone of the cluster"),
        ("sim run", "timeline: [{fault: partition, target: n1, with_clients: true}]", "needs zones as its target"),
        ("chaos run", "faults: [kill-holder]", "is an entry of `timeline`"),
        ("sim run", "timeline: [{fault: kill-holder}]", "holder processes only in a comparison"),
        ("sim run", "lock_ttl: 2s", "holder processes only in a comparison"),
        ("sim run", "timeline: [{fault: throttle}]", "cannot inject throttle"),
        ("sim run", "faults: [standby]", "cannot inject standby"),
        ("sim run", "timeline: [{fault: kill, target: primary}]", "cannot aim at primary"),
        ("sim run", "timeline: [{fault: wipe, target: [n1, n2]}]", "only a minority"),
        ("sim run", "cluster: {zones: [a, b], zone_rtt: {a:c: 9ms}}", "'c' is not a zone of the cluster"),
        ("chaos run", "cluster: {zones: [a, b], zone_rtt: [a:b=90ms], election_timeout: 300ms}", "at least 400ms"),
        ("chaos run", "cluster: {nodes: 1, zones: [a, b], leaders: b}", "'b' is not a zone of the cluster"),
        ("sim run", "workload: s3", "'s3' is not one of"),
    ],
)
def test_a_mistake_is_refused_with_its_line_before_anything_starts(run, command, text, message):
    code, _, error = run(f"{command} a.yaml", f"name: x\n{text}")
    assert code == 64 and "a.yaml: line 2: " in error and message in error
    assert [path.name for path in Path().iterdir()] == ["a.yaml"]


@pytest.mark.long
def test_the_simulator_gives_the_table_of_guarantees(run):
    code, output, _ = run("sim run a.yaml --seed 1 --clients 2 --json", f"{FAILOVER}workload: [lock, kv]")
    result = json.loads(output)
    held = {row["name"] for row in result["guarantees"] if row["result"] == "held"}
    assert code == 0 and held >= {
        "kv-durable",
        "lock-exclusive",
        "cluster-recovers",
        "replicas-agree",
        "simulator-invariants",
    }
    [kill] = result["timeline"]
    assert (round(kill["start_s"], 1), round(kill["end_s"], 1)) == (1, 3) and "1" in kill["note"]


@pytest.mark.long
def test_a_violation_is_in_the_table_and_its_command_repeats_it(run):
    code, output, error = run("sim run a.yaml --seeds 2..2 --clients 2 --bug commits-without-majority --json", FAILOVER)
    result = json.loads(output)
    rows = {row["name"]: row["result"] for row in result["guarantees"]}
    assert code == 1 and (rows["simulator-invariants"], rows["cluster-recovers"]) == ("violated", "undecided")
    command = error.partition("reproduce with: tenfold ")[2].splitlines()[0]
    assert json.loads(run(f"{command} --json", FAILOVER)[1])["trace_hash"] == result["trace_hash"]


@pytest.mark.long
def test_a_fault_without_an_effect_is_no_pass(run):
    text = "duration: 1s\ntimeline: [{fault: kill, target: n1}, {at: 0.5s, fault: partition, target: n1}]"
    code, _, error = run("sim run a.yaml --seed 1 --clients 1 --shards 1", text)
    assert code == 2 and "partition:n1 at 0.5 s had no effect: n1 was down" in error


@pytest.mark.long
def test_a_failure_of_a_file_shrinks_to_a_case_that_repeats_it(run):
    code, output, _ = run("sim shrink 2 a.yaml --clients 2 --bug commits-without-majority --tries 1 --json", FAILOVER)
    case = json.loads(output)
    assert code == 0 and [entry["target"] for entry in case["options"]["timeline"]] == ["key:x"]
    code, output, _ = run(f"sim run --case {case['case']} --json", "")
    assert (code, json.loads(output)["trace_hash"]) == (1, case["expected"]["trace_hash"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("option", "faults"), [("", {"kill", "pause"}), ("--faults kill", {"kill"}), ("--faults none", set())]
)
def test_the_option_replaces_all_random_faults_also_in_the_replay(run, monkeypatch, option, faults):
    started = []

    async def refuse_to_start(options, *_):
        started.append(options)
        raise invalid("cluster", "not needed")

    monkeypatch.setattr(experiment, "run", refuse_to_start)
    text = "faults: [kill, pause:n1]"
    run(f"chaos run a.yaml --seed 1 {option}", text)
    assert set(started[0].all_faults) == faults
    header = make_header(1, msgspec.to_builtins(started[0]), {})
    run(repeat_command(header).removeprefix("tenfold "), text)
    assert started[1] == started[0]


def test_the_reports_count_from_the_start_of_the_timeline(tmp_path):
    one_event_a_second = itertools.count(step=10**9).__next__
    with Recorder(tmp_path / experiment.HISTORY, make_header(1, {}, {}), one_event_a_second) as recorder:
        recorder.record(1, "invoke", "put", key="k", value="v", shard=1)
        recorder.record(1, "ok", "put", key="k", version=1, shard=1)
        recorder.record_fault("info", TIMELINE_START)
        recorder.record_fault("invoke", "kill", node="n1")
        recorder.record_fault("ok", "kill", node="n1")
        recorder.record(2, "invoke", "get", key="k", shard=1, final=True)
        recorder.record(2, "ok", "get", key="k", version=0, shard=1, final=True)
    experiment.check_run(tmp_path, lambda line: None, ClusterTimeline())
    assert "| 1.000 s | kill | invoke |" in (tmp_path / experiment.REPORT).read_text(encoding="utf-8")
    page = (tmp_path / HTML_REPORT).read_text(encoding="utf-8")
    assert ">1.00 s<" in page and ">2.0000 s before the timeline<" in page


def test_the_name_of_a_fault_may_have_capitals(tmp_path):
    path = tmp_path / "a.yaml"
    path.write_text('faults: [Pause]\ntimeline: [{at: 1s, fault: KILL, target: "key:X"}, {at: 3s, fault: HEAL}]')
    file = ExperimentFile(path, "tenfold chaos run")
    (entry,) = file.timeline(["n1"], [], 10, 1)
    assert (file.faults, entry.kind, [*entry.targets], entry.for_s) == (["pause"], "kill", ["key:X"], 2)
