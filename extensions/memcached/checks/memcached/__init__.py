"""The register workload run through pymemcache against real node processes."""
