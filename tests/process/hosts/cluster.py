"""A cluster of `tenfold serve` on the hosts of `network.py`, started and used as the manual describes."""

import json
import os
import signal
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from tests.process.command import REPOSITORY, TENFOLD
from tests.process.hosts.network import SERVICE_NAME, TIMEOUT_S, create_network, kill_with_descendants

PORT = 7400
POLL_S = 0.2


class Host:
    """One host with its node. The three advertise an IPv4 address, an IPv6 address and a name."""

    def __init__(self, number, machine, root):
        self.node = f"n{number}"
        self.machine = machine
        self.address = f"{[machine.ipv4, f'[{machine.ipv6}]', machine.name][number - 1]}:{PORT}"
        self.directory = root / f"host{number}" / "data"
        self.log_path = root / f"{self.node}.log"
        self.options = []
        self.environment = {}
        self.checkout = REPOSITORY  # the code that the next start runs
        self._process = None

    def start(self):
        """Run `tenfold serve`, with the same command line each time, unless it is running."""
        if self._process is not None and self._process.poll() is None:
            return
        listen = f"[::]:{PORT}" if self.address.startswith("[") else f"0.0.0.0:{PORT}"
        command = [*TENFOLD, "serve", "--dir", self.directory, "--listen", listen, "--advertise", self.address]
        command += ["--name", self.node, "--alias", SERVICE_NAME, *self.options]
        with self.log_path.open("ab") as log:
            environment = self.environment | {"PYTHONPATH": str(self.checkout)}
            options = {"env": environment, "stdout": log, "stderr": log, "start_new_session": True}
            self._process = self.machine.start(*command, cwd=self.checkout, **options)

    def running_checkout(self):
        return Path(psutil.Process(self._process.pid).environ()["PYTHONPATH"].split(os.pathsep)[0])

    def stop(self):
        self._process.terminate()
        self._process.wait(TIMEOUT_S)

    def kill(self):
        kill_with_descendants(self._process)

    def pause(self):
        self._signal(signal.SIGSTOP)

    def resume(self):
        self._signal(signal.SIGCONT)

    def _signal(self, number):
        node = psutil.Process(self._process.pid)
        node.send_signal(number)
        for child in node.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                child.send_signal(number)


class Cluster:
    """The hosts by the names of their nodes, and the machine on which clients run."""

    def __init__(self, client, hosts, root):
        self.client = client
        self.hosts = {host.node: host for host in hosts}
        self.root = root
        self.token = ""
        self._variables = {}
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("TENFOLD_")}
        self.environment = inherited | {"XDG_CACHE_HOME": str(root / "cache"), "AWS_EC2_METADATA_DISABLED": "true"}

    def start(self, shards):
        first, *others = self.hosts.values()
        first.options = ["--init", "--expect", len(self.hosts), "--shards", shards]
        first.environment = self.environment
        first.start()
        self.wait_until(lambda: any(first.directory.glob("*/trust/secrets")), "the first host has no token")
        self.token = self.run("token", "--dir", first.directory, on=first.machine).strip()
        for host in others:
            host.options = ["--join", first.address]
            host.environment = self.environment | {"TENFOLD_TOKEN": self.token}
            host.start()
        self.wait_until_healthy()

    def login(self, *nodes):
        """Return the variables that point the command line at these nodes, by default at all."""
        addresses = [self.hosts[node].address for node in nodes or self.hosts]
        return {"TENFOLD_ADDRESS": ",".join(addresses), "TENFOLD_TOKEN": self.token}

    def variables(self, node):
        """Return what `tenfold env` prints for one node, which must be running at the first call."""
        if node not in self._variables:
            self._variables[node] = self.json("env", variables=self.login(node))
        return self._variables[node]

    def attempt(self, *arguments, on=None, variables=None):
        """Run `tenfold` on a machine, by default the client's with `login()`, and return the CompletedProcess."""
        if variables is None:
            variables = {} if on else self.login()
        command = (on or self.client).command(*TENFOLD, *map(str, arguments), cwd=REPOSITORY)
        environment = self.environment | variables
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    def run(self, *arguments, **where):
        """Run a command that must succeed, and return its output."""
        result = self.attempt(*arguments, **where)
        assert result.returncode == 0, (arguments, result.stdout, result.stderr)
        return result.stdout

    def json(self, *arguments, **where):
        return json.loads(self.run(*arguments, "--json", **where))

    def wait_for_json(self, arguments, condition, **where):
        """Repeat a command until it succeeds and its document meets `condition`, and return that document."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            result = self.attempt(*arguments, "--json", **where)
            if result.returncode == 0 and condition(document := json.loads(result.stdout)):
                return document
            assert time.monotonic() < deadline, (arguments, result.stdout, result.stderr, self.log_tails())
            time.sleep(POLL_S)

    def wait_until_healthy(self, without=None):
        """Wait until every shard has a leader, and all nodes but `without` have contact with each other."""
        live = [node for node in self.hosts if node != without]

        def is_healthy(status):
            peers = {node["node"]: node.get("peers_up", []) for node in status["nodes"]}
            return status["ready"] and all({node, *peers.get(node, [])} >= set(live) for node in live)

        return self.wait_for_json(["status"], is_healthy, variables=self.login(*live))

    def wait_until(self, condition, problem):
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, (problem, self.log_tails())
            time.sleep(POLL_S / 4)

    def log_tails(self):
        logs = {node: host.log_path for node, host in self.hosts.items() if host.log_path.exists()}
        return {node: path.read_text().splitlines()[-10:] for node, path in logs.items()}


@contextmanager
def running_hosts(root, shards=3, before_start=lambda client: None, checkout=REPOSITORY):
    """Yield a healthy `Cluster` whose files are below `root`. `before_start` gets the client machine.

    The nodes first run the code in `checkout`, and today's code after a restart.
    """
    with create_network(root) as (client, machines):
        cluster = Cluster(client, [Host(number, machine, root) for number, machine in enumerate(machines, 1)], root)
        before_start(client)
        for host in cluster.hosts.values():
            host.checkout = checkout
        cluster.start(shards)
        for host in cluster.hosts.values():
            host.checkout = REPOSITORY
        yield cluster
