"""Runs a program against a cluster, and kills a node while the program keeps its connections.

The program does its work, prints `ready`, and waits for a line on its input. The test kills a node in the meantime.
The program then continues in the same process, prints `done` and exits with 0. It logs only to its standard error.
"""

import asyncio
import os
from contextlib import asynccontextmanager

TIMEOUT_S = 180


@asynccontextmanager
async def started(command, variables, **options):
    """Start a program with pipes for its input and output, and kill it at the end if it still runs."""
    pipes = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(*command, env=os.environ | variables, **pipes | options)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def output_of(cluster, *command):
    """Run a command with the cluster's variables, and return its output. It must succeed."""
    async with asyncio.timeout(TIMEOUT_S), started(command, cluster.env()) as process:
        output, _ = await process.communicate(b"")
        assert process.returncode == 0, command
        return output.decode()


async def kill_leader(cluster):
    """Kill the leader of the first data shard, once it has one."""
    while 1 not in (leaders := await cluster.leaders()):
        await asyncio.sleep(0.05)
    await cluster.kill(leaders[1])


async def kill_each_node(cluster):
    """Break every connection, whichever node has it: kill the nodes in turn, and restart all but the last."""
    *others, last = cluster.nodes
    for node in others:
        await cluster.kill(node)
        await cluster.up()
    await cluster.kill(last)


async def run_across_kill(cluster, command, kill=kill_leader, variables=None, timeout_s=TIMEOUT_S):
    """Run `command` with the cluster's variables, and await `kill(cluster)` when it is ready."""
    async with asyncio.timeout(timeout_s), started(command, cluster.env() | (variables or {})) as process:
        assert await process.stdout.readline() == b"ready\n"
        await kill(cluster)
        output, _ = await process.communicate(b"killed\n")
        assert (process.returncode, output) == (0, b"done\n")
