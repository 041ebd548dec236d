"""Every service works on three hosts, also after one is killed and another is cut off, and nothing is sent in clear.

The tests share one cluster and run in the order of this file.
"""

import json
import mmap
import secrets
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tenfold.extensions.postgres.engine import programs
from tests.process.command import REPOSITORY, TENFOLD
from tests.process.hosts.cluster import PORT, running_hosts
from tests.process.hosts.network import BRIDGE, SERVICE_NAME, TIMEOUT_S, why_unavailable

pytestmark = pytest.mark.alone  # Three hosts, their Postgres servers and four programs keep two cores busy.

SLOWEST_CLIENTS = ("sqs", "redis_workers", "s3")
"""These start first, so that the others run while they wait."""
CLIENTS = sorted(
    (REPOSITORY / "tests/extensions/whole_product/clients").glob("*.py"),
    key=lambda path: (path.stem not in SLOWEST_CLIENTS, path.stem),
)
KCAT = next(path for path in CLIENTS if path.stem == "kafka_kcat")
PROGRAMS_AT_ONCE = 4
"""More would starve the nodes, whose elections would then fail the programs that do not retry."""
ACROSS_HOSTS = Path(__file__).parent / "hosts/across_hosts.py"
VALUE = f"stored-{secrets.token_hex(12)}"
CONTROL_VALUE = f"control-{secrets.token_hex(12)}"
CLIENTS_VALUES = (b"there is the quick fox", b"first-199", b"kept 499", b"poison 2", b"before:user")
"""Some of what the programs in CLIENTS store."""
SHIELDED_ROUTE = {
    "services": {"origin": {"servers": ["127.0.0.1:9000"]}},
    "policies": {"shielded": {"cache": {"shield": True}}},
    "routes": {"/shielded": {"services": "origin", "policies": ["shielded"]}},
}
WAIT_FOR_DASHBOARD = """
import json, sys, urllib.request
while [node["status"] for node in json.load(urllib.request.urlopen(sys.argv[1]))["cluster"]["nodes"]] != ["up"] * 3:
    pass
"""
SEND_DATAGRAM = (
    "import socket, sys; socket.socket(type=socket.SOCK_DGRAM).sendto(sys.argv[2].encode(), (sys.argv[1], 9))"
)


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    return tmp_path_factory.mktemp("hosts")


@pytest.fixture(scope="module")
def cluster(root):
    if reason := why_unavailable():
        pytest.skip(reason)
    try:
        programs.find(root)
    except LookupError as error:
        pytest.skip(str(error))
    with running_hosts(root, before_start=lambda client: start_capture(client, root / "capture")) as cluster:
        yield cluster
    (root / "capture").unlink()


def start_capture(client, path):
    """Write every packet on the bridge to `path`."""
    command = ["tcpdump", "-i", BRIDGE, "-n", "-U", "-B", "65536", "-Z", "root", "-w", "-"]
    with path.open("wb") as file:
        capture = client.start(*command, stdout=file, stderr=subprocess.PIPE)
    assert b"listening on" in capture.stderr.readline()


def run_program(cluster, call, variables, program):
    """Evaluate `program.call` on the client machine, and run the result if it is a coroutine. Return any failure."""
    script = f"import asyncio, {program.stem} as program; result = program.{call}; result and asyncio.run(result)"
    command = cluster.client.command(sys.executable, "-c", script, cwd=program.parent)
    log = cluster.root / f"{program.stem}.log"
    with log.open("wb") as output:
        options = {"env": cluster.environment | variables, "stdout": output, "stderr": output, "timeout": TIMEOUT_S}
        # Linux divides the CPU among sessions. In pytest's, the programs would share one part with all other tests.
        exit_code = subprocess.run(command, check=False, start_new_session=True, **options).returncode
    return f"{program.stem} {call}:\n{log.read_text()}\n" if exit_code else ""


def run_programs(cluster, paths, call, variables):
    with ThreadPoolExecutor(PROGRAMS_AT_ONCE) as pool:
        failures = "".join(pool.map(partial(run_program, cluster, call, variables), paths))
    assert not failures, failures


def run_across_hosts(cluster, call, nodes):
    hosts = [cluster.variables(node) for node in nodes]
    run_programs(cluster, [ACROSS_HOSTS], call, {"VALUE": VALUE, "HOSTS": json.dumps(hosts)})


def wait_for_postgres(cluster, standbys, nodes=(), failed=None):
    """Wait until Postgres is open with three voters, this many standbys and a primary other than `failed`."""

    def is_ready(status):
        roles = [server["is"] for server in status["servers"] if server["votes"]]
        is_open = status.get("open") and status["primary"] != failed
        return is_open and len(roles) == 3 and roles.count("standby") == standbys

    return cluster.wait_for_json(["sql", "status"], is_ready, variables=cluster.login(*nodes))


def test_every_service_is_written_at_one_host_and_read_at_the_others(cluster):
    for node, host in cluster.hosts.items():
        environment = cluster.environment | {"VALUE": VALUE, "ORIGIN": node}
        script = "import across_hosts; across_hosts.serve_origin()"
        host.machine.start(sys.executable, "-c", script, cwd=ACROSS_HOSTS.parent, env=environment)
    (cluster.root / "edge.json").write_text(json.dumps(SHIELDED_ROUTE))
    cluster.run("edge", "apply", cluster.root / "edge.json")
    run_across_hosts(cluster, "create() or program.write_and_read(0) or program.check_shield()", cluster.hosts)


