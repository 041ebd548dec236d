"""What a short command and a starting node must not import, and how forked nodes behave.

Imports are most of the time that both take. A feature that needs one of these modules imports it inside a function.
"""

import asyncio
import json
import os
import subprocess
import sys

import psutil
import pytest

from tenfold.chaos.selftest.workloads.registry import workloads_with
from tenfold.cluster import extensions
from tenfold.cluster.local import forking, node_command
from tenfold.cluster.local.local_cluster import LocalCluster
from tests.process.command import LIMIT_S, REPOSITORY, is_alive, wait_until

SLOW_LIBRARIES = (
    *("aiohttp", "awscrt", "boto3", "cramjam", "crc32c", "cryptography", "jwt", "kio", "lupa"),
    *("prometheus_client", "psycopg", "pyeclib", "rich", "tantivy", "yaml"),
)
NOT_IN_A_NODE = (
    *SLOW_LIBRARIES,
    *("importlib.metadata", "pydantic", "typer", "tenfold.client.client", "tenfold.chaos", "tenfold.bench"),
    *(
        f"tenfold.extensions.{name}.protocols.{name}"
        for name in ("dynamodb", "edge", "elasticsearch", "gcs", "kafka", "kinesis", "s3", "sqs")
    ),
    "tenfold.extensions.memcached.protocols.memcached",
    "tenfold.extensions.graph.protocols.bolt",
    # Of Postgres, only the search for its programs is loaded, to tell whether SQL can be offered.
    *("tenfold.extensions.postgres.engine.base_backup", "tenfold.extensions.postgres.engine.settings"),
    "neo4j",
    *("tenfold.extensions.zookeeper.protocols.zookeeper", "tenfold.extensions.zookeeper.engine.model", "kazoo"),
    *("tenfold.extensions.mongodb.protocols.mongodb", "bson"),
    *("cassandra", "tenfold.extensions.cassandra.protocols.cassandra", "tenfold.extensions.items.engine.cells"),
)
NOT_IN_A_SHORT_COMMAND = (
    *SLOW_LIBRARIES,
    *("grpc", "psutil", "structlog", "tenfold.node", "tenfold.chaos", "tenfold.bench"),
    *(f"tenfold.client.{name}" for name in ("blob", "cache", "lock", "queue", "stream")),
    *map(extensions.module_name, extensions.extension_paths("client")),
)
"""`ssl` is missing from both lists because asyncio imports it."""
NOT_IN_THE_CORE = ("tenfold.extensions.explorer", "tenfold.extensions.postgres.engine")

LIST_MODULES_AT_EXIT = (
    "import atexit, runpy, sys\n"
    "atexit.register(lambda: print(*(name for name, module in sys.modules.items() if module)))\n"
)


def forbidden_among(modules, forbidden):
    """Return the modules and packages in `forbidden` that were imported. A submodule imports its package too."""
    assert "tenfold.cluster.errors" in modules, "the list of modules is missing"
    return sorted(set(forbidden) & set(modules))


def test_a_short_command_imports_only_what_it_uses(cluster_dir):
    program = LIST_MODULES_AT_EXIT + "runpy.run_module('tenfold', run_name='__main__')"
    command = [sys.executable, "-c", program, "kv", "put", "start-up", "value", "--dir", str(cluster_dir)]
    process = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, cwd=REPOSITORY, check=True)
    assert forbidden_among(process.stdout.split(), NOT_IN_A_SHORT_COMMAND) == []


def modules_of(directory, *words):
    """Run a command in `directory`, and return the JSON that it printed and the modules that it loaded."""
    program = LIST_MODULES_AT_EXIT + "runpy.run_module('tenfold', run_name='__main__')"
    command = [sys.executable, "-c", program, *words, "--json"]
    process = subprocess.run(command, capture_output=True, text=True, timeout=3 * LIMIT_S, cwd=directory)
    document, _, modules = process.stdout.rstrip().rpartition("\n")
    assert document, process.stderr
    return json.loads(document), modules.split()


