"""Explains a request, a shard's logs and elections, and moved replicas. docs/explain.md describes the method."""
