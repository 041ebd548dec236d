"""`tenfold chaos watch` beside a real cluster. tests/chaos/watch has its logic, in virtual time."""

import json
import os
import re
import signal
import subprocess
from contextlib import contextmanager

import pytest

from tenfold import LocalCluster, SyncClient
from tests.client.ui.dashboard_world import RunningDashboard
from tests.process.command import (
    LIMIT_S,
    TENFOLD,
    read_line,
    read_until,
    run_failing,
    run_text,
    running_cluster,
    start_command,
    tenfold,
    wait_until,
)

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    with running_cluster(3, tmp_path_factory.mktemp("watch") / "cluster", "--shards", 4) as running:
        run_text(running, "kv", "put", "mine", "kept")
        yield running


@contextmanager
def watching(directory, out):
    with start_command("chaos", "watch", "--dir", directory, "--out", out) as process:
        read_until(process, "The lock came free")
        yield process


def interrupt(process):
    process.send_signal(signal.SIGINT)
    stdout, stderr = process.communicate(timeout=LIMIT_S)
    assert b"Traceback" not in stderr, stderr.decode()
    return process.returncode, stdout.decode()


def list_data(directory):
    with SyncClient.from_directory(directory) as client:
        containers = [*client.queue.list(), *client.stream.list(), *client.blob.buckets()]
        return [*(entry.key for entry in client.kv.scan()), *containers, *client.cache.run("KEYS", "*")]


def test_faults_by_hand_end_ok_and_a_killed_watchers_data_is_removed(directory, tmp_path):
    with watching(directory, tmp_path / "killed") as killed:
        killed.kill()
    with watching(directory, tmp_path / "run") as process:
        for words, notice in [
            (("kill", "n1"), "n1 is down"),
            (("heal",), "n1 has restarted"),
            (("pause", "n2"), "n2 does not respond"),
            (("resume", "n2"), "n2 responds again"),
            (("fault", "partition", "n3"), "The fault partition n3 is in force"),
            (("heal",), "has ended"),
            (("restart", "--rolling"), "has restarted"),
        ]:
            run_text(directory, *words)
            read_until(process, notice)
        code, summary = interrupt(process)
    assert code == 0 and "verdict: ok" in summary, summary
    assert (tmp_path / "run/report.html").exists() and list_data(directory) == [b"mine"]
    again = json.loads(tenfold("chaos", "check", tmp_path / "run/history.jsonl", "--json").stdout)
    assert again["verdict"] == "ok" and again["faults"] >= 6


def test_a_killed_dashboard_leaves_no_client_and_no_data(directory):
    with start_command("ui", "--no-open", "--dir", directory, cwd=directory.parent) as process:
        dashboard = RunningDashboard(read_line(process).strip(), directory, process.pid)
        assert dashboard.call("actions", {"action": "kill-holder"})[0] == 409
        assert dashboard.call("actions", {"action": "start-clients"})[0] == 200
        assert dashboard.call("actions", {"action": "start-clients"})[0] == 409
        dashboard.get("clients", lambda update: update["figures"] and update["figures"]["services"][0]["acknowledged"])
        dashboard.get("clients", lambda update: update["figures"]["lock"]["holder"])
        status, reply = dashboard.call("actions", {"action": "kill-holder"})
        assert status == 200 and "Killed worker-" in json.dumps(reply), reply
        no_holder = {"error": "no worker holds the lock, so none was killed"}
        assert dashboard.call("actions", {"action": "kill-holder"}) == (409, no_holder)
        process.kill()
        wait_until(lambda: list_data(directory) == [b"mine"], "the clients' data stays")


def test_the_dashboard_stops_its_clients_once_no_page_polls(directory):
    with start_command("ui", "--no-open", "--dir", directory, cwd=directory.parent) as process:
        dashboard = RunningDashboard(read_line(process).strip(), directory, process.pid)
        dashboard.call("actions", {"action": "start-clients"})
        dashboard.get("clients", lambda update: update["phase"] == "running")
        wait_until(lambda: list_data(directory) == [b"mine"], "the clients go on")
        assert dashboard.get("clients", lambda update: update["phase"] == "stopped")["outcome"]["verdict"] == "ok"


def watch_with_grants(directory, out, *grants):
    """Watch for a moment with a new credential, and return the result and the notices."""
    with SyncClient.from_directory(directory) as client:
        token = client.access.create(f"app-{len(client.access.list())}", *grants).token
    login = {"TENFOLD_ADDRESS": ",".join(LocalCluster.at(directory).addresses.values()), "TENFOLD_TOKEN": token}
    command = [*TENFOLD, "chaos", "watch", "--duration", "4s", "--json", "--out", out]
    process = subprocess.run(command, env=os.environ | login, capture_output=True, text=True, timeout=LIMIT_S)
    assert process.stdout and "Traceback" not in process.stderr, process.stderr
    return json.loads(process.stdout), process.stderr


@pytest.mark.parametrize(
    ("grants", "left_out"),
    [
        ("write:kv write:lock write:cache admin:queue admin:stream admin:blob", []),
        ("admin:all:tenfold-watch", []),
        ("write:all", ["queues", "streams", "blobs"]),
        ("write:kv read:lock write:cache:other", ["locks", "queues", "streams", "blobs", "cache"]),
    ],
)
def test_a_named_credential_sees_no_fault_and_leaves_nothing(directory, tmp_path, grants, left_out):
    result, notices = watch_with_grants(directory, tmp_path, *grants.split())
    assert sorted(re.findall(r"The clients leave out the (\w+): .* lacks the right", notices)) == sorted(left_out)
    assert (result["verdict"], result["faults"]) == ("unknown" if left_out else "ok", 0), notices
    assert "warning" not in notices, notices
    assert list_data(directory) == [b"mine"]


def test_a_watcher_with_few_rights_leaves_the_rest_of_a_killed_ones_data_to_the_next(directory, tmp_path):
    with watching(directory, tmp_path / "killed") as killed:
        killed.kill()
    _, notices = watch_with_grants(directory, tmp_path / "weak", "write:kv", "write:cache")
    assert notices.count("may have left data that this one cannot remove") == 1
    assert len([name for name in list_data(directory) if isinstance(name, bytes)]) == 2, "the record and `mine`"
    watch_with_grants(directory, tmp_path / "strong", "admin:all")
    assert list_data(directory) == [b"mine"]


def test_bad_options_change_nothing(directory):
    assert "--duration" in run_failing(directory, "chaos", "watch", "--duration", "0s", expect=64)
    assert "--out" in run_failing(directory, "chaos", "watch", "--out", directory / "cluster.json/x", expect=64)
    assert list_data(directory) == [b"mine"]


def test_a_reset_is_shown_at_once_and_ends_in_a_violation(directory, tmp_path):
    with watching(directory, tmp_path) as process:
        run_text(directory, "reset", "--yes")
        read_until(process, "Lost ")
        code, summary = interrupt(process)
    run_text(directory, "kv", "put", "mine", "kept")
    assert code == 1 and "kv-durable was violated" in summary, summary
