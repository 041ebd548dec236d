"""A cluster of a release is upgraded one node at a time, while the workloads of `chaos run` use and check it."""

import asyncio
import os
import shutil
import subprocess
import sys
from contextlib import closing
from importlib.util import find_spec
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold import Client, LocalCluster, SyncClient
from tenfold.chaos.base.run_directory import RUNS, create_run_directory
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.blob_redundancy import count_tolerated_losses, layouts_by_chunk
from tenfold.chaos.selftest.experiment import Options, keep_logs, run_on
from tenfold.chaos.selftest.recovery import node_logs
from tests.extensions.zookeeper.protocols.frames import FrameClient, create
from tests.process.cache_callers import using_cache
from tests.process.command import LIMIT_S, REPOSITORY, run_failing, run_json, run_text, wait_until
from tests.process.hosts.cluster import running_hosts
from tests.process.hosts.network import why_unavailable
from tests.process.releases import COMMITS, check_out, run_release

pytestmark = pytest.mark.alone

GRAPH = " graph" if find_spec("graphqlite") else ""  # the Cypher engine of 0.3.0
RELEASES = [version for version in COMMITS if version != "0.1.0"]
COUNTERS = REPOSITORY / "tests/process/hosts/counters.py"
TRACEBACK = 'Traceback (most recent call last):\n  File "web.py", line 7, in close\nKeyError: 1\n'
UPGRADE_MARK = b'{"event": "the test upgrades this node"}\n'


@pytest.fixture
def checkout(version, tmp_path):
    """Return a directory with the code of a release."""
    return check_out(version, tmp_path)


@pytest.fixture
def old_cluster(checkout, tmp_path):
    """Start three nodes with the code of a release, and yield their directory."""
    directory = tmp_path / "cluster"
    try:
        run_release(checkout, "-m", "tenfold", "up", "--nodes", "3", "--shards", "3", "--dir", directory)
        yield directory
    finally:
        run_text(directory, "down")


def judge_exceptions_only_after_upgrade(cluster, monkeypatch):
    """Keep the exceptions of a release out of `nodes-clean`. Its crashes still count.

    A release cannot be fixed, and 0.9.0 sometimes logs a traceback of aiohttp when it stops.
    """
    start, find_exceptions = cluster.launcher.start, node_logs._find_exceptions

    async def mark_and_start(nodes):
        for node in nodes:
            with cluster.layout.log_path(node).open("ab") as log:
                log.write(UPGRADE_MARK)
        return await start(nodes)

    monkeypatch.setattr(cluster.launcher, "start", mark_and_start)
    # A log without the mark is judged as a whole.
    monkeypatch.setattr(node_logs, "_find_exceptions", lambda log: find_exceptions(log.split(UPGRADE_MARK, 1)[-1]))


@pytest.mark.parametrize(("later", "count"), [("", 0), (TRACEBACK, 1)], ids=["old node", "new node too"])
async def test_an_exception_counts_only_after_the_upgrade(tmp_path, monkeypatch, later, count):
    log = tmp_path / "node.log"
    log.write_text(TRACEBACK)
    cluster = Mock(launcher=AsyncMock(), layout=Mock(log_path=lambda _: log))
    judge_exceptions_only_after_upgrade(cluster, monkeypatch)
    await cluster.launcher.start(["n1"])
    assert len(list(node_logs._find_exceptions(log.read_bytes() + later.encode()))) == count


def extended(*values, **options):
    """Return a case for the release check. CI runs only the upgrade of keys from the last release."""
    return pytest.param(*values, **options, marks=pytest.mark.extended)


