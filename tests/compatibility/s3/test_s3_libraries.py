"""django-storages serves public and private files, and continues when the leader of the bucket's shard dies."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster

pytestmark = pytest.mark.compatibility


async def test_public_media_files_outlast_the_leader():
    async with asyncio.timeout(180), LocalCluster(nodes=3, shards=1, protocols=["s3"]) as cluster:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            Path(__file__).parent / "django_media.py",
            env=os.environ | cluster.env(),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        try:
            assert await process.stdout.readline() == b"ready\n"
            await cluster.kill((await cluster.leaders())[1])
            output, _ = await process.communicate(b"killed\n")
        finally:
            if process.returncode is None:
                process.kill()
        assert (process.returncode, output) == (0, b"done\n")
