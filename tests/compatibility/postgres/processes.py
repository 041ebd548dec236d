"""Run programs against a cluster, and kill its Postgres primary."""

import asyncio
import json
import os
import signal
import sys

PROGRAM_SECONDS_MAX = 120


async def run_python(cluster, folder, *arguments):
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *arguments,
        cwd=folder,
        env=os.environ | cluster.env(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        start_new_session=True,
    )
    # The program's children also hold the pipe, so the whole group has to end before its output can be shown.
    timer = asyncio.get_running_loop().call_later(PROGRAM_SECONDS_MAX, os.killpg, process.pid, signal.SIGKILL)
    output = (await process.communicate())[0].decode()
    timer.cancel()
    assert process.returncode == 0, output
    return output


async def run_tenfold(cluster, *arguments):
    return await run_python(cluster, None, "-m", "tenfold", *arguments, "--dir", cluster.layout.root)


async def kill_primary(cluster):
    await cluster.kill(json.loads(await run_tenfold(cluster, "sql", "status", "--json"))["primary"])
