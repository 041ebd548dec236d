"""The Java and Go drivers of MongoDB work with their default configuration, and continue when their node dies."""

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import kill_each_node, run_across_kill
from tests.languages.programs import go, java


@pytest.mark.parametrize(("language", "program"), [(java, "MongoQuickStart"), (go, "mongodriver")])
async def test_a_quick_start_continues_when_its_node_is_killed(language, program):
    async with LocalCluster(nodes=3, shards=1, protocols=["mongodb"]) as cluster:
        await run_across_kill(cluster, language("mongodb", program), kill_each_node)
