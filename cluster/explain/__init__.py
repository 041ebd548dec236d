"""Explains a request, a shard's logs and elections, and moved replicas. docs/guides/explain.md describes the method."""