def test_unchanged_clients_keep_working_after_a_kill_and_a_cut(cluster):
    primary = wait_for_postgres(cluster, standbys=2)["primary"]
    to_cut, survivor = [node for node in cluster.hosts if node != primary]
    variables = cluster.variables(survivor) | {"TENFOLD_DIR": str(cluster.hosts[survivor].directory)}
    variables["SSL_CERT_FILE"] = variables["TENFOLD_CA_FILE"]  # for urllib
    variables["KAFKA_BOOTSTRAP_SERVERS"] = variables["KAFKA_BOOTSTRAP_SERVERS"].split(",")[0]  # It names the others.
    run_programs(cluster, CLIENTS, "before()", variables)

    cluster.hosts[primary].kill()
    cluster.wait_until_healthy(without=primary)
    wait_for_postgres(cluster, standbys=1, nodes=[survivor], failed=primary)
    assert cluster.json("blob", "rotate-key")["sealed"] >= 1  # The killed host has to catch up with this.
    run_across_hosts(cluster, "write_and_read(1)", [to_cut, survivor])
    cluster.hosts[primary].start()
    cluster.wait_until_healthy()
    wait_for_postgres(cluster, standbys=2)

    with cluster.hosts[to_cut].machine.firewall(incoming="drop", outgoing="drop"):
        cluster.wait_until_healthy(without=to_cut)
        wait_for_postgres(cluster, standbys=1, nodes=[survivor], failed=to_cut)
        # As with Kafka, a new client may try a listed broker that is cut off, and wait for its whole timeout.
        run_programs(cluster, [KCAT], "wait_for_brokers(2)", variables)
        run_programs(cluster, CLIENTS, "after()", variables | {"FAILED_NODE": to_cut})
        run_across_hosts(cluster, "write_and_read(2)", [survivor, primary])
    cluster.wait_until_healthy()
    wait_for_postgres(cluster, standbys=2)
    run_across_hosts(cluster, "write_and_read(3)", [survivor, to_cut])
    key_files = {(host.directory / "master-keys").read_text() for host in cluster.hosts.values()}
    assert [len(text.splitlines()) for text in key_files] == [1], "every host has the new master key and no other"


def test_commands_work_from_another_machine_and_from_a_host(cluster):
    by_service_name = cluster.login() | {"TENFOLD_ADDRESS": f"{SERVICE_NAME}:{PORT}"}
    assert cluster.json("env", variables=by_service_name)["AWS_ENDPOINT_URL"] == f"https://{SERVICE_NAME}:4566"
    assert "lines" in cluster.run("search", "list", variables=by_service_name)
    assert [edge["wrong"] for edge in cluster.json("edge", "status")] == [[], [], []]
    host = cluster.hosts["n2"]
    assert cluster.run("kv", "get", "across/0", "--dir", host.directory, on=host.machine).strip() == VALUE
    assert cluster.json("backup", cluster.root / "backup")["postgres"]


def test_the_dashboard_faults_and_experiments_work_from_another_machine(cluster):
    environment = cluster.environment | cluster.login()
    ui = cluster.client.start(*TENFOLD, "ui", "--no-open", cwd=REPOSITORY, env=environment, stdout=subprocess.PIPE)
    fetch = [
        sys.executable,
        "-c",
        WAIT_FOR_DASHBOARD,
        ui.stdout.readline().decode().strip().replace("/?", "/api/state?"),
    ]
    cluster.client.configure(*fetch)
    ui.terminate()

    cluster.run("fault", "partition", "n3")
    cluster.wait_for_json(["fault", "list"], lambda document: document["faults"][0]["hits"])
    assert len(cluster.json("heal")["removed"]) == 1
    cluster.wait_until_healthy()
    refused = cluster.attempt("chaos", "run", "--faults", "partition", "--out", cluster.root / "run")
    assert "needs an empty cluster" in refused.stderr
    options = ["--faults", "lose-reply:native", "--out", cluster.root / "test", "--json"]
    cluster.run("reset", "--yes")
    assert cluster.attempt("kv", "get", "across/0").returncode == 1
    assert json.loads(cluster.run("chaos", "test", *options, "--", *TENFOLD, "kv", "put", "k", "v"))["verdict"] == "ok"


def contains(path, text):
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as content:
        return content.rfind(text) >= 0


def test_the_bridge_carried_no_stored_value_and_no_secret_in_clear_text(cluster):
    first, second, _ = (host.machine for host in cluster.hosts.values())
    first.configure(sys.executable, "-c", SEND_DATAGRAM, second.ipv4, CONTROL_VALUE)
    capture = cluster.root / "capture"
    cluster.wait_until(lambda: contains(capture, CONTROL_VALUE.encode()), "the capture misses traffic between hosts")
    hidden = [VALUE, cluster.variables("n1")["AWS_SECRET_ACCESS_KEY"], cluster.token.rpartition(":")[2]]
    assert [text for text in [*map(str.encode, hidden), *CLIENTS_VALUES] if contains(capture, text)] == []
