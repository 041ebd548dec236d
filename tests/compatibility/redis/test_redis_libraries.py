"""The quick starts of libraries that are built on Redis work unchanged, and continue when the leader dies."""

import sys
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill

pytestmark = pytest.mark.compatibility

PROGRAMS = Path(__file__).parent / "programs"
INTERPRETERS = {".py": sys.executable, ".cjs": "node"}


@pytest.mark.parametrize("name", ["bullmq_jobs.cjs", "socket_io_rooms.cjs", "channel_layers.py", "rate_limits.py"])
async def test_a_quick_start_continues_when_the_leader_is_killed(name):
    program = PROGRAMS / name
    async with LocalCluster(nodes=3, shards=1, protocols=["redis"]) as cluster:
        await run_across_kill(cluster, [INTERPRETERS[program.suffix], program])
