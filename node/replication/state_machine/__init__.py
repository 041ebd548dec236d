"""What all replicated state machines share: their interface, the applier, sessions, fences and the change feed.

Nothing here uses a clock, randomness or I/O. See docs/internals/replication.md.
"""
