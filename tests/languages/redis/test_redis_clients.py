"""The Java and Go clients of Redis work with their default options, and continue when the leader dies."""

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill
from tests.languages.programs import go, java


@pytest.mark.parametrize(("language", "program"), [(java, "LettuceQuickStart"), (go, "goredis")])
async def test_a_quick_start_continues_when_the_leader_is_killed(language, program):
    async with LocalCluster(nodes=3, shards=1, protocols=["redis"]) as cluster:
        await run_across_kill(cluster, language("redis", program))
