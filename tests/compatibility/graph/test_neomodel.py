"""neomodel works unchanged, before and after a node is killed."""

from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.node.protocols.client_steps import run_step

pytestmark = pytest.mark.compatibility
PROGRAM = Path(__file__).with_name("neomodel_library.py")


async def test_neomodel_keeps_working_when_a_node_dies():
    async with LocalCluster(nodes=3, shards=3, protocols=["graph"]) as cluster:
        assert not (failure := await run_step(PROGRAM, "before", cluster.env())), failure
        await cluster.kill("n1")
        assert not (failure := await run_step(PROGRAM, "after", cluster.env())), failure
