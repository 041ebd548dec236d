"""Decide which node holds which replica, and move replicas there.

- The metadata shard stores the shard map: `meta_machine`, `meta_leader`.
- Its leader detects failures and starts moves: `membership`, `driver`, `planner`.
- Every node follows the map: `cluster_map`, `local_shards`, `maintenance`, `join`, `peer_events`.
- Every node judges its own health, which decides who may lead, and whether it can serve: `health`, `serving`.
- Each shard's leader changes its own Raft group: `reconciler`, `leadership_transfer`.

See docs/internals/placement.md.

A shard's row is its `Shard` message in the map, which lists its replicas.
"""
