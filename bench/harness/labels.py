"""What each benchmark's result measures, in plain words, for the terminal and the manual.

The keys are the names of targets. Those cannot be improved, because programs find a target in `--json` by its name.
A label names the service, the quantity, and the baseline by which Tenfold's figure is divided, if there is one.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

LABELS: Mapping[str, str] = MappingProxyType(
    {
        "a put of a single caller, p50, against etcd's": (
            "Keys: median latency of one caller's puts ÷ etcd's, called from Python"
        ),
        "a put of a single caller, p50, against etcd's from h2load": (
            "Keys: median latency of one caller's puts ÷ etcd's, called from C++"
        ),
        "single puts, 64 callers, against etcd": "Keys: puts a second of 64 callers ÷ etcd's, called from Python",
        "single puts, 64 callers, against etcd, with --transport socket": (
            "Keys: puts a second of 64 callers, with `--transport socket` ÷ etcd's, called from Python"
        ),
        "single puts, 64 callers, against etcd from h2load": (
            "Keys: puts a second of 64 callers ÷ etcd's, called from C++"
        ),
        "single puts, 256 callers, against etcd": "Keys: puts a second of 256 callers ÷ etcd's, called from Python",
        "single puts, 256 callers, against etcd, with --transport socket": (
            "Keys: puts a second of 256 callers, with `--transport socket` ÷ etcd's, called from Python"
        ),
        "single puts, 256 callers, against etcd from h2load": (
            "Keys: puts a second of 256 callers ÷ etcd's, called from C++"
        ),
        "single puts, 64 callers, against one call per put": (
            "Keys: puts a second of 64 callers ÷ the same with a client that does not batch them"
        ),
        "single puts, 256 callers, against one call per put": (
            "Keys: puts a second of 256 callers ÷ the same with a client that does not batch them"
        ),
        "open loop of 1,000 puts a second, p99, against etcd's": (
            "Keys: p99 latency at 1,000 puts a second ÷ etcd's, called from Python"
        ),
        "batches of 100, against the log alone": (
            "Keys: puts a second in batches of 100 ÷ those of one write-ahead log without a cluster"
        ),
        "batches of 100, against etcd's Txn": (
            "Keys: puts a second in batches of 100 ÷ those of etcd's transactions, called from Python"
        ),
        "batches of 100, against etcd's Txn from h2load": (
            "Keys: puts a second in batches of 100 ÷ those of etcd's transactions, called from C++"
        ),
        "requests, Redis SET on one node, p50, against the real server": (
            "One node: median latency of one caller's durable SETs ÷ that of a Redis that syncs every write"
        ),
        "requests, Redis EVALSHA that writes on one node, p50, against the real server": (
            "One node: median latency of one caller's EVALSHAs that write ÷ that of a Redis that syncs every write"
        ),
        "requests, Redis GET on one node, p50, against the real server": (
            "One node: median latency of one caller's GETs ÷ that of a Redis that syncs every write"
        ),
        "requests, SELECT 1 on one node, p50, against the real server": (
            "One node: median latency of one caller's `SELECT 1` ÷ that of a plain Postgres"
        ),
        "requests, a new Postgres connection on one node, p50, against the real server": (
            "One node: median latency of one caller's new connections with one query ÷ that of a plain Postgres"
        ),
        "five idle nodes, twelve shards": "Idle cluster: CPU use of five nodes together",
        "five idle nodes, twelve shards, with --transport socket": (
            "Idle cluster: CPU use of five nodes together, with `--transport socket`"
        ),
        "five idle nodes, twelve shards, against an idle process": (
            "Idle cluster: CPU use of five nodes ÷ that of one Python process that wakes up 100 times a second"
        ),
        "five idle nodes, twelve shards, with --transport socket, against an idle process": (
            "Idle cluster: the same ratio with `--transport socket`"
        ),
        "a node with 1,000,000 keys": "Keys: memory of the largest of three nodes that each hold a million keys",
        "cache, GET with -P 1, CPU against Redis": "Redis in memory: the servers' CPU time for each GET ÷ Redis's",
        "cache, GET with -P 16, CPU against Redis": (
            "Redis in memory: the servers' CPU time for each GET in pipelines of 16 ÷ Redis's"
        ),
        "cache, SET with -P 1, CPU against Redis": "Redis in memory: the servers' CPU time for each SET ÷ Redis's",
        "cache, SET with -P 16, CPU against Redis": (
            "Redis in memory: the servers' CPU time for each SET in pipelines of 16 ÷ Redis's"
        ),
        "cache, SET on a majority of disks, against Redis with WAIT 1": (
            "Durable Redis: SETs a second in pipelines of 100 ÷ those of a Redis that syncs and waits for a replica"
        ),
        "queue, send + receive + delete by 64 callers, against RabbitMQ's quorum queue": (
            "Queues: messages that 64 callers send, receive and delete a second ÷ those of RabbitMQ's quorum queue"
        ),
        "queue, 1,000,000 messages waiting, against 1,000": (
            "Queues: messages sent, received and deleted a second while a million wait ÷ the same while 1,000 wait"
        ),
        "stream, records of a Kafka client against NATS JetStream": (
            "Streams: records a second of one Kafka producer ÷ those of NATS JetStream"
        ),
        "stream, records of `client.stream` against NATS JetStream": (
            "Streams: records a second of Tenfold's Python client ÷ those of NATS JetStream"
        ),
        "stream, those of a Kafka client against three files": (
            "Streams: records a second of one Kafka producer ÷ those of writing and syncing its batches to three files"
        ),
        "stream, a record at a Kafka client, after its acknowledgement (p99)": (
            "Streams: p99 time from a record's acknowledgement until a waiting Kafka consumer has it"
        ),
        "stream, a record at a Kafka client, against its acknowledgement (p99)": (
            "Streams: p99 time from sending a record until a waiting consumer has it ÷ that until it is acknowledged"
        ),
        "blob, objects of 64 MiB stored, against three files": (
            "Blobs: bytes written a second in objects of 64 MiB ÷ those of appending and syncing them to three files"
        ),
        "blob, objects of 64 MiB read, against plain TCP": (
            "Blobs: bytes read a second in objects of 64 MiB ÷ those of a bare TCP connection"
        ),
        "items, single writes by 64 callers, against puts": (
            "Items: writes a second of 64 callers ÷ Tenfold's own puts of keys"
        ),
        "a transaction over two shards, one caller, against a put (p50)": (
            "Items: median latency of one caller's transactions over two shards ÷ that of Tenfold's own put of a key"
        ),
        "search, documents loaded in bulk": "Search: documents indexed, in bulk requests of 1,000",
        "search, a match under load (p99)": (
            "Search: p99 latency of a query for two words, while 500 documents a second are indexed"
        ),
        "search, documents loaded in bulk, against FTS5": (
            "Search: documents indexed a second ÷ those of SQLite's FTS5 in the caller's process"
        ),
        "search, a match under load (p99), against FTS5": (
            "Search: p99 latency of a query while 500 documents a second are indexed ÷ that of an idle FTS5"
        ),
        "edge, requests proxied a second and core, against nginx": (
            "Edge: requests passed on to a server for each second of CPU time ÷ nginx's"
        ),
        "edge, requests cached a second and core, against nginx": (
            "Edge: requests answered from the cache for each second of CPU time ÷ nginx's"
        ),
        "edge beside the nodes, p99 of puts while it is busy, against a busy nginx": (
            "Edge: p99 latency of puts of keys while a saturated edge shares the host ÷ the same with a saturated nginx"
        ),
        "memcached, single gets and sets, against Memcached": (
            "Memcached: keys read or written a second, with one key in each get ÷ Memcached's"
        ),
        "memcached, gets of 16 keys and sets, against Memcached": (
            "Memcached: keys read or written a second, with 16 keys in each get ÷ Memcached's"
        ),
        "mongodb, majority inserts by 32 callers, against a replica set": (
            "MongoDB: inserts a second of 32 callers ÷ those of a MongoDB replica set"
        ),
        "mongodb, majority updates by _id by 32 callers, against a replica set": (
            "MongoDB: updates by `_id` a second of 32 callers ÷ those of a MongoDB replica set"
        ),
        "mongodb, reads by _id by 32 callers, against a replica set": (
            "MongoDB: reads by `_id` a second of 32 callers ÷ those of a MongoDB replica set"
        ),
        "sql, pgbench's TPC-B by 8 clients, against one plain server": (
            "SQL: TPC-B transactions a second of 8 clients ÷ those of one Postgres server"
        ),
        "sql, pgbench's selects by 8 clients, against one plain server": (
            "SQL: SELECTs a second of 8 clients ÷ those of one Postgres server"
        ),
        "zookeeper, creates and deletes by 48 callers, against ZooKeeper": (
            "ZooKeeper: znodes that 48 callers create and delete a second ÷ ZooKeeper's"
        ),
        "locks, uncontended acquire + release, against ZooKeeper's create + delete": (
            "Locks: free locks acquired and released a second ÷ znodes that ZooKeeper creates and deletes"
        ),
        "the same with one log for all locks, as ZooKeeper has it": (
            "Locks: the same with all locks in one shard, since ZooKeeper also has one log"
        ),
        "expired leases, the last of them freed after their end": (
            "Locks: longest time from the end of a lease until a waiter has the lock"
        ),
        "expired leases freed before their end": "Locks: leases that ended too early",
        "fixture, first test, median": "Fixture: median set-up time of the first test, which starts the cluster",
        "reset after light use, median": "Fixture: median time of a reset after 40 writes",
    }
)


def label_of(name: str) -> str:
    """Return the plain words for a target. A name without a label is plain already."""
    return LABELS.get(name, name)
