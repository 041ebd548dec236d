"""A Cassandra service in memory, with the keyspace `ks`."""

import pytest

from tests.extensions.cassandra.protocols.cql_world import KEYSPACE, Node


@pytest.fixture
async def node():
    node = Node()
    await node.run(KEYSPACE)
    yield node
    await node.shards.tasks.close()
