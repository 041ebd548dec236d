"""Follows one request through the replicas of its shard. docs/explain.md describes the method."""
