"""The node's side of two-phase commit: `participant.py` runs the steps, and `recovery.py` finishes abandoned ones.

The coordinator is the client; see client/txn/coordinator.py and docs/internals/shard-database.md.
"""
