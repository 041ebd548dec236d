"""elasticsearch.dsl and the helpers of the JavaScript client work unchanged, before and after a node is killed."""

from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.elasticsearch.javascript import run_javascript
from tests.node.protocols.client_steps import run_step

pytestmark = pytest.mark.compatibility
FOLDER = Path(__file__).parent


@pytest.mark.parametrize(("run", "program"), [(run_step, "dsl_blog.py"), (run_javascript, "client_helpers.cjs")])
async def test_a_library_keeps_working_when_a_node_dies(run, program):
    async with LocalCluster(nodes=3, shards=3, protocols=["elasticsearch"]) as cluster:
        assert not (failure := await run(FOLDER / program, "before", cluster.env())), failure
        await cluster.kill("n1")
        assert not (failure := await run(FOLDER / program, "after", cluster.env())), failure
