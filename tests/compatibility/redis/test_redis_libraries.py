"""The quick starts of libraries that are built on Redis work unchanged, and continue when the database's leader dies.

Each program in `programs/` does its work, prints `ready`, and waits for a line on its input. The test kills the node
that leads the durable database in the meantime. The program then continues in the same process.
"""

import asyncio
import os
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster

pytestmark = pytest.mark.compatibility

PROGRAMS = Path(__file__).parent / "programs"
INTERPRETERS = {".py": sys.executable, ".cjs": "node"}


def kill_if_running(process):
    if process.returncode is None:
        process.kill()


@pytest.mark.parametrize("name", ["bullmq_jobs.cjs", "socket_io_rooms.cjs", "channel_layers.py", "rate_limits.py"])
async def test_a_quick_start_continues_when_the_leader_is_killed(name):
    program = PROGRAMS / name
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(asyncio.timeout(120))
        cluster = await stack.enter_async_context(LocalCluster(nodes=3, shards=1, protocols=["redis"]))
        process = await asyncio.create_subprocess_exec(
            INTERPRETERS[program.suffix],
            program,
            env=os.environ | cluster.env(),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        stack.callback(kill_if_running, process)
        assert await process.stdout.readline() == b"ready\n"
        await cluster.kill((await cluster.leaders())[1])
        output, _ = await process.communicate(b"killed\n")
        assert (process.returncode, output) == (0, b"done\n")
