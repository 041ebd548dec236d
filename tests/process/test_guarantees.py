"""On real processes, a short run exercises every guarantee, and the planted bug of each is a violation of it."""

import json
import re
import signal
from collections import defaultdict

import psutil
import pytest

from docs.generate.guarantees import APPEND_WORKLOADS, HEADINGS_BY_WORKLOAD
from tenfold.chaos.selftest.checkers.cluster import CLUSTER_GUARANTEES
from tenfold.chaos.selftest.sequences.guarantee import FAULT_TRANSPARENT
from tenfold.chaos.selftest.verdict import guarantees_of
from tests.process.command import running_cluster, start_command, tenfold, wait_until
from tests.waiting import keep_fault_for

pytestmark = [pytest.mark.long, pytest.mark.alone]

SMALL = "--nodes", 3, "--shards", 2, "--seed", 1, "--json"


def run_chaos(out, *options):
    """Return the exit code, the result of each guarantee, and all output."""
    with start_command("chaos", "run", *SMALL, "--out", out / "run", *options) as process:
        stdout, stderr = process.communicate(timeout=400)
    assert stdout, stderr.decode()
    results = {row["name"]: row["result"] for row in json.loads(stdout)["guarantees"]}
    return process.returncode, results, (stderr + stdout).decode()


def test_the_run_without_arguments_passes(tmp_path):
    """The README's test runs only `--quick`, which has no damaged file."""
    with start_command("chaos", "run", "--verbose", cwd=tmp_path) as process:
        output = b"".join(process.communicate(timeout=600)).decode()
    assert process.returncode == 0, output
    assert all(re.search(rf"{name} +held", output) for name in ("kv-durable", "lock-expires", "blob-repaired")), output


@pytest.mark.extended
@pytest.mark.parametrize(
    ("faults", "text"), [("slow-disk", "acknowledged before a majority had synced it"), ("power --rounds 1", "lost: ")]
)
def test_an_acknowledgement_before_the_sync_is_too_early_and_loses_a_write(faults, text, tmp_path):
    options = "--faults", *faults.split(), "--duration", "3s", "--bug", "log-acknowledged-before-sync"
    code, results, output = run_chaos(tmp_path, *options)
    assert (code, results["kv-durable"]) == (1, "violated"), output
    # The terminal shows only the first finding of each guarantee, which may be an increment that was lost.
    assert text in (tmp_path / "run/report.md").read_text(), output


@pytest.mark.extended
def test_connected_services_agree(tmp_path):
    options = "--workload", "connected", "--nodes", 5, "--shards", 4, "--duration", "20s"
    code, results, output = run_chaos(tmp_path, *options)
    assert (code, results["connected-agree"]) == (0, "held"), output
    assert "continued beside a shard without a majority" in output


def planted_runs():
    names_by_run = defaultdict(list)
    for workload in HEADINGS_BY_WORKLOAD:
        for name, guarantee in guarantees_of([workload]).items():
            names_by_run[workload, guarantee.faults, guarantee.bug].append(name)
    for workload in APPEND_WORKLOADS:
        name = f"{workload}-isolated"
        names_by_run[workload, "kill", guarantees_of([workload])[name].bug].append(name)
    for bug in ("deletes-always-find-their-key", "abandoned-writes-count-as-failed"):
        names_by_run["kv", "kill", bug].append("kv-linearizable")
    names_by_run["blob", "wipe", "empty-disks-sleep"].append("blob-repaired")
    names_by_run["blob", "damage", "parity-is-rebuilt-as-data"].append("blob-repaired")
    names_by_run["kv", "kill", "background-work-raises"].append("nodes-clean")
    for run, names in names_by_run.items():
        yield pytest.param(*run, names, id="+".join(names))


@pytest.mark.parametrize(("workload", "faults", "bug", "names"), list(planted_runs()))
def test_a_planted_bug_violates_its_guarantee(workload, faults, bug, names, tmp_path):
    # The occasions of the other workloads come with the first fault.
    needs_many_faults = workload in ("lock", *APPEND_WORKLOADS) or any(FAULT_TRANSPARENT in name for name in names)
    needs_housekeeping = bug in ("copies-need-nothing", "empty-disks-sleep")
    duration = "15s" if needs_many_faults or needs_housekeeping else "3s"
    code, results, output = run_chaos(
        tmp_path, "--workload", workload, "--faults", faults, "--bug", bug, "--duration", duration
    )
    assert (code, {results[name] for name in names}) == (1, {"violated"}), output


