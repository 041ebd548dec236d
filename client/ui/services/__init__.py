"""The dashboard's Services view, in which a user browses the data in the cluster.

Each module turns the data of one service into a `Page`. The same JavaScript draws the pages of all services.

Invariant: browsing changes no data. The nodes start a protocol's server on its first connection, and browsing never
starts a protocol that no node uses.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from tenfold.client.ui.connection import Connection
from tenfold.client.ui.services import buckets, cache, edge, keys, locks, queues, records, search, sql, tables, topics
from tenfold.client.ui.services.page import Page, Query


class Service(NamedTuple):
    """A tab of the Services view. `browse` returns the page that a query selects."""

    title: str
    browse: Callable[[Connection, Query], Awaitable[Page]]


SERVICES = {
    "keys": Service("Keys", keys.browse),
    "locks": Service("Locks", locks.browse),
    "queues": Service("Queues", queues.browse),
    "topics": Service("Topics", topics.browse),
    "sns": Service("SNS", records.SNS.browse),
    "buckets": Service("Buckets", buckets.browse),
    "tables": Service("Tables", tables.browse),
    "cache": Service("Cache", cache.browse),
    "redis": Service("Redis", records.REDIS.browse),
    "memcached": Service("Memcached", records.MEMCACHED.browse),
    "sql": Service("Postgres", sql.browse),
    "mongodb": Service("MongoDB", records.MONGODB.browse),
    "cassandra": Service("Cassandra", records.CASSANDRA.browse),
    "graphs": Service("Graphs", records.GRAPHS.browse),
    "zookeeper": Service("ZooKeeper", records.ZOOKEEPER.browse),
    "search": Service("Search", search.browse),
    "edge": Service("Edge", edge.browse),
}
