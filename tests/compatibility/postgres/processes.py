"""Run programs against a cluster, and kill its Postgres primary."""

import asyncio
import json
import os
import sys


async def run_python(cluster, folder, *arguments):
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *arguments,
        cwd=folder,
        env=os.environ | cluster.env(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output = (await process.communicate())[0].decode()
    assert process.returncode == 0, output
    return output


async def run_tenfold(cluster, *arguments):
    return await run_python(cluster, None, "-m", "tenfold", *arguments, "--dir", cluster.layout.root)


async def kill_primary(cluster):
    await cluster.kill(json.loads(await run_tenfold(cluster, "sql", "status", "--json"))["primary"])
