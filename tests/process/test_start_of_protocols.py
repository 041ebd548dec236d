"""The start of a cluster waits for the protocols that were in use, so that their clients are answered at once."""

import asyncio
import json
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import redis

from tenfold import SyncLocalCluster
from tenfold.cluster.local.startup import wait_until_usable
from tenfold.proto.gen.node_pb2 import StatusReply
from tests.client.virtual_time import VirtualLoop
from tests.process.command import run_text


@pytest.mark.long
@pytest.mark.parametrize("interface", ["python", "command"])
def test_up_returns_once_a_protocol_that_was_in_use_is_served(interface, tmp_path):
    with SyncLocalCluster(nodes=1, shards=1, dir=tmp_path / "cluster") as cluster:
        with redis.Redis.from_url(cluster.env()["REDIS_URL"], socket_timeout=60) as client:
            client.ping()
        cluster.stop("n1")
        if interface == "python":
            cluster.up()
        else:
            run_text(cluster.layout.root, "up")
        events = map(json.loads, cluster.layout.log_path("n1").read_text().splitlines())
        assert [event["protocol"] for event in events if event["event"] == "protocol started"] == ["redis"] * 2


def cluster_with(reply):
    """Return a cluster whose shards have leaders, and whose node n2 always gives this reply."""
    statuses = [SimpleNamespace(node="n1", reply=StatusReply()), SimpleNamespace(node="n2", reply=reply)]
    return SimpleNamespace(
        nodes=["n1", "n2"],
        settings=SimpleNamespace(shards=1),
        wait_ready=AsyncMock(return_value={0: "n1", 1: "n1"}),
        status=AsyncMock(return_value=statuses),
    )


@pytest.mark.parametrize(
    ("reply", "started", "waited_s"),
    [
        pytest.param(StatusReply(behind=["redis"], starting=["redis"]), "n2", 30, id="starting"),
        pytest.param(StatusReply(behind=["redis"], starting=["redis"]), "n1", 0, id="starting on another node"),
        pytest.param(StatusReply(behind=["postgres"]), "n2", 0, id="catching up"),
        pytest.param(None, "n2", 0, id="silent"),
    ],
)
def test_only_a_starting_protocol_of_a_started_node_delays_the_start_and_never_fails_it(reply, started, waited_s):
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        now = runner.get_loop().time
        began_at = now()
        assert runner.run(wait_until_usable(cluster_with(reply), [started], timeout_s=30)) == {0: "n1", 1: "n1"}
        assert now() - began_at == pytest.approx(waited_s, abs=0.2)
