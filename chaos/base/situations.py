"""The situations that put a node's recovery or its background work to the test. A run counts them."""

from enum import StrEnum


class Situation(StrEnum):
    """The name of a count in `--json`, and of the events of the process `CLUSTER` that it counts."""

    SNAPSHOT_INSTALLED = "snapshots_installed"
    RESTART_FROM_STATE = "restarts_from_state"
    TORN_TAIL = "torn_tails"
    CRASH_BEFORE_SYNC = "crashes_before_sync"
    CRASH_IN_FLUSH = "crashes_in_flush"
    CRASH_IN_SNAPSHOT = "crashes_in_snapshot"
    PARTITION_IN_MOVE = "partitions_in_move"
    BLOB_COLLECTION = "blob_collections"
    BLOB_REPAIR = "blob_repairs"
    BLOB_MOVE = "blob_moves"
    WATCHER_BEHIND_FEED = "watchers_behind_feed"
    CACHE_EVICTION = "cache_evictions"
    CACHE_WRITE_BACK = "cache_write_backs"
    IDLE_FAULT = "faults_while_idle"
    KEY_SWEEP = "key_sweeps"
    LEASE_EXPIRED = "leases_expired"
    QUEUE_RETENTION = "queue_retentions"
    STREAM_RETENTION = "stream_retentions"
    STREAM_COMPACTION = "stream_compactions"
