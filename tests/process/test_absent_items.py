"""An item comes and goes while a transaction relies on its absence, in each protocol that reads before it commits.

The native transactions are in tests/node/engines/two_phase_commit. Those of DynamoDB, Cassandra and ZooKeeper are one
request, whose conditions hold at its commit. The list-append workloads check all of them under contention.
"""

import pymongo
import pytest
import redis
from neo4j.exceptions import TransientError

from tenfold.client.sync_cluster import SyncLocalCluster
from tenfold.extensions.graph.commands.connection import open_driver
from tests.process.command import wait_until

pytestmark = pytest.mark.long

NAMES = "abcdef"  # in several shards


@pytest.fixture(scope="module")
def variables():
    with SyncLocalCluster(nodes=3, shards=3) as cluster:
        yield cluster.env()


@pytest.mark.parametrize("database", [0, 1, 15], ids=["durable", "write-through", "cache"])
@pytest.mark.parametrize(
    "commands",
    [
        "SET {0} 1; DEL {0}",
        "MSET {0} 1 other 2; UNLINK {0} other",
        "INCR {0}; GETDEL {0}",
        "RPUSH {0} 1; LPOP {0}",
        "SADD {0} 1; RENAME {0} other; DEL other",
        "SET {0} 1 PX 1",
    ],
)
def test_redis_fails_exec_after_a_watched_key_came_and_went(variables, database, commands):
    pool = redis.ConnectionPool.from_url(variables["REDIS_URL"])
    pool.connection_kwargs["db"] = database
    with redis.Redis.from_pool(pool) as outside, outside.pipeline() as inside:
        for name in NAMES:
            inside.watch(*NAMES)
            for command in commands.format(name).split(";"):
                outside.execute_command(*command.split())
            wait_until(lambda: not outside.exists(*NAMES), "the key did not go")
            inside.multi()
            with pytest.raises(redis.WatchError):
                inside.get(name).execute()


def test_mongodb_keeps_documents_out_of_an_earlier_snapshot(variables):
    with pymongo.MongoClient(variables["MONGODB_URI"]) as client, client.start_session() as session:
        collections = [client.absent[name] for name in NAMES]
        for collection in collections[::2]:  # The others do not exist yet.
            collection.create_index("colour")

        def count():
            filters = [{"_id": 1}, {"colour": "red"}, {}]
            return sum(collection.count_documents(where, session) for collection in collections for where in filters)

        session.start_transaction()
        assert count() == 0
        for collection in collections:
            collection.insert_one({"_id": 1, "colour": "red"})
        assert count() == 0
        for collection in collections:
            collection.delete_one({"_id": 1})
        assert count() == 0
        with pytest.raises(pymongo.errors.OperationFailure, match="write conflict"):
            collections[0].insert_one({"_id": 1}, session=session)


@pytest.mark.parametrize("last_query", ["RETURN 1", "CREATE (:Result)"])
async def test_a_graph_transaction_does_not_commit_two_different_counts(variables, last_query):
    async with open_driver(variables, None) as driver, driver.session() as session:
        transaction = await session.begin_transaction()
        counts = []
        try:
            for change in ("CREATE (:Guest)", "MATCH (guest:Guest) DELETE guest"):
                counts += await (await transaction.run("MATCH (guest:Guest) RETURN count(guest)")).value()
                await driver.execute_query(change)
            await transaction.run(last_query)
            await transaction.commit()
        except TransientError:
            await driver.execute_query("MATCH (guest:Guest) DELETE guest")
        assert set(counts) == {0}
