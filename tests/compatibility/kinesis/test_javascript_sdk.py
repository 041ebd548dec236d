"""The JavaScript SDK works unchanged over HTTP/2, in cleartext and with TLS, before and after a node is killed."""

from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.elasticsearch.javascript import run_javascript

pytestmark = pytest.mark.compatibility
PROGRAM = Path(__file__).parent / "sdk_tutorial.cjs"


@pytest.mark.parametrize("tls", [False, True])
async def test_the_sdk_keeps_working_when_a_node_dies(tls):
    async with LocalCluster(nodes=3, shards=2, protocols=["kinesis"], tls=tls) as cluster:
        async with cluster.faults.lose_reply("kinesis", op="GetRecords", first=1):
            assert not (failure := await run_javascript(PROGRAM, "before", cluster.env())), failure
        await cluster.kill("n1")
        assert not (failure := await run_javascript(PROGRAM, "after", cluster.env())), failure
