"""django-storages serves public and private files, and continues when the leader of the bucket's shard dies."""

import sys
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill

pytestmark = pytest.mark.compatibility


async def test_public_media_files_outlast_the_leader():
    async with LocalCluster(nodes=3, shards=1, protocols=["s3"]) as cluster:
        await run_across_kill(cluster, [sys.executable, Path(__file__).parent / "django_media.py"])
