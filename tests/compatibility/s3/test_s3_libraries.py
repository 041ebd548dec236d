"""django-storages and deltalake work with the cluster's variables, and continue when the bucket's leader dies."""

import sys
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill

pytestmark = pytest.mark.compatibility


@pytest.mark.parametrize("program", ["django_media.py", "delta_table.py"])
async def test_a_library_outlasts_the_leader(program):
    async with LocalCluster(nodes=3, shards=1, protocols=["s3"]) as cluster:
        await run_across_kill(cluster, [sys.executable, Path(__file__).parent / program])
