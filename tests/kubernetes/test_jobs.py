"""The Jobs run to their end, and their reports reach the user's machine."""

import json
import re
import signal

import yaml

from tests.kubernetes.user import guide_block

WATCH_PODS = (
    "kubectl get pods --selector app.kubernetes.io/name=tenfold --watch --output jsonpath='{.metadata.uid}"
    " {.status.containerStatuses[0].lastState.terminated.exitCode}"
    ' {.status.containerStatuses[0].state.terminated.exitCode}{"\\n"}\''
)
FORBIDDEN = (
    "delete pod tenfold-results",
    "get pod tenfold-results",
    "get pods",
    "delete pod tenfold-1 --namespace default",
    "exec tenfold-1 -- true",
    "delete statefulset tenfold",
    "delete pvc data-tenfold-1",
    "get secret tenfold",
)


def has_succeeded(user, job):
    conditions = user.get(f"job/{job}")["status"]["conditions"]
    return any(condition["type"] == "SuccessCriteriaMet" for condition in conditions)


def node_pod_uids(user):
    return {pod["metadata"]["uid"] for pod in user.get("pods --selector app.kubernetes.io/name=tenfold")["items"]}


def fetch_report(user, pattern):
    user.follow("kubectl cp tenfold-results")
    (report,) = user.directory.glob(f"results/{pattern}")
    assert report.stat().st_size > 0
    return report


def exit_codes_by_pod(watch_file):
    """Return the first exit code of each pod's container. The kubelet may restart it before the pod is deleted."""
    exit_codes = {}
    for uid, *codes in map(str.split, watch_file.read_text().splitlines()):
        if codes:
            exit_codes.setdefault(uid, int(codes[0]))
    return exit_codes


def test_the_guarantees_hold_while_the_chaos_job_kills_pods(launched):
    log = launched.run(f"{WATCH_PODS} > pods.txt &\n{guide_block('apply -f deploy/kubernetes-chaos.yaml')}")
    history = fetch_report(launched, "tenfold-chaos-*/report.html").with_name("history.jsonl")
    assert has_succeeded(launched, "tenfold-chaos"), log
    assert "verdict: ok" in log
    for guarantee in ("kv-durable", "lock-expires"):
        assert f"| {guarantee} | held |" in history.with_name("report.md").read_text()

    events = map(json.loads, history.read_text().splitlines())
    kills = [event for event in events if (event.get("f"), event.get("type")) == ("kill", "ok")]
    exit_codes = exit_codes_by_pod(launched.directory / "pods.txt")
    assert kills and list(exit_codes.values()) == [128 + signal.SIGKILL] * len(kills)
    assert not exit_codes.keys() & node_pod_uids(launched)
    launched.follow("delete job tenfold-chaos")


def test_the_role_of_the_chaos_job_reaches_only_the_nodes_pods(launched):
    documents = yaml.safe_load_all((launched.directory / "deploy/kubernetes-chaos.yaml").read_text())
    without_the_job = [document for document in documents if document["kind"] != "Job"]
    (launched.directory / "role.yaml").write_text(yaml.safe_dump_all(without_the_job))
    launched.run("kubectl apply -f role.yaml -f deploy/kubernetes-results.yaml")

    as_the_job = f"kubectl --as system:serviceaccount:{launched.namespace}:tenfold-chaos"
    launched.run(f"{as_the_job} delete pod tenfold-1 --dry-run=server")
    for action in FORBIDDEN:
        assert "forbidden" in launched.attempt(f"{as_the_job} {action}").stderr.lower(), action
    launched.run("kubectl delete pod tenfold-results")


def test_the_benchmark_measures_the_running_cluster(launched):
    log = launched.follow("kubernetes-bench.yaml")
    assert has_succeeded(launched, "tenfold-bench"), log
    fetch_report(launched, "tenfold-bench-*/load.html")


def test_each_seed_runs_once(user):
    log = user.follow("kubernetes-sim.yaml")
    assert has_succeeded(user, "tenfold-sim"), log
    assert sorted(re.findall(r"^seed (\d+): ok", log, re.MULTILINE)) == ["1", "2", "3", "4"], log
