"""The Java and Go drivers of Neo4j work with their default configuration, and continue when their node dies."""

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import kill_each_node, run_across_kill
from tests.languages.programs import go, java


@pytest.mark.parametrize(("language", "program"), [(java, "Neo4jQuickStart"), (go, "neo4jdriver")])
async def test_a_quick_start_continues_when_its_node_is_killed(language, program):
    async with LocalCluster(nodes=3, shards=1, protocols=["graph"]) as cluster:
        await run_across_kill(cluster, language("neo4j", program), kill_each_node)
