"""The commands and probes of the files in deploy/, run in network namespaces in place of containers."""

import json
import os
import re
import shlex
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import yaml

from tests.process.command import REPOSITORY, TENFOLD
from tests.process.hosts.cluster import TIMEOUT_S, Cluster
from tests.process.hosts.network import create_network, kill_with_descendants, why_unavailable

pytestmark = pytest.mark.long

DEPLOY = REPOSITORY / "deploy"
TOKEN = "chosen-for-the-deployment"
PROBE = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1], timeout=3)"
USE_MEMCACHED = """
import os, ssl, pymemcache
plain = pymemcache.Client(os.environ["MEMCACHED_SERVERS"])  # The proxy adds TLS and the login.
assert plain.set("greeting", "hello", noreply=False)
context = ssl.create_default_context(cafile=os.environ["TENFOLD_CA_FILE"])
own_tls = pymemcache.Client(os.environ["MEMCACHED_SERVERS"], tls_context=context)
own_tls.set("auth", "{MEMCACHED_USERNAME} {MEMCACHED_PASSWORD}".format_map(os.environ), noreply=False)
assert own_tls.get_many(["greeting", "auth"]) == {"greeting": b"hello"}
"""
BLOCK_ON_EVERY_NODE = """
import os, sys, threading, redis
from redis.backoff import NoBackoff
from redis.retry import Retry

def connect():
    return redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 0), socket_timeout=None)

connections = [connect() for _ in range(3)]  # The proxy leads each to another node.
connections[0].set("through", "the proxy")
broken = threading.Event()

def block(connection):
    try:
        connection.blpop("never")
    except redis.RedisError:
        broken.set()

for connection in connections:
    connection.ping()
for connection in connections:
    threading.Thread(target=block, args=(connection,), daemon=True).start()
print("blocked", flush=True)
broken.wait()
for _ in range(6):
    assert redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=60).get("through") == b"the proxy"
os._exit(0)
"""


class Deployment(Cluster):
    """Three machines on which the commands of containers run. Each has its own directory in place of /data."""

    def __init__(self, client, machines, root):
        super().__init__(client, [], root)
        self.machines = machines
        self.environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"

    def add_names(self, names):
        """Let `names` resolve to the machines, in their order."""
        with (self.root / "etc-hosts").open("a") as hosts_file:
            hosts_file.writelines(
                f"{machine.ipv4} {name}\n" for machine, name in zip(self.machines, names, strict=False)
            )

    def start_container(self, position, command, variables, volume=""):
        volume_path = self.root / (volume or f"volume{position}")
        words = [word.replace("/data/", f"{volume_path}/") for word in command]
        with (self.root / f"container{position}.log").open("ab") as log:
            return self.machines[position].start(*words, env=self.environment | variables, stdout=log, stderr=log)

    def succeeds(self, machine, *command):
        return (
            subprocess.run(machine.command(*command), env=self.environment, capture_output=True, check=False).returncode
            == 0
        )

    def log_tails(self):
        return {path.name: path.read_text().splitlines()[-10:] for path in self.root.glob("container*.log")}


@pytest.fixture
def deployment(tmp_path):
    if reason := why_unavailable():
        pytest.skip(reason)
    with create_network(tmp_path) as (client, machines):
        yield Deployment(client, machines, tmp_path)


def dockerfile_commands():
    """Return the Dockerfile's health check and its default command."""
    return [json.loads(words) for words in re.findall(r"CMD (\[.*\])", (DEPLOY / "Dockerfile").read_text())]


def test_the_image_runs_one_node_that_stops_cleanly(deployment):
    health_check, command = dockerfile_commands()
    machine = deployment.machines[0]
    assert not deployment.succeeds(machine, *health_check)
    container = deployment.start_container(0, command, {})
    deployment.wait_until(lambda: deployment.succeeds(machine, *health_check), "the node never became healthy")
    assert deployment.succeeds(machine, "env", "no_proxy=", "http_proxy=http://127.0.0.1:9", *health_check)
    deployment.run("kv", "put", "key", "value", "--dir", deployment.root / "volume0/host", on=machine)
    container.terminate()
    assert container.wait(TIMEOUT_S) == 0


