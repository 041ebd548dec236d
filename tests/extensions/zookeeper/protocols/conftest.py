"""A node, and clients that are closed after each test."""

import shutil
from contextlib import ExitStack, closing

import pytest
from kazoo.client import KazooClient

from tenfold import SyncLocalCluster
from tenfold.bench.harness.peers.zookeeper import describe_missing
from tests.extensions.zookeeper.protocols.frames import TIMEOUT_S, FrameClient


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=2, protocols=["zookeeper"]) as cluster:
        yield cluster
        assert "Traceback" not in (cluster.layout.root / "n1/node.log").read_text()


@pytest.fixture
def connect(cluster):
    with ExitStack() as stack:

        def connect(address=None, **options):
            return stack.enter_context(closing(FrameClient(address or cluster.env()["ZOOKEEPER_HOSTS"], **options)))

        yield connect


@pytest.fixture
def start_kazoo(cluster):
    with ExitStack() as stack:

        def start(hosts=None, **options):
            retry = {"max_tries": -1, "max_delay": 0.5}
            hosts = hosts or cluster.env()["ZOOKEEPER_HOSTS"]
            client = KazooClient(hosts, TIMEOUT_S, connection_retry=retry, command_retry=retry, **options)
            stack.callback(client.close)
            stack.callback(client.stop)
            client.start(TIMEOUT_S)
            return client

        yield start


@pytest.fixture(scope="module")
def java():
    """The command that starts a virtual machine quickly."""
    if missing := describe_missing():
        pytest.skip(missing)
    return [shutil.which("java"), "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
