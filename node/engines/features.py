"""The feature flags that this release announces to its peers, besides the names of its services.

Peers tell by them whether a member's release is too old for a feature.
"""

from __future__ import annotations

from tenfold.node.engines.cache.machine import (
    FEATURE_FIELD_EXPIRY,
    FEATURE_HANDOVER_PARTS,
    FEATURE_MEMCACHED,
    FEATURE_REDIS_7,
    FEATURE_TRACKING,
)
from tenfold.node.engines.database.batched_migrations import FEATURE_BATCHED_MIGRATIONS
from tenfold.node.engines.database.deltas import FEATURE_LZ4_DELTAS, FEATURE_PIECE_DELTAS
from tenfold.node.engines.stream.catalog import FEATURE_SETTINGS_VERSIONS
from tenfold.node.engines.stream.idle_producers import FEATURE_PRUNED_PRODUCERS

FEATURE_CLOSED_PARTITIONS = "closed partitions"
"""Feature flag: the node refuses records for a partition that resharding has closed."""
FEATURE_APPEND_TIME = "log append time"
"""Feature flag: the node's Kafka endpoint honours `message.timestamp.type=LogAppendTime`."""
FEATURE_TRANSACTION_CHECKS = "checks of Kafka transactions"
"""Feature flag: the node applies `records_outcome`, `always_marked` and the `number` of an append to a stream."""
FEATURE_BULK_JOIN = "many partitions in one join"
"""Feature flag: the node applies `further_partitions` when partitions join a Kafka transaction."""
FEATURE_FIRST_SEQUENCE = "first sequence of a producer"
"""Feature flag: the node applies `starts_at_zero` of an append to a stream."""
FEATURE_EARLY_EXPIRY = "early expiry of leases"
"""Feature flag: the node applies the field `expired` of a request that ends a lock's lease."""
FEATURE_FENCED_READS = "fenced reads"
"""Feature flag: the node's typed gRPC API knows the field `if_fence` of reads."""
FEATURE_GRAPHS = "graphs"
"""Feature flag: the node has the graph store."""
FEATURE_GRAPH_FORMAT_2 = "graph format 2"
"""Feature flag: the node reads graphs with temporal values, byte arrays and constraints on relationships."""
FEATURE_INDEX_OPTIONS = "search index options"
"""Feature flag: the node supports changing index settings, all date formats, more analyzers and scrolls by score."""
FEATURE_LOG_SEARCH = "search of logs"
"""Feature flag: the node has the field types of logs, `collapse`, `min_score` and `_source` in an update."""
FEATURE_REPOSITORY_SEARCH = "search of repositories"
"""Feature flag: the node has `track_scores`, and the date formats such as `basic_date_time`."""
FEATURE_MONGODB = "mongodb"
"""Feature flag: the node has the store of MongoDB collections."""
FEATURE_MONGODB_TRANSACTIONS = "mongodb transactions"
"""Feature flag: the node has MongoDB's transactions, change log, collations, and text and geospatial indexes."""
FEATURE_MONGODB_OPTIONS = "mongodb collection options"
"""Feature flag: the node has MongoDB's default collations, validators, views, hidden indexes and renames."""
FEATURE_MULTI_ATTRIBUTE_KEYS = "multi-attribute index keys"
"""Feature flag: the node maintains indexes of items whose partition key or sort key has several attributes."""
FEATURE_OBJECT_PROTECTION = "object protection"
"""Feature flag: the node enforces bucket policies, ACLs, Object Lock and customer keys, and stores all S3 settings."""
FEATURE_WIDE_COLUMNS = "wide-column tables"
"""Feature flag: the node's items engine reads, writes and expires the rows of the Cassandra protocol."""
FEATURE_SOURCE_GENERATIONS = "generations of attached indexes"
"""Feature flag: when the node syncs an attached index, it keeps and applies the generation of the source."""
FEATURE_SNS_EVENTS = "bucket events to SNS"
"""Feature flag: the node sends a bucket's events to an SNS topic, and copies them for its subscribers."""
FEATURE_USER_TYPES = "CQL user-defined types"
"""Feature flag: the node understands these types. An older one would drop them when it changes the CQL schema."""
FEATURE_READ_LEASES = "leases of readers"
"""Feature flag: as a new leader, the node waits out the read leases that the previous leader may have granted."""
FEATURE_ZONED_FRAGMENTS = "fragments by zone"
"""Feature flag: the node spreads the fragments of an erasure-coded chunk over the zones."""
FEATURE_SPREAD_CHUNKS = "spread chunks"
"""Feature flag: the node removes a misplaced file only once all files of its chunk are where they belong."""
FEATURE_REPLICATION_FACTOR = "changes of the replication factor"
"""Feature flag: the node applies the metadata command `set_replication_factor`."""
FEATURE_ZOOKEEPER = "zookeeper"
"""Feature flag: the node has the store of the ZooKeeper tree, and expires its sessions."""
FEATURE_LINK_RECIPIENT = "recipients of cache links"
"""Feature flag: the node accepts and checks the recipient in `PEER secret recipient`."""
FEATURE_EXPIRED_OUTCOME = "outcome of expired transactions"
"""Feature flag: the node records that a Kafka transaction which has timed out ended with an abort."""
FEATURE_LEADER_ZONE = FEATURE_FENCED_READS
"""The node applies the metadata command `set_leader_zone`. Both came with the same release, so one flag tells both."""
FEATURE_SWEPT_PARTICIPANTS = FEATURE_FENCED_READS
"""The node applies `swept` of a Kafka transaction's participant, which came with that release too."""

FEATURES = (
    FEATURE_ZOOKEEPER,
    FEATURE_LINK_RECIPIENT,
    FEATURE_ZONED_FRAGMENTS,
    FEATURE_SPREAD_CHUNKS,
    FEATURE_REPLICATION_FACTOR,
    FEATURE_APPEND_TIME,
    FEATURE_FIRST_SEQUENCE,
    FEATURE_BULK_JOIN,
    FEATURE_EXPIRED_OUTCOME,
    FEATURE_CLOSED_PARTITIONS,
    FEATURE_PIECE_DELTAS,
    FEATURE_LZ4_DELTAS,
    FEATURE_BATCHED_MIGRATIONS,
    FEATURE_READ_LEASES,
    FEATURE_INDEX_OPTIONS,
    FEATURE_LOG_SEARCH,
    FEATURE_REPOSITORY_SEARCH,
    FEATURE_MULTI_ATTRIBUTE_KEYS,
    FEATURE_OBJECT_PROTECTION,
    FEATURE_REDIS_7,
    FEATURE_FIELD_EXPIRY,
    FEATURE_WIDE_COLUMNS,
    FEATURE_SOURCE_GENERATIONS,
    FEATURE_MEMCACHED,
    FEATURE_TRACKING,
    FEATURE_HANDOVER_PARTS,
    FEATURE_SNS_EVENTS,
    FEATURE_USER_TYPES,
    FEATURE_FENCED_READS,
    FEATURE_GRAPHS,
    FEATURE_GRAPH_FORMAT_2,
    FEATURE_MONGODB,
    FEATURE_MONGODB_TRANSACTIONS,
    FEATURE_MONGODB_OPTIONS,
    FEATURE_SETTINGS_VERSIONS,
    FEATURE_PRUNED_PRODUCERS,
    FEATURE_EARLY_EXPIRY,
    FEATURE_TRANSACTION_CHECKS,
)
