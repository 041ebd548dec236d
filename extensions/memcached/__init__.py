"""The Memcached protocol, on the cache."""