@pytest.mark.parametrize(
    ("version", "workloads"),
    [
        pytest.param("0.11.0", "kv", id="0.11.0-keys"),
        extended("0.11.0", "lock queue stream blob items", id="0.11.0-native"),
        extended("0.11.0", "s3 redis memcached", id="0.11.0-coded-objects-and-caches"),
        extended("0.11.0", "sqs sns kinesis kafka elastic edge", id="0.11.0-http-and-kafka"),
        extended("0.11.0", "jobs postgres mongodb cassandra bank graph", id="0.11.0-databases"),
        extended("0.11.0", "search zookeeper", id="0.11.0-search-and-zookeeper"),
        extended("0.10.0", "kv", id="0.10.0-keys"),
        extended("0.10.0", "lock queue stream blob items", id="0.10.0-native"),
        extended("0.10.0", "s3 redis memcached", id="0.10.0-coded-objects-and-caches"),
        extended("0.10.0", "sqs sns kinesis kafka elastic edge", id="0.10.0-http-and-kafka"),
        extended("0.10.0", "jobs postgres mongodb cassandra bank graph", id="0.10.0-databases"),
        extended("0.10.0", "search zookeeper", id="0.10.0-search-and-zookeeper"),
        extended("0.9.0", "kv", id="0.9.0-keys"),
        extended("0.9.0", "lock queue stream blob items", id="0.9.0-native"),
        extended("0.9.0", "s3 redis memcached", id="0.9.0-coded-objects-and-caches"),
        extended("0.9.0", "sqs sns kinesis kafka elastic edge", id="0.9.0-http-and-kafka"),
        extended("0.9.0", "jobs postgres mongodb cassandra bank graph", id="0.9.0-databases"),
        extended("0.9.0", "search zookeeper", id="0.9.0-search-and-zookeeper"),
        extended("0.8.0", "kv", id="0.8.0-keys"),
        extended("0.8.0", "lock queue stream blob items", id="0.8.0-native"),
        extended("0.8.0", "s3 redis memcached", id="0.8.0-coded-objects-and-caches"),
        extended("0.8.0", "sqs sns kinesis kafka elastic edge", id="0.8.0-http-and-kafka"),
        extended("0.8.0", "jobs postgres mongodb cassandra bank graph", id="0.8.0-databases"),
        extended("0.8.0", "search zookeeper", id="0.8.0-search-and-zookeeper"),
        extended("0.7.0", "kv", id="0.7.0-keys"),
        extended("0.7.0", "lock queue stream blob items", id="0.7.0-native"),
        extended("0.7.0", "s3 sqs sns kinesis kafka elastic edge", id="0.7.0-http-and-kafka"),
        extended("0.7.0", "jobs postgres mongodb cassandra bank graph", id="0.7.0-databases"),
        extended("0.7.0", "redis memcached search zookeeper", id="0.7.0-caches-and-zookeeper"),
        extended("0.6.0", "kv", id="0.6.0-keys"),
        extended("0.6.0", "lock queue stream blob items", id="0.6.0-native"),
        extended("0.6.0", "s3 sqs sns kinesis kafka elastic edge", id="0.6.0-http-and-kafka"),
        extended("0.6.0", "jobs postgres mongodb cassandra bank graph", id="0.6.0-databases"),
        extended("0.6.0", "redis memcached search zookeeper", id="0.6.0-caches-and-zookeeper"),
        extended("0.5.0", "kv", id="0.5.0-keys"),
        extended("0.5.0", "lock queue stream blob items", id="0.5.0-native"),
        extended("0.5.0", "s3 sqs sns kinesis kafka elastic edge", id="0.5.0-http-and-kafka"),
        extended("0.5.0", "jobs postgres mongodb cassandra bank graph", id="0.5.0-databases"),
        extended("0.5.0", "redis memcached search zookeeper", id="0.5.0-caches-and-zookeeper"),
        extended("0.4.0", "kv", id="0.4.0-keys"),
        extended("0.4.0", "lock queue stream blob items", id="0.4.0-native"),
        extended("0.4.0", "s3 sqs sns kinesis kafka elastic edge", id="0.4.0-http-and-kafka"),
        extended("0.4.0", "jobs postgres mongodb cassandra bank graph", id="0.4.0-databases"),
        extended("0.4.0", "redis memcached search zookeeper", id="0.4.0-caches-and-zookeeper"),
        extended("0.3.0", "kv", id="0.3.0-keys"),
        extended("0.3.0", "lock queue stream blob items", id="0.3.0-native"),
        extended("0.3.0", "s3 sqs sns kinesis kafka elastic edge", id="0.3.0-http-and-kafka"),
        extended("0.3.0", f"jobs postgres mongodb cassandra bank{GRAPH}", id="0.3.0-databases"),
        extended("0.3.0", "redis memcached search", id="0.3.0-caches"),
        *(extended(version, "kv lock", id=f"{version}-keys-and-locks") for version in RELEASES),
        extended("0.2.0", "kv lock queue stream blob items bank", id="0.2.0-native"),
    ],
)
def test_a_rolling_upgrade_under_load_keeps_every_guarantee(old_cluster, version, workloads, tmp_path, monkeypatch):
    # Only a test that passes deletes its history, reports and logs. In `tmp_path`, later runs of pytest would.
    evidence = create_run_directory(REPOSITORY / RUNS / f"upgrade-from-{version}", name="")
    print(f"the history is in {evidence}")
    cluster = LocalCluster.at(old_cluster)
    judge_exceptions_only_after_upgrade(cluster, monkeypatch)
    options = Options(nodes=3, shards=3, seed=1, rounds=1, faults=("rolling",), workloads=tuple(workloads.split()))

    def runs_the_release():
        processes = cluster.launcher.processes(cluster.nodes).values()
        return [process.environ().get("PYTHONPATH", "").startswith(str(tmp_path / version)) for process in processes]

    async def upgrade():
        try:
            return await run_on(cluster, options, evidence, print)  # It restarts the nodes with today's code.
        finally:
            keep_logs(old_cluster, evidence / "logs")
            await cluster.close()

    assert runs_the_release() == [True] * 3
    outcome = asyncio.run(upgrade())
    # The verdict of a whole run also demands that no operation fails, which holds for keys alone. Other workloads abort
    # transactions on purpose or lose their connection with its node, so each is judged by its own checker.
    result = outcome.check.result
    results = {"kv": result} if workloads == "kv" else result.loads
    verdicts = {workload: results[workload].verdict for workload in options.workloads}
    print("verdicts:", *(f"{workload}={verdict}" for workload, verdict in verdicts.items()))
    assert outcome.recovery_error == ""
    assert runs_the_release() == [False] * 3
    assert verdicts == dict.fromkeys(verdicts, Verdict.OK), [*outcome.check.violations, *outcome.check.undecided]
    held = {row.name for row in outcome.check.guarantees if row.result == "held"}
    assert "nodes-clean" in held, outcome.check.violations
    if "lock" in options.workloads:
        assert held >= {"lock-expires", "lock-never-early", "lock-fenced"}
    shutil.rmtree(evidence)


