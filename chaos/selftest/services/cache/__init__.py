"""Workloads that use the cache through the native protocol and through those of Redis and Memcached."""
