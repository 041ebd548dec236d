"""The Kinesis Data Streams protocol. A stream is a topic of the stream engine. See extensions/kinesis/README.md.

- `service`: the entry point, and the operations on records. `management`: those on streams and their tags.
- `streams`: a topic as a stream, with its shards, hash key ranges and sequence numbers.
- `resharding`: splits and merges. `shard_lists`: selects and describes shards.
- `writing`, `reading`: records to and from record batches. `tokens`: shard iterators and page tokens.
- `shapes`, `errors`: what requests may contain, and the errors for what they may not.
"""
