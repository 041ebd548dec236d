"""The pools of pgx and HikariCP report a transaction that a failover has ended, and continue on the new primary."""

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill
from tests.compatibility.postgres.processes import kill_primary
from tests.languages.programs import go, java


@pytest.mark.parametrize(("language", "program"), [(java, "JdbcQuickStart"), (go, "pgx")])
async def test_a_pool_continues_when_the_primary_is_killed(language, program):
    async with LocalCluster(nodes=3, shards=1, protocols=["sql"]) as cluster:
        await run_across_kill(cluster, language("postgres", program), kill_primary)