@pytest.mark.parametrize("workloads", ["kv,queue", "stream,blob,redis"])
def test_a_correct_cluster_holds_every_guarantee_under_kills_and_pauses(workloads, tmp_path):
    code, results, output = run_chaos(tmp_path, "--workload", workloads, "--faults", "kill,pause", "--duration", "6s")
    assert results.keys() == guarantees_of(workloads.split(",")).keys() | CLUSTER_GUARANTEES.keys()
    results.pop("blob-repaired", None)  # It needs the fault damage.
    assert (code, set(results.values())) == (0, {"held"}), output


@pytest.mark.extended
@pytest.mark.parametrize("workload", APPEND_WORKLOADS)
def test_each_api_has_the_isolation_that_it_promises(workload, tmp_path):
    options = "--faults", "kill,pause,partition", "--duration", "15s", "--require", "all"
    code, _, output = run_chaos(tmp_path, "--workload", workload, *options)
    assert code == 0, output


def test_an_interrupted_run_reports_the_violation_that_it_saw(tmp_path):
    history = tmp_path / "run" / "history.jsonl"
    with start_command(
        "chaos", "run", "kill", *SMALL, "--out", history.parent, "--bug", "ttl-ends-early", "--duration", "10m"
    ) as process:
        wait_until(lambda: history.exists() and b'"program":{' in history.read_bytes(), "no key expired early")
        process.send_signal(signal.SIGINT)
        stdout, stderr = process.communicate(timeout=120)
    result = json.loads(stdout)
    assert (process.returncode, result["verdict"]) == (1, "violation"), stderr.decode()
    assert result["acknowledged_unverified"] == result["acknowledged"] > 0
    assert "the run was interrupted" in (history.parent / "report.html").read_text()


def test_a_lasting_cluster_refuses_a_planted_bug(tmp_path):
    with running_cluster(1, tmp_path / "c", "--shards", 1) as directory:
        process = tenfold("chaos", "run", "--dir", directory, "--bug", "commits-alone", "--out", tmp_path / "run")
    assert process.returncode == 64 and b"needs a temporary cluster" in process.stderr
    assert not (tmp_path / "run").exists()


@pytest.mark.extended
def test_nodes_that_hang_without_a_fault_are_not_taken_for_a_starved_host(tmp_path):
    file, history = tmp_path / "late.yaml", tmp_path / "run" / "history.jsonl"
    file.write_text("duration: 30s\ntimeline: [{at: 27s, for: 1s, fault: kill, target: leader}]")
    with start_command("chaos", "run", file, *SMALL, "--rate", 100, "--out", history.parent) as process:
        wait_until(lambda: history.exists() and b'"canary"' in history.read_bytes(), "the canary did not start")
        children = psutil.Process(process.pid).children(recursive=True)
        # Not n1, which is also the name of the twin's only node.
        hung = [child for child in children if any(word.endswith(("/n2", "/n3")) for word in child.cmdline())]
        assert len(hung) == 2
        for node in hung:
            node.suspend()
        keep_fault_for(15)
        for node in hung:
            node.resume()
        stdout, stderr = process.communicate(timeout=200)
    violated = [row["name"] for row in json.loads(stdout)["guarantees"] if row["result"] == "violated"]
    assert (process.returncode, violated) == (1, ["cluster-available"]), stderr.decode()


@pytest.mark.extended
@pytest.mark.parametrize(
    ("workload", "bug"), [("redis,sqs", ""), ("s3", ""), ("kafka", ""), ("sqs", "nodes-keep-their-clients")]
)
def test_open_connections_are_served_during_a_long_partition(workload, bug, tmp_path):
    file = tmp_path / "partition.yaml"
    file.write_text("duration: 22s\ntimeline: [{at: 4s, for: 16s, fault: partition, target: leader}]")
    options = ("--bug", bug) if bug else ()
    code, results, output = run_chaos(tmp_path, file, "--workload", workload, "--rate", 20, *options)
    assert (code, results["cluster-available"]) == ((1, "violated") if bug else (0, "held")), output
    assert ("over SQS at n" if bug else "also over") in output
