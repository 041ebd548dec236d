"""Workloads that use the cache through the Redis protocol."""