@pytest.mark.extended
@pytest.mark.parametrize("version", ["0.11.0", "0.10.0", "0.9.0"])
async def test_the_cache_client_sees_no_error_during_an_upgrade(old_cluster, monkeypatch):
    monkeypatch.delenv("REDIS_URL", raising=False)
    addresses = LocalCluster.at(old_cluster).addresses
    async with Client(addresses) as owner:
        credential = await owner.access.create("app", "write:cache")
        async with Client(addresses, token=credential.token) as app, using_cache(owner, "a"), using_cache(app, "b"):
            await asyncio.to_thread(run_text, old_cluster, "restart", "--rolling")


@pytest.mark.extended
@pytest.mark.parametrize(
    ("version", "has_old_client"),
    [("0.11.0", True), ("0.10.0", True), ("0.9.0", True), ("0.8.0", True), ("0.4.0", False)],
)
def test_hosts_that_talk_tls_are_upgraded_under_load(checkout, has_old_client, tmp_path):
    if reason := why_unavailable():
        pytest.skip(reason)
    with running_hosts(tmp_path, checkout=checkout) as cluster:
        assert {host.running_checkout() for host in cluster.hosts.values()} == {checkout}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        variables = cluster.login() | {"PYTHONPATH": str(checkout if has_old_client else REPOSITORY)}
        load = cluster.client.start(sys.executable, COUNTERS, env=cluster.environment | variables, **pipes)

        def check_counters():
            load.stdin.write(b"\n")
            assert load.stdout.readline() == b"ok\n"

        check_counters()
        for host in cluster.hosts.values():
            host.stop()
            check_counters()  # While n2 is down, every majority consists of an old node and a new one.
            host.start()
            cluster.wait_until_healthy()
        load.stdin.close()
        assert load.wait(LIMIT_S) == 0
        assert {host.running_checkout() for host in cluster.hosts.values()} == {REPOSITORY}


@pytest.mark.extended
@pytest.mark.parametrize("version", ["0.3.0"])
def test_zookeeper_is_served_once_every_node_is_upgraded(old_cluster, version):
    cluster = LocalCluster.at(old_cluster)
    grant = "access", "create", "app", "write:zookeeper"
    for node in ("n1", "n2"):
        run_text(old_cluster, "restart", node)
    assert "zookeeper" in run_failing(old_cluster, *grant, expect=64)
    with pytest.raises(ConnectionError):
        FrameClient(cluster.layout.read_run("n1").endpoints["zookeeper"])
    run_text(old_cluster, "restart", "--rolling")
    run_text(old_cluster, *grant)
    with closing(FrameClient(LocalCluster.at(old_cluster).env()["ZOOKEEPER_HOSTS"])) as client:
        assert client.call(*create("/new"))[0] == 0


@pytest.mark.extended
@pytest.mark.parametrize("version", ["0.8.0"])
def test_fragments_that_a_release_has_piled_up_are_spread_after_the_upgrade(old_cluster, version):
    keys, data = [str(number) for number in range(80)], os.urandom(300_000)

    def count_exposed():
        files = {
            folder.parent.name: [file.name for file in folder.glob("*+1")] for folder in old_cluster.glob("n?/chunks")
        }
        return sum(count_tolerated_losses(layout) < 1 for layout in layouts_by_chunk(files).values())

    def degraded():
        return run_json(old_cluster, "status")["degraded_objects"]

    async def add_node_that_stores_no_files():
        cluster = LocalCluster.at(old_cluster)
        await cluster.add()
        await cluster.pause("n4")
        folder = old_cluster / "n4" / "chunks"
        shutil.rmtree(folder, ignore_errors=True)
        folder.symlink_to("a disk that is not mounted")
        await cluster.resume("n4")
        await cluster.close()

    with SyncClient.from_directory(old_cluster) as client:
        client.blob.create("coded", coding="2+1")
        for key in keys:
            client.blob.put("coded", key, data)
        asyncio.run(add_node_that_stores_no_files())
        wait_until(count_exposed, "the release has piled up no fragments")
        run_text(old_cluster, "restart", "--rolling")
        wait_until(lambda: not count_exposed() and not degraded()["count"], "the fragments were not spread")
        run_text(old_cluster, "kill", "n1")
        assert all(client.blob.get("coded", key) == data for key in keys)
        wait_until(lambda: "n1 does not answer" in degraded()["reasons"], "the status names no degraded object")
