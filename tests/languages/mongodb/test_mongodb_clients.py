"""MongoDB's Java and Go drivers and Mongoose work with their defaults, and continue when their node dies."""

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import kill_each_node, run_across_kill
from tests.languages.programs import SOURCES, built, go, java


@pytest.mark.parametrize(("language", "program"), [(java, "MongoQuickStart"), (go, "mongodriver")])
async def test_a_quick_start_continues_when_its_node_is_killed(language, program):
    async with LocalCluster(nodes=3, shards=1, protocols=["mongodb"]) as cluster:
        await run_across_kill(cluster, language("mongodb", program), kill_each_node)


async def test_mongoose_continues_when_its_node_is_killed():
    command = ["node", SOURCES / "mongodb/node/library.js"]
    variables = {"NODE_PATH": str(built("mongodb", "node") / "node_modules")}
    async with LocalCluster(nodes=3, shards=2, protocols=["mongodb"]) as cluster:
        await run_across_kill(cluster, command, kill_each_node, variables)
