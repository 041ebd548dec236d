"""elasticsearch.dsl and the helpers of the JavaScript client work unchanged, before and after a node is killed."""

import asyncio
import os
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.node.protocols.test_clients import TIMEOUT_S, run_step

pytestmark = pytest.mark.compatibility
FOLDER = Path(__file__).parent


async def run_javascript(program, step, variables):
    """Run one step of a Node.js program. Return its output if it failed, and otherwise ""."""
    process = await asyncio.create_subprocess_exec(
        "node",
        program,
        step,
        env=os.environ | variables,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), TIMEOUT_S)
    except TimeoutError:
        process.kill()
        raise
    return output.decode() if process.returncode else ""


@pytest.mark.parametrize(("run", "program"), [(run_step, "dsl_blog.py"), (run_javascript, "client_helpers.cjs")])
async def test_a_library_keeps_working_when_a_node_dies(run, program):
    async with LocalCluster(nodes=3, shards=3, protocols=["elasticsearch"]) as cluster:
        assert not (failure := await run(FOLDER / program, "before", cluster.env())), failure
        await cluster.kill("n1")
        assert not (failure := await run(FOLDER / program, "after", cluster.env())), failure