@pytest.mark.long
def test_up_imports_no_extension(tmp_path):
    try:
        _, modules = modules_of(tmp_path, "up", "--nodes", "1", "--shards", "1", "--dir", "c")
    finally:
        modules_of(tmp_path, "down", "--dir", "c")
    assert forbidden_among(modules, [*NOT_IN_THE_CORE, "tenfold.chaos.selftest"]) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "workloads"),
    [
        ("chaos run --nodes 1 --shards 1 --duration 1s --faults clock", "kv,lock,queue,stream,blob"),
        ("sim run --seed 1 --minutes 0.05", "queue"),
    ],
)
def test_an_experiment_imports_only_its_own_workloads(tmp_path, line, workloads):
    result, modules = modules_of(tmp_path, *line.split(), "--workload", workloads)
    assert "verdict" in result and forbidden_among(modules, NOT_IN_THE_CORE) == []
    folders = {
        module.rpartition(".")[2]
        for module in modules
        if module.startswith("tenfold.chaos.selftest.services.") and (REPOSITORY / module.replace(".", "/")).is_dir()
    }
    assert folders & set(workloads_with("workload")) == set(workloads.split(","))


async def test_a_node_imports_no_protocol_or_slow_library_before_it_is_used(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")  # Each import adds a line to the node's log.
    async with asyncio.timeout(LIMIT_S), LocalCluster(nodes=1, shards=1, dir=tmp_path / "c") as cluster:
        lines = cluster.layout.log_path("n1").read_text().splitlines()
    modules = [line.rpartition("|")[2].strip() for line in lines if line.startswith("import time:")]
    # The profile also lists failed imports, and the node makes that of `rich` fail.
    assert forbidden_among(modules, set(NOT_IN_A_NODE) - {"rich"}) == []
    assert not [module for module in modules if module.startswith("rich.")]


@pytest.mark.long
async def test_forked_nodes_look_like_nodes_that_were_started_alone(tmp_path):
    async with asyncio.timeout(LIMIT_S), LocalCluster(nodes=2, shards=1, dir=tmp_path / "c") as cluster:
        nodes = cluster.launcher.require_processes(["n1", "n2"])
        (server,) = {process.parent() for process in nodes.values()}
        assert server.ppid() == os.getpid() and "tenfold.node.fork_server" in server.cmdline()
        for name, process in nodes.items():
            directory = cluster.layout.node_directory(name)
            assert process.cmdline() == node_command.command(directory, die_with_parent=True)
            assert (process.cwd(), os.getsid(process.pid)) == (str(directory), process.pid)
            assert os.readlink(f"/proc/{process.pid}/fd/2") == str(cluster.layout.log_path(name))
        await cluster.kill("n1")
        assert not psutil.pid_exists(nodes["n1"].pid) and is_alive(nodes["n2"].pid)
    assert not server.is_running(), "the server is reaped after its last node"


@pytest.mark.long
async def test_a_fork_that_fails_is_left_to_the_launcher_and_an_exit_code_is_reported(tmp_path):
    """The first directory does not exist, and the second has no node.json."""
    requests = [
        forking.ForkRequest(node_command.command(directory, True), str(directory), str(tmp_path / "log"))
        for directory in (tmp_path / "missing", tmp_path)
    ]
    too_short = node_command.spawn_fork_server([])
    not_forked, node = await forking.ForkServer(requests, too_short).fork(LIMIT_S)
    assert not_forked is None and too_short.returncode is not None
    await asyncio.to_thread(wait_until, lambda: node.poll() is not None, "the node never exited")
    assert node.poll() == 1 and "node.json" in (tmp_path / "log").read_text()


async def test_a_cancelled_fork_leaves_no_process(tmp_path):
    request = forking.ForkRequest(node_command.command(tmp_path, False), str(tmp_path), str(tmp_path / "log"))
    process = node_command.spawn_fork_server(request.command)
    forks = asyncio.create_task(forking.ForkServer([request], process).fork(LIMIT_S))
    await asyncio.sleep(0)
    forks.cancel()
    await asyncio.gather(forks, return_exceptions=True)
    assert not psutil.pid_exists(process.pid)
