"""Topics that fan out to queues through the shard's outbox. See docs/internals/shard-database.md."""
