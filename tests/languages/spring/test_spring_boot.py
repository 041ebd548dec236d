"""One Spring Boot application uses all its data modules with their defaults, before and after nodes are killed."""

import asyncio

from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import Cluster

from tenfold.client.testing.environment import program_environment
from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import kill_leader, run_across_kill
from tests.compatibility.postgres.processes import kill_primary
from tests.languages.programs import SOURCES, java

PROTOCOLS = ["sql", "redis", "mongodb", "cassandra", "graph", "elasticsearch", "kafka"]
ARGUMENTS = (
    f"--spring.config.location=file:{SOURCES}/spring/application.properties",
    f"--spring.flyway.locations=filesystem:{SOURCES}/spring/migrations",
    f"--logging.config=file:{SOURCES}/spring/logback.xml",
    "--spring.main.banner-mode=off",
)


def create_keyspace(variables):
    """Spring Boot creates tables, but expects their keyspace to exist."""
    login = PlainTextAuthProvider(variables["CASSANDRA_USERNAME"], variables["CASSANDRA_PASSWORD"])
    address = variables["CASSANDRA_CONTACT_POINTS"], int(variables["CASSANDRA_PORT"])
    with Cluster([address], auth_provider=login) as cassandra:
        cassandra.connect().execute("CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy'}")


async def kill_leader_and_primary(cluster):
    """Kill and restart the leader of the only shard. Then kill the node of Postgres's primary, which stays down."""
    await kill_leader(cluster)
    await cluster.up()
    await kill_primary(cluster)


async def test_every_data_module_continues_after_a_failover():
    async with LocalCluster(nodes=3, shards=1, protocols=PROTOCOLS) as cluster:
        await asyncio.to_thread(create_keyspace, cluster.env())
        command = java("spring", "SpringQuickStart", *ARGUMENTS, options=["-Xmx512m"])
        await run_across_kill(cluster, command, kill_leader_and_primary, program_environment(cluster), timeout_s=280)