@pytest.mark.extended
def test_the_compose_services_form_a_cluster_and_the_proxy_follows_its_live_nodes(deployment):
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    login = services.pop("shell")["environment"] | {"TENFOLD_TOKEN": TOKEN}
    deployment.add_names(services)
    for position, service in enumerate(services.values()):
        deployment.start_container(position, shlex.split(service["command"]), {"TENFOLD_TOKEN": TOKEN})
    health_check, _ = dockerfile_commands()
    for machine in deployment.machines:
        deployment.wait_until(partial(deployment.succeeds, machine, *health_check), "a node never became healthy")

    options = {"env": deployment.environment | login, "stdout": subprocess.PIPE, "cwd": REPOSITORY}
    proxy = deployment.client.start(*TENFOLD, "proxy", "--port", "redis=16379", "--json", **options)
    variables = json.loads(proxy.stdout.readline())
    assert "@127.0.0.1:16379" in variables["REDIS_URL"]
    refused = deployment.attempt("proxy", "--port", "redis=16379", variables=login)
    assert refused.returncode and "cannot listen on port 16379 for redis" in refused.stderr

    options["env"] = deployment.environment | variables
    assert deployment.client.start(sys.executable, "-c", USE_MEMCACHED, **options).wait(TIMEOUT_S) == 0
    program = deployment.client.start(sys.executable, "-c", BLOCK_ON_EVERY_NODE, **options)
    assert program.stdout.readline() == b"blocked\n"
    # Dropped packets reset no connection, so only the proxy can end the one to this node.
    with deployment.machines[0].firewall(incoming="drop", outgoing="drop"):
        assert program.wait(TIMEOUT_S) == 0
    proxy.terminate()
    assert proxy.wait(TIMEOUT_S) == 0


@pytest.mark.extended
def test_the_first_pod_rejoins_instead_of_founding_a_cluster_when_its_volume_is_lost(deployment):
    manifests = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    stateful_set = next(manifest for manifest in manifests if manifest["kind"] == "StatefulSet")["spec"]
    (container,) = stateful_set["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    pods = [f"tenfold-{number}" for number in range(stateful_set["replicas"])]
    deployment.add_names([f"{pod}.{stateful_set['serviceName']}.shop.svc" for pod in pods])
    deployment.add_names(["tenfold"])

    def start_pod(position, volume=""):
        variables = {"POD_NAME": pods[position], "POD_NAMESPACE": "shop", "TENFOLD_TOKEN": TOKEN}
        assert {*variables, "RECOVERED_CLAIM"} == {variable["name"] for variable in container["env"]}
        return deployment.start_container(position, container["command"], variables, volume)

    def passes(position, probe):
        request = container[probe]["httpGet"]
        url = f"http://{deployment.machines[position].ipv4}:{ports[request['port']]}{request['path']}"
        return deployment.succeeds(deployment.client, sys.executable, "-c", PROBE, url)

    def wait_for_probe(position, probe):
        deployment.wait_until(partial(passes, position, probe), f"the {probe} of {pods[position]} never passed")

    start_pod(1)
    wait_for_probe(1, "livenessProbe")
    assert not passes(1, "startupProbe"), "the liveness probe would interrupt a long recovery"
    start_pod(2)
    first_pod = start_pod(0)
    for position in range(3):
        wait_for_probe(position, "readinessProbe")
    login = {"TENFOLD_ADDRESS": "tenfold:7400", "TENFOLD_TOKEN": TOKEN}
    deployment.run("kv", "put", "key", "kept", variables=login)

    kill_with_descendants(first_pod)
    start_pod(0, volume="replacement")
    wait_for_probe(0, "startupProbe")
    wait_for_probe(0, "readinessProbe")
    assert deployment.run("kv", "get", "key", variables=login).strip() == "kept"
