"""Aggregations: `specs` parses them, `collector` computes them on a shard, and `merger` combines the shards."""
