"""The queue engine: at-least-once message queues in a shard's SQLite database. See docs/internals/shard-database.md.

- `store`: the operations and queries, and the entry point for the database.
- `receive`: one RECEIVE operation, including the move to a dead-letter queue.
- `peek`: reading messages without receiving them.
- `messages`, `groups`, `counts`: the SQL that finds, removes and counts messages.
- `deduplication`, `history`: deduplication ids, and the past of a message as SQS reports it.
- `retention`, `background`: skipping expired messages, and deleting them.
- `conversion`: making a queue FIFO that already has messages.
- `timing`: how ids, priorities, retention and backoff map to shard time.
- `validation`: checks against the settings of a queue.
- `tables`: the schema and its migrations.
"""
