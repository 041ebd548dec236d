"""A laptop whose only way into a cluster on several hosts is a forwarded node port."""

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from itertools import islice

import pytest

from tests.process.command import REPOSITORY, TENFOLD
from tests.process.hosts import forwarder
from tests.process.hosts.cluster import Cluster, Host
from tests.process.hosts.network import TIMEOUT_S, Machine, create_network, kill_with_descendants, why_unavailable

pytestmark = pytest.mark.extended

LINES_MAX = 60  # The watcher prints one each second.
USE_KEYS_AND_BLOBS = """
import os, sys
from tenfold import SyncClient

with SyncClient(deadline_s=60) as client:
    body = os.urandom(6_000_000)
    client.blob.create("photos")
    client.blob.put("photos", "large", body)
    print("stored", flush=True)
    sys.stdin.readline()
    assert client.blob.get("photos", "large") == body
    for number in range(20):
        client.kv.put(f"key{number}", "value")
"""


class Laptop:
    """A machine without a network interface."""

    def __init__(self, cluster, stack):
        hosts_file = cluster.root / "laptop-hosts"
        hosts_file.write_text("127.0.0.1 localhost\n")
        self.machine = Machine(0, stack, hosts_file)
        self.cluster = cluster
        self.login = {"TENFOLD_ADDRESS": "127.0.0.1:7400", "TENFOLD_TOKEN": cluster.token}

    def forward(self, port, node):
        arguments = (port, self.cluster.client.pid, self.cluster.hosts[node].machine.ipv4)
        process = self.machine.start(sys.executable, forwarder.__file__, *arguments, stdout=subprocess.PIPE)
        assert process.stdout.readline() == b"listening\n"
        return process

    def attempt(self, *words):
        return self.cluster.attempt(*words, on=self.machine, variables=self.login)

    def run(self, *words):
        return self.cluster.run(*words, on=self.machine, variables=self.login)

    def start(self, *words):
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": REPOSITORY}
        return self.machine.start(*words, env=self.cluster.environment | self.login, **options)


@pytest.fixture
def laptop(tmp_path):
    if reason := why_unavailable():
        pytest.skip(reason)
    with create_network(tmp_path) as (client, machines), ExitStack() as stack:
        hosts = [Host(number, machine, tmp_path) for number, machine in enumerate(machines, 1)]
        cluster = Cluster(client, hosts, tmp_path)
        cluster.start(shards=3)
        yield Laptop(cluster, stack)


def read_until(process, pattern):
    for line in islice(process.stdout, LINES_MAX):
        print(line, end="")
        if re.search(pattern, line):
            return
    raise AssertionError(f"no line matches {pattern!r}")


def test_commands_work_through_one_port_or_say_what_to_do(laptop, tmp_path):
    laptop.forward(7400, "n1")
    assert "through the forwarded port 127.0.0.1:7400" in laptop.run("status")
    status = json.loads(laptop.run("status", "--json"))
    assert status["ready"] and [node["state"] for node in status["nodes"]] == ["running"] * 3
    laptop.run("kv", "put", "greeting", "hello")
    laptop.run("backup", tmp_path / "backup")
    assert os.path.getsize(tmp_path / "backup")

    variables = laptop.attempt("env", "--json")
    assert json.loads(variables.stdout)["TENFOLD_ADDRESS"] == "127.0.0.1:7400" and "kubectl exec" in variables.stderr
    for words in ("sql -c select", "proxy", "edge status", "chaos run --workload kv --faults partition"):
        refused = laptop.attempt(*words.split())
        assert refused.returncode and "run this inside the cluster's network" in " ".join(refused.stderr.split())
    assert laptop.attempt("kv", "get", "chaos/used").returncode, "the refused experiment has changed nothing"


@pytest.mark.alone
def test_the_watcher_tells_a_dead_node_from_a_closed_port(laptop, tmp_path):
    port = laptop.forward(7400, "n1")
    watcher = laptop.start(*TENFOLD, "chaos", "watch", "--out", tmp_path / "watch")
    read_until(watcher, "acknowledged [1-9]")
    laptop.cluster.hosts["n2"].kill()
    read_until(watcher, "n2 is down")
    laptop.cluster.hosts["n2"].start()
    read_until(watcher, "n2 (has restarted|responds again)")
    kill_with_descendants(port)
    read_until(watcher, "cannot be reached through the forwarded port 127.0.0.1:7400")
    read_until(watcher, "stalled for .* s; no node can be reached through the forwarded port 127.0.0.1:7400")
    laptop.forward(7400, "n3")
    read_until(watcher, "responds again")
    watcher.terminate()
    output, _ = watcher.communicate(timeout=TIMEOUT_S)
    assert watcher.returncode == 0, output
    assert "because they were cut off from" in output and "no majority" not in output and "3 disconnections" in output


def test_a_client_with_several_ports_survives_the_node_behind_the_first(laptop):
    laptop.forward(7400, "n1")
    laptop.login["TENFOLD_ADDRESS"] = "127.0.0.1:7400,localhost:7401"
    program = laptop.start(sys.executable, "-c", USE_KEYS_AND_BLOBS)
    read_until(program, "stored")
    laptop.forward(7401, "n2")
    laptop.cluster.hosts["n1"].kill()
    program.communicate("\n", timeout=TIMEOUT_S)
    assert program.returncode == 0
    status = json.loads(laptop.attempt("status", "--json").stdout)
    assert [node["state"] for node in status["nodes"]] == ["down", "running", "running"]
