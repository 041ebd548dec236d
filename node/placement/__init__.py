"""Decide which node holds which replica, and move replicas there.

- The metadata shard stores the shard map: `meta_machine`, `meta_leader`.
- Its leader detects failures and starts moves: `membership`, `driver`, `planner`.
- Every node follows the map: `cluster_map`, `local_shards`, `maintenance`, `join`, `peer_events`.
- Every node judges its own health, which decides who may lead, and whether it can serve: `health`, `serving`.
- Each shard's leader changes its own Raft group: `reconciler`, `leadership_transfer`.

See docs/internals/placement.md.

A shard's row is its `Shard` message in the map, which lists its replicas.

Some rules about failures look alike, and are separate for a reason:

- Heartbeats are padded, and a stuck leader resigns. The first needs no write, and the second no particular cause.
- The release of clients, the Postgres proxy and `tenfold proxy` all end sessions. They read the same state, but the
  second also acts if no node serves, and the third if the host has vanished.
- A late renewal is copied, and that of a lock is also hedged. The copy overtakes a large message, and the hedge finds a
  new leader.
- Calls travel in pieces, but uploads and late renewals have connections of their own, because a piece cannot overtake
  data that TCP has already buffered.
- Client tracking in Redis has fixed timeouts, because they bound a write's delay whatever the election timeout is.
- Raft, the watchdog and clients each detect their own pauses, because they run in a pure state machine, on another
  thread and in other processes.
- Moves, leaderships and clients each avoid nodes, because each remembers the failure of its own work.
"""
