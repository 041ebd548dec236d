"""The Java and Go clients of Redis work with their default options, also after a failover."""

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill
from tests.languages.kills import kill_connected_nodes_and_leader
from tests.languages.programs import go, java


@pytest.mark.parametrize(
    ("language", "program"),
    [
        (java, "JedisQuickStart"),
        (java, "LettuceQuickStart"),
        (java, "RedissonQuickStart"),
        (go, "goredis"),
        (go, "rueidis"),
    ],
)
async def test_a_quick_start_continues_when_its_node_and_the_leader_are_killed(language, program):
    async with LocalCluster(nodes=3, shards=1, protocols=["redis"]) as cluster:
        await run_across_kill(cluster, language("redis", program), kill_connected_nodes_and_leader)
